//! Derives sequence change numbers from the applied state.

use kingbus_base::planted::{Bug, planted};
use kingbus_binlog::scn::Scn;

use super::applied::Applied;

impl Applied {
    /// How many transactions came. What a source had and never sent is in the set, and never came.
    pub fn transactions(&self) -> u64 {
        self.executed.count() - self.skipped.count()
    }

    /// How many of them are purged.
    pub fn purged_transactions(&self) -> u64 {
        self.purged.count() - self.skipped.count()
    }

    /// How many sources were followed before the one of this binlog file.
    pub fn generation(&self, file_ordinal: u64) -> u64 {
        self.generations
            .partition_point(|began| *began <= file_ordinal) as u64
    }

    /// The number of the last transaction.
    pub fn scn(&self) -> Scn {
        let file = self.file.as_ref().map_or(0, |file| file.ordinal);
        let number = match planted(Bug::ClockForgetsPurged) {
            true => self.transactions() - self.purged_transactions(),
            false => self.transactions(),
        };
        Scn::new(self.generation(file), number)
    }

    /// The number of the first transaction that is not purged, or that would be.
    pub fn first_scn(&self) -> Scn {
        let before = self
            .base
            .as_ref()
            .and_then(|base| base.applied.file.as_ref());
        let file = before.map_or(1, |file| file.ordinal + 1);
        Scn::new(self.generation(file), self.purged_transactions() + 1)
    }
}
