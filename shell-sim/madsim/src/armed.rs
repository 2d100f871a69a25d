//! Tracks a node's armed crashes, which wait for a trigger condition.

use kingbus_sim::schedule::{Fault, Moment, What};

/// The armed crashes, identified by their indexes in the schedule.
#[derive(Debug, Default)]
pub struct Armed(Vec<usize>);

impl Armed {
    /// Whether no crash is armed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Arms a crash.
    pub fn arm(&mut self, fault: usize) {
        self.0.push(fault);
    }

    /// Removes and returns the first crash that is armed for `moment`.
    pub fn take(&mut self, faults: &[Fault], moment: Moment) -> Option<usize> {
        let waits = |fault: &usize| is_of(&faults[*fault], moment);
        let at = self.0.iter().position(waits)?;
        Some(self.0.remove(at))
    }

    /// Disarms all crashes when the node dies, except those armed for its next startup.
    pub fn died(&mut self, faults: &[Fault]) {
        self.0
            .retain(|fault| is_of(&faults[*fault], Moment::Starting));
    }

    /// Disarms all crashes.
    pub fn clear(&mut self) {
        self.0.clear();
    }
}

fn is_of(fault: &Fault, due: Moment) -> bool {
    matches!(fault.what, What::Crash { moment, .. } if moment == due)
}
