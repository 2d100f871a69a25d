//! Checks that a leader with a hung disk transfers leadership (docs/internals/raft.md, "Leadership
//! transfer"). Such a leader applies nothing and would soon stall the cluster.

use kingbus_node::config::DISK_STUCK_MS;

use crate::oracles::Violation;

/// The time a node takes to detect a hung disk, on a clock that may run 10% slow.
const NOTICED_US: u64 = DISK_STUCK_MS * 1_100;

/// Adds time for one-second transfer attempts, some of which the network may lose, and for an
/// election.
const TRANSFER_US_MAX: u64 = NOTICED_US + 4_000_000;

/// The entries that a leader had when it detected its hung disk. On a slow link they take time to
/// reach a follower, which cannot become leader before then.
#[derive(Debug, Default)]
pub struct Backlog {
    last: u64,
    lagged_us: u64,
}

impl Backlog {
    /// Returns the time from which the transfer deadline runs, in place of `since_us`. `last` is
    /// the leader's last entry, and `furthest` is the last entry of the longest other log.
    pub fn deadline_start(&mut self, now_us: u64, since_us: u64, last: u64, furthest: u64) -> u64 {
        if now_us <= since_us + NOTICED_US {
            self.last = last;
        }
        if furthest < self.last {
            self.lagged_us = now_us;
        }
        since_us.max(self.lagged_us.saturating_sub(NOTICED_US))
    }
}

/// Checks a node that has been leader with a hung disk since `since_us`, although nothing prevented
/// another node from taking over.
pub fn check_stuck_leader_transfers(
    node: usize,
    now_us: u64,
    since_us: u64,
) -> Result<(), Violation> {
    let stuck_us = now_us.saturating_sub(since_us);
    if stuck_us <= TRANSFER_US_MAX {
        return Ok(());
    }
    let ms = stuck_us / 1_000;
    let text = format!(
        "node {} is still leader after {ms} ms with a stuck disk",
        node + 1
    );
    Err(Violation::new("a_stuck_leader_transfers_leadership", text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stuck_leader_must_transfer_before_the_deadline() {
        assert!(check_stuck_leader_transfers(0, 8_000_000, 1_000_000).is_ok());
        assert!(check_stuck_leader_transfers(0, 9_000_000, 1_000_000).is_err());
    }

    #[test]
    fn only_entries_from_before_detection_extend_the_deadline() {
        let mut backlog = Backlog::default();
        assert_eq!(backlog.deadline_start(1_000_000, 0, 30, 10), 0);
        let counted_us = 9_000_000 - NOTICED_US;
        assert_eq!(backlog.deadline_start(9_000_000, 0, 40, 29), counted_us);
        assert_eq!(backlog.deadline_start(20_000_000, 0, 90, 30), counted_us);
    }
}
