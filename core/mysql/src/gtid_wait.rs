//! Decides whether a server has applied some transactions, or has stalled.

use std::collections::BTreeMap;

use kingbus_binlog::gtid::{GtidSet, Uuid};

/// A wait for a replica. Only the awaited transactions count as progress, or a gap would be waited for
/// forever.
#[derive(Debug)]
pub struct GtidWait {
    replica: Uuid,
    wanted: GtidSet,
    missing: GtidSet,
    stall_ms_max: u64,
    /// When the replica last made progress.
    advanced_ms: u64,
}

impl GtidWait {
    /// For MariaDB, `wanted` must be a set and not a position.
    pub fn new(replica: Uuid, wanted: GtidSet, stall_ms_max: u64, now_ms: u64) -> GtidWait {
        GtidWait {
            replica,
            missing: wanted.clone(),
            wanted,
            stall_ms_max,
            advanced_ms: now_ms,
        }
    }

    /// Takes what the replica shows, which for MariaDB can be a position. Returns whether that is everything.
    pub fn update(&mut self, applied: &GtidSet, now_ms: u64) -> bool {
        let mut missing = self.wanted.minus(applied);
        let ends = self.domain_ends(applied);
        for tsid in self.wanted.tsids() {
            if let Some(&end) = tsid.domain().and_then(|domain| ends.get(&domain)) {
                let mut passed = GtidSet::new();
                passed.add_range(tsid, 1, end);
                missing.subtract(&passed);
            }
        }
        if missing.count() < self.missing.count() {
            self.extend(now_ms);
        }
        self.missing = missing;
        self.missing.is_empty()
    }

    /// Counts this moment as progress, because the replica is known to be working.
    pub fn extend(&mut self, now_ms: u64) {
        self.advanced_ms = now_ms;
    }

    pub fn is_stalled(&self, now_ms: u64) -> bool {
        now_ms - self.advanced_ms >= self.stall_ms_max
    }

    pub fn wanted(&self) -> &GtidSet {
        &self.wanted
    }

    pub fn missing(&self) -> &GtidSet {
        &self.missing
    }

    /// Returns how far a MariaDB replica is in each domain. The number of one of its own transactions counts
    /// only as far as it wrote them as the source: that of an errant one says nothing about the source's.
    fn domain_ends(&self, applied: &GtidSet) -> BTreeMap<u32, u64> {
        let own = applied.of_uuid(self.replica);
        let mut trusted = applied.minus(&own);
        for last in own.domain_ends().into_values() {
            let mut written = GtidSet::new();
            written.add_range(last.tsid, 1, last.gno);
            trusted.union(&written.intersection(&self.wanted));
        }
        let ends = trusted.domain_ends().into_iter();
        ends.map(|(domain, last)| (domain, last.gno)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";

    fn set(text: &str) -> GtidSet {
        text.parse().expect(text)
    }

    #[test]
    fn later_transactions_do_not_hide_a_gap() {
        let gtids = |range| set(&format!("{SOURCE}:{range}"));
        let mut wait = GtidWait::new(Uuid::default(), gtids("1-5"), 1_000, 0);
        assert!(!wait.update(&gtids("1-3"), 900));
        assert!(!wait.update(&gtids("1-3:5"), 1_800));
        assert!(!wait.update(&gtids("1-3:5-9"), 2_700));
        assert!(!wait.is_stalled(2_700) && wait.is_stalled(2_800));
        assert!(wait.update(&gtids("1-9"), 2_800));
    }

    #[test]
    fn mariadb_position_counts_unless_it_is_errant() {
        for (replica, applied, missing) in [
            (3, "0-2-12,1-1-4", 0),
            (3, "0-2-30,1-2-5", 0),
            (3, "0-1-7", 9),
            (3, "0-1-7,0-3-40,1-1-4", 5),
            // A former source, also with errant transactions after its last shared one.
            (1, "0-1-9,1-1-4", 3),
            (1, "0-1-40,1-1-4", 3),
            (2, "0-1-9,0-2-12,1-1-4", 0),
        ] {
            let wanted = set("0-1-1..9,0-2-10..12,1-1-1..4");
            let mut wait = GtidWait::new(Uuid::of_mariadb_server(replica), wanted, 1, 0);
            assert_eq!(wait.update(&set(applied), 0), missing == 0, "{applied}");
            assert_eq!(wait.missing().count(), missing, "{applied}");
        }
    }
}
