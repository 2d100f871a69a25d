//! Shows in a GTID set which transactions were replaced by empty ones.
//!
//! A GTID does not say whether a server has the transaction's rows. So the empty transaction for an abandoned
//! GTID always follows a second one, its marker, with the same number under a derived UUID. Replication,
//! backups and the archive then carry that fact with the GTIDs.

use super::{Gtid, GtidSet, Tsid, Uuid};

/// A marker's UUID starts with `6b627573`. Servers store markers, so their derivation can never change.
const MARKER_PREFIX: &[u8; 4] = b"kbus";

fn marker(Tsid { uuid, tag }: Tsid) -> Tsid {
    let mut bytes = uuid.0;
    for (at, prefix) in MARKER_PREFIX.iter().enumerate() {
        bytes[at + MARKER_PREFIX.len()] ^= bytes[at];
        bytes[at] = *prefix;
    }
    let uuid = Uuid(bytes);
    Tsid { uuid, tag }
}

impl GtidSet {
    /// Returns these GTIDs and their markers.
    pub fn with_markers(&self) -> GtidSet {
        let mut all = self.clone();
        for (tsid, first, last) in self.ranges() {
            all.add_range(marker(tsid), first, last);
        }
        all
    }

    /// Returns those of its GTIDs whose markers it also has.
    pub fn emptied(&self) -> GtidSet {
        let mut marked = GtidSet::new();
        let markers = self
            .ranges()
            .filter(|(tsid, ..)| tsid.uuid.0.starts_with(MARKER_PREFIX));
        for (of_marker, first, last) in markers {
            for tsid in self.tsids().filter(|tsid| marker(*tsid) == of_marker) {
                marked.add_range(tsid, first, last);
            }
        }
        marked.intersection(self)
    }

    /// Returns the abandoned transactions that a server with this executed set has applied.
    pub fn applied_of(&self, abandoned: &GtidSet) -> GtidSet {
        let mut applied = abandoned.intersection(self);
        if !applied.is_empty() {
            applied.subtract(&self.emptied());
        }
        applied
    }

    /// Returns the empty transactions that such a server has yet to commit, in order.
    pub fn missing_empty_transactions(&self, abandoned: &GtidSet) -> impl Iterator<Item = Gtid> {
        let pairs = abandoned.ranges().flat_map(|(tsid, first, last)| {
            (first..=last).flat_map(move |gno| [marker(tsid), tsid].map(|tsid| Gtid { tsid, gno }))
        });
        pairs.filter(|gtid| !self.contains(gtid))
    }

    /// Takes a server's `gtid_executed` and `gtid_purged`, and returns what was added to the latter by hand.
    /// A purge takes the oldest transactions, so none of them follows one that is still in the binlog.
    pub fn skipped(&self, purged: &GtidSet) -> GtidSet {
        let (logged, mut skipped) = (self.minus(purged), GtidSet::new());
        for (tsid, first, last) in purged.ranges() {
            if first > 1
                && logged.contains(&Gtid {
                    tsid,
                    gno: first - 1,
                })
            {
                skipped.add_range(tsid, first, last);
            }
        }
        skipped
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    const MARKER: &str = "6b627573-4fdb-eba6-9e33-c80aa9429562";

    fn set(text: &str) -> GtidSet {
        let text = text.replace('S', SOURCE).replace('M', MARKER);
        text.parse().expect("a set")
    }

    #[test]
    fn marker_tells_an_empty_transaction_from_an_applied_one() {
        let abandoned = set("S:4-5:tag:2");
        assert_eq!(abandoned.with_markers(), set("S:4-5:tag:2,M:4-5:tag:2"));
        let executed = set("S:1-5,M:4:tag:2");
        assert_eq!(executed.emptied(), set("S:4"));
        assert_eq!(executed.applied_of(&abandoned), set("S:5"));
    }

    #[test]
    fn purged_gtids_after_a_logged_one_were_skipped() {
        assert_eq!(set("S:1-9").skipped(&set("S:1-3:8-9")), set("S:8-9"));
        assert!(set("S:1-3:5-9").skipped(&set("S:1-3:5-6")).is_empty());
    }

    #[test]
    fn interrupted_server_never_seems_to_have_the_rows() {
        let abandoned = set("S:4-5");
        let mut executed = set("S:1-3");
        for gtid in set("S:1-3").missing_empty_transactions(&abandoned) {
            executed.add(gtid);
            assert!(executed.applied_of(&abandoned).is_empty());
        }
        assert_eq!(executed.emptied(), abandoned);
        assert_eq!(executed.missing_empty_transactions(&abandoned).count(), 0);
    }
}
