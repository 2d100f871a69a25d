//! Records the milestones of a run, from which the oracles compute their deadlines.

/// When the notable things in a run last happened.
#[derive(Debug, Default)]
pub(super) struct Timeline {
    elected_us: u64,
    advanced_us: u64,
    disturbed_us: u64,
    unreliable_us: u64,
    healed_us: Option<u64>,
    has_converged: bool,
}

impl Timeline {
    /// Records that a leader was elected.
    pub(super) fn mark_elected(&mut self, now_us: u64) {
        self.elected_us = now_us;
    }

    pub(super) fn elected_us(&self) -> u64 {
        self.elected_us
    }

    /// Records that a node received new transactions.
    pub(super) fn mark_advanced(&mut self, now_us: u64) {
        self.advanced_us = now_us;
    }

    pub(super) fn advanced_us(&self) -> u64 {
        self.advanced_us
    }

    /// Records that a fault started or ended, or that a node started or stopped.
    pub(super) fn mark_disturbed(&mut self, now_us: u64) {
        self.disturbed_us = now_us;
    }

    pub(super) fn disturbed_us(&self) -> u64 {
        self.disturbed_us
    }

    /// Records that until this time, a node's reports may not reach the leader or may be ignored.
    pub(super) fn mark_unreliable(&mut self, until_us: u64) {
        self.unreliable_us = self.unreliable_us.max(until_us);
    }

    pub(super) fn unreliable_us(&self) -> u64 {
        self.unreliable_us
    }

    /// Records that all faults have ended. The convergence deadline runs from here.
    pub(super) fn mark_healed(&mut self, now_us: u64) {
        self.healed_us = Some(now_us);
    }

    pub(super) fn healed_us(&self) -> Option<u64> {
        self.healed_us
    }

    /// Whether the phase of faults is over.
    pub(super) fn is_healed(&self) -> bool {
        self.healed_us.is_some()
    }

    /// Records that the cluster has converged, which ends the run.
    pub(super) fn mark_converged(&mut self) {
        self.has_converged = true;
    }

    pub(super) fn has_converged(&self) -> bool {
        self.has_converged
    }
}
