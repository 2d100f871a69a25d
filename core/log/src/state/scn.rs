//! Derives sequence change numbers from the applied state.

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::scn::Scn;

use super::applied::Applied;

impl Applied {
    /// Returns the number of transactions received. Skipped GTIDs are in the executed set, but were
    /// never received.
    pub fn transactions(&self) -> u64 {
        self.executed.count() - self.skipped.count()
    }

    /// Returns how many of the received transactions have been purged.
    pub fn purged_transactions(&self) -> u64 {
        self.purged.count() - self.skipped.count()
    }

    /// Returns the number of sources before the one that this binlog file came from.
    pub fn generation(&self, file_ordinal: u64) -> u64 {
        self.generations
            .partition_point(|began| *began <= file_ordinal) as u64
    }

    /// Returns the SCN of the last transaction.
    pub fn scn(&self) -> Scn {
        let file = self.file.as_ref().map_or(0, |file| file.ordinal);
        let number = match injected(Bug::ClockForgetsPurged) {
            true => self.transactions() - self.purged_transactions(),
            false => self.transactions(),
        };
        Scn::new(self.generation(file), number)
    }

    /// Returns the SCN of the first retained transaction, or of the next transaction if none is
    /// retained.
    pub fn first_scn(&self) -> Scn {
        let before = self
            .base
            .as_ref()
            .and_then(|base| base.applied.file.as_ref());
        let file = before.map_or(1, |file| file.ordinal + 1);
        Scn::new(self.generation(file), self.purged_transactions() + 1)
    }
}
