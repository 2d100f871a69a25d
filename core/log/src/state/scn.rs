//! Derives sequence change numbers from the applied state.

use kingbus_base::injected::{Bug, injected};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;

use super::applied::Applied;

/// Counts saturate here, which leaves room to add to them. Only a `gtid_purged` that lists numbers
/// which were never used gets that far.
const TRANSACTIONS_MAX: u64 = 1 << 62;

/// No source has committed this many transactions. It is half of what an SCN can count.
const START_TRANSACTIONS_MAX: u64 = 1 << 47;

impl Applied {
    /// Treats the GTIDs before the first stored transaction as skipped, if counting them would exhaust
    /// the SCN. An operator can add any numbers to a source's `gtid_purged`.
    pub(super) fn exclude_implausible_start(&mut self) {
        if self.rules().excludes_implausible_start {
            self.skipped = match self.purged.count() < START_TRANSACTIONS_MAX {
                true => GtidSet::new(),
                false => self.purged.clone(),
            };
        }
    }

    /// Returns the number of transactions received. Skipped GTIDs are in the executed set, but were
    /// never received.
    pub fn transactions(&self) -> u64 {
        self.count_received(&self.executed)
    }

    /// Returns how many of the received transactions have been purged.
    pub fn purged_transactions(&self) -> u64 {
        self.count_received(&self.purged)
    }

    fn count_received(&self, gtids: &GtidSet) -> u64 {
        gtids
            .count_without(&self.skipped)
            .min(TRANSACTIONS_MAX.into()) as u64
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

#[cfg(test)]
mod tests {
    use kingbus_base::version::Version;
    use kingbus_binlog::gtid::{GNO_MAX, Tsid, Uuid};

    use super::*;

    #[test]
    fn gtid_sets_with_more_than_64_bits_of_numbers_are_counted() {
        let mut applied = Applied::default();
        for server in 1..=3 {
            let tsid = Tsid::untagged(Uuid([server; 16]));
            applied.purged.add_range(tsid, 1, GNO_MAX);
        }
        applied.executed = applied.purged.clone();
        let tsid = Tsid::untagged(Uuid([4; 16]));
        applied.executed.add_range(tsid, 1, 5);
        assert_eq!(applied.first_scn(), Scn::new(0, u64::MAX));
        applied.cluster_version = Version::LAST;
        applied.exclude_implausible_start();
        assert_eq!((applied.first_scn(), applied.scn()), (Scn(1), Scn(5)));
    }
}
