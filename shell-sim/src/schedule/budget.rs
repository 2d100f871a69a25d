//! Limits permanent data loss in a schedule. Data that is durable on a quorum must survive on at
//! least one of its nodes, so fewer than half of the nodes may be corrupted in a run. Beyond that,
//! losing data is expected.

use std::collections::BTreeSet;

use kingbus_log::members::Role;

use super::{Hardware, Schedule, Target, What};

impl What {
    /// Returns the node that loses durable data through this fault.
    pub fn corruptions(&self) -> Option<Target> {
        let What::Hardware(hardware) = self else {
            return None;
        };
        match hardware {
            Hardware::Corrupt { target, .. }
            | Hardware::LoseWrite { target, .. }
            | Hardware::Wipe { target } => Some(*target),
            Hardware::StuckDisk { .. }
            | Hardware::Rot { .. }
            | Hardware::BadReads { .. }
            | Hardware::Disconnect { .. }
            | Hardware::ClockJump { .. }
            | Hardware::ClockStop { .. } => None,
        }
    }
}

impl Schedule {
    /// Returns how many nodes may be corrupted: fewer than half of the voters. Returns 0 if the
    /// schedule forces a new cluster, or combines membership changes with a wiped disk, which
    /// cannot be repaired.
    pub fn corrupt_max(&self) -> usize {
        let has = |is: fn(&What) -> bool| self.faults.iter().any(|fault| is(&fault.what));
        let changes = has(|what| matches!(what, What::Members { .. }));
        let wipes = self.wipes() > 0;
        if self.nodes == 0 || changes && wipes || has(|what| matches!(what, What::Recover { .. })) {
            return 0;
        }
        let members = self.members();
        let voters = members.iter().filter(|member| member.role == Role::Voter);
        (voters.count() - 1) / 2
    }

    /// Returns the number of disk wipes.
    pub(super) fn wipes(&self) -> u64 {
        let faults = self.faults.iter();
        let wipes =
            faults.filter(|fault| matches!(fault.what, What::Hardware(Hardware::Wipe { .. })));
        wipes.count() as u64
    }

    /// Returns how many nodes the faults may corrupt: each node targeted by ID, plus one for each
    /// fault that targets the current leader or a follower.
    pub fn corrupt(&self) -> usize {
        let targets = self
            .faults
            .iter()
            .filter_map(|fault| fault.what.corruptions());
        let (mut named, mut others) = (BTreeSet::new(), 0);
        for target in targets {
            match target {
                Target::Node(number) => {
                    named.insert((number.max(1) - 1) % self.nodes.max(1));
                }
                Target::Leader | Target::Follower => others += 1,
            }
        }
        named.len() + others
    }

    /// Whether a quorum stays intact.
    pub fn keeps_quorum(&self) -> bool {
        self.corrupt() <= self.corrupt_max()
    }

    /// Drops the faults that would corrupt too many nodes.
    pub(super) fn keep_quorum(&mut self) {
        let most = self.corrupt_max();
        let faults = std::mem::take(&mut self.faults);
        for fault in faults {
            let corruptions = fault.what.corruptions().is_some();
            self.faults.push(fault);
            if corruptions && self.corrupt() > most {
                self.faults.pop();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn corrupt(faults: &str) -> (usize, bool) {
        let text = format!("nodes: 5\n{faults}");
        match Schedule::parse(&text) {
            Ok(schedule) => (schedule.corrupt(), true),
            Err(error) => {
                assert!(error.what.contains("the limit is 2 of 5"), "{error}");
                (3, false)
            }
        }
    }

    #[test]
    fn a_quorum_of_nodes_stays_uncorrupt() {
        let two =
            "at 1 corrupt node 2 bits 1\nat 2 lose-write node 2\nat 3 corrupt leader zeroed 1";
        assert_eq!(corrupt(two), (2, true));
        let three = format!("{two}\nat 4 misdirect-write node 7");
        assert_eq!(corrupt(&three), (2, true), "node 7 of 5 is node 2");
        assert_eq!(
            corrupt(&format!("{two}\nat 4 lose-write node 4")),
            (3, false)
        );
        assert_eq!(
            corrupt(&format!("{two}\nat 4 lose-write leader")),
            (3, false)
        );
    }
}
