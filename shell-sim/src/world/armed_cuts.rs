//! Tracks the connections to cut as soon as they are in the middle of a transaction.

use std::collections::BTreeSet;

/// The cuts that wait for their moment. Each fires once.
#[derive(Debug, Default)]
pub(super) struct ArmedCuts {
    source: bool,
    replicas: BTreeSet<usize>,
}

impl ArmedCuts {
    pub(super) fn arm_source(&mut self) {
        self.source = true;
    }

    pub(super) fn arm_replica(&mut self, replica: usize) {
        self.replicas.insert(replica);
    }

    /// Disarms the cut of the source connection, and returns whether it was armed.
    pub(super) fn take_source(&mut self) -> bool {
        std::mem::take(&mut self.source)
    }

    /// Disarms the cut of a replica's connection, and returns whether it was armed.
    pub(super) fn take_replica(&mut self, replica: usize) -> bool {
        self.replicas.remove(&replica)
    }
}
