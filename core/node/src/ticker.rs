//! Schedules a node's ticks.
//!
//! Most of an idle tick's cost is cache misses. On a node with several streams, the idle ones therefore
//! get their ticks in batches. Postponed ticks are delivered before any other input, so the node's clock
//! is current whenever it handles one.

use kingbus_base::types::TICK_MS;

use crate::config::{CONFIRM_MS, HEARTBEAT_TICKS};
use crate::io::{DiskInput, Input, PeerInput, SourceInput};

/// Maximum number of ticks to catch up on after a stall. The rest are dropped, so that a frozen
/// process does not declare its peers unreachable before it has read their messages.
const CATCH_UP_TICKS_MAX: u64 = 5;

const BATCH_TICKS: u64 = HEARTBEAT_TICKS as u64;

/// Commit notices and the steps of a failover wait for a tick, so nothing is batched for this long after
/// work.
const BUSY_TICKS: u64 = 200 / TICK_MS;

/// Batching stops when no peer has sent a message for this long. Batches would round the random election
/// timeouts to the same value, and split the votes.
const SILENT_TICKS: u64 = 2 * BATCH_TICKS;

/// Batching resumes this long after the peers are back, when the election is over.
const RESUME_TICKS: u64 = 3_000 / TICK_MS;

/// Decides when a node gets its ticks.
///
/// Times are milliseconds since an epoch that all streams share, so the thread wakes once for all of them.
#[derive(Debug)]
pub struct Ticker {
    may_batch: bool,
    /// The next tick.
    due: u64,
    /// The tick at whose time it is delivered at the latest.
    wake: u64,
    busy_until: u64,
    /// When a peer's message last arrived. A stream with one copy gets none.
    heard: Option<u64>,
    /// When the leader's next heartbeat is overdue. It brings the ticks with it, which saves a wakeup.
    heartbeat_by: u64,
}

/// The ticks that are due.
#[derive(Debug, PartialEq, Eq)]
pub struct Ticks {
    pub count: u64,
    /// Whether the process has been suspended or starved.
    pub follows_stall: bool,
}

impl Ticker {
    pub fn new(now_ms: u64, may_batch: bool) -> Ticker {
        let due = now_ms / TICK_MS + 1;
        Ticker {
            may_batch,
            due,
            wake: due,
            busy_until: 0,
            heard: None,
            heartbeat_by: 0,
        }
    }

    pub fn allow_batches(&mut self, may_batch: bool) {
        self.may_batch = may_batch;
    }

    /// Returns when to call [`take`](Self::take), unless an input comes first.
    pub fn plan(&mut self) -> u64 {
        if self
            .heard
            .is_some_and(|heard| heard + SILENT_TICKS < self.due)
        {
            self.busy_until = self.due + RESUME_TICKS;
        }
        self.wake = match self.may_batch && self.busy_until <= self.due {
            true => self
                .due
                .max(self.heartbeat_by)
                .next_multiple_of(BATCH_TICKS),
            false => self.due,
        };
        self.wake * TICK_MS
    }

    /// Whether ticks may be due before the planned time.
    pub fn is_batching(&self) -> bool {
        self.wake > self.due
    }

    /// Returns the ticks that the node must get now.
    pub fn take(&mut self, now_ms: u64) -> Ticks {
        let end = now_ms / TICK_MS + 1;
        let count = end
            .min(self.wake + CATCH_UP_TICKS_MAX)
            .saturating_sub(self.due);
        self.due = self.due.max(end);
        Ticks {
            count,
            follows_stall: self.wake * TICK_MS + CONFIRM_MS < now_ms,
        }
    }

    /// Takes note of an input other than a tick.
    pub fn observe(&mut self, input: &Input) {
        match input {
            Input::Peer(PeerInput::Message(envelope)) => {
                self.heard = Some(self.due);
                if envelope.heartbeat_commit().is_some() {
                    self.heartbeat_by = self.due + BATCH_TICKS + 1;
                }
            }
            Input::Disk(DiskInput::Written { .. })
            | Input::Source(SourceInput::TaskFinished { .. }) => {
                self.busy_until = self.busy_until.max(self.due + BUSY_TICKS);
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::types::NodeId;
    use raft::eraftpb::MessageType;

    use super::*;
    use crate::envelope::Envelope;

    /// Follows the plan, and returns how many ticks each wakeup delivers.
    fn batches(ticker: &mut Ticker, wakeups: usize) -> Vec<u64> {
        let wake = |_| {
            let now = ticker.plan();
            ticker.take(now).count
        };
        (0..wakeups).map(wake).collect()
    }

    #[test]
    fn only_an_idle_stream_that_hears_its_peers_gets_batches() {
        assert_eq!(batches(&mut Ticker::new(0, false), 3), [1, 1, 1]);
        let mut ticker = Ticker::new(0, true);
        assert_eq!(batches(&mut ticker, 2), [10, 10]);

        ticker.observe(&Input::Disk(DiskInput::Written { seq: 1 }));
        assert_eq!(batches(&mut ticker, 20), [1; 20]);
        ticker.heard = Some(ticker.due);
        assert_eq!(batches(&mut ticker, 5), [10, 10, 10, 1, 1]);
    }

    #[test]
    fn idle_follower_wakes_only_for_heartbeats() {
        let mut envelope = Envelope::without_log(NodeId(1), NodeId(2), &Default::default());
        envelope.message.msg_type = MessageType::MsgHeartbeat;
        let heartbeat = Input::Peer(PeerInput::Message(envelope));
        let mut ticker = Ticker::new(35, true);
        ticker.observe(&heartbeat);
        for now_ms in [135, 235, 335] {
            assert!(ticker.plan() > now_ms);
            assert_eq!(ticker.take(now_ms).count, 10);
            ticker.observe(&heartbeat);
        }
        assert_eq!(batches(&mut ticker, 4), [17, 10, 1, 1]);
    }

    #[test]
    fn input_gets_the_postponed_ticks_and_a_stall_drops_the_rest() {
        let mut ticker = Ticker::new(0, true);
        let mut take = |ms| {
            ticker.plan();
            let ticks = ticker.take(ms);
            (ticks.count, ticks.follows_stall)
        };
        assert_eq!(
            [take(35), take(36), take(100)],
            [(3, false), (0, false), (7, false)]
        );
        assert_eq!(take(5_000), (9 + CATCH_UP_TICKS_MAX, true));
    }
}
