//! Tells the stream's transactions from errant ones.

use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_mysql::{Observation, printable};

use crate::cluster::Cluster;

/// The transactions of the stream, as far as the cluster and the source have them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct History {
    known: GtidSet,
    purged: GtidSet,
    source: Uuid,
}

impl History {
    /// Both must have been read after the servers that it is asked about.
    pub(crate) fn new(cluster: &Cluster, source: &Observation) -> History {
        let mut known = cluster.stored.clone();
        known.union(&source.executed);
        History {
            known,
            purged: cluster.purged.clone(),
            source: source.uuid,
        }
    }

    pub(crate) fn is_shared_by(&self, seen: &Observation) -> bool {
        self.known.intersects(&seen.executed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    pub(crate) fn errant(&self, seen: &Observation) -> GtidSet {
        // MariaDB's position hides a local write once higher sequence numbers have been replicated.
        let mut executed = seen.executed.clone();
        executed.union(&seen.binlog_state);
        self.errant_among(&executed)
    }

    pub(crate) fn errant_among(&self, gtids: &GtidSet) -> GtidSet {
        let mut errant = gtids.minus(&self.known);
        // A replica can apply a transaction while its commit still waits on the source.
        errant.subtract(&gtids.of_uuid(self.source));
        // Before the retained binlog, the server IDs in MariaDB's GTIDs may be unknown.
        let ends = self.purged.domain_ends();
        let mut older = GtidSet::new();
        for tsid in errant.tsids() {
            if let Some(end) = tsid.domain().and_then(|domain| ends.get(&domain)) {
                older.add_range(tsid, 1, end.gno);
            }
        }
        errant.minus(&older)
    }

    /// Returns the first transactions of an origin, if a server has later ones but not these. It was then
    /// provisioned without its GTIDs.
    pub(crate) fn skipped_by(&self, seen: &Observation) -> GtidSet {
        let mut skipped = GtidSet::new();
        for tsid in seen.executed.tsids() {
            let mut ranges = seen.executed.ranges();
            if let Some((_, first, _)) = ranges.find(|(other, ..)| *other == tsid) {
                skipped.add_range(tsid, 1, first - 1);
            }
        }
        skipped.intersection(&self.known)
    }
}

pub(crate) fn gtids(set: &GtidSet) -> String {
    printable(&set.to_string())
}
