//! Decides when the schema history is loaded from the Raft log or updated from the binlog.
//!
//! ```text
//! Raft log ──> Draft ──> CatchUp: the binlog since `until` ──> History ──> cache, Raft log
//! ```

use std::sync::Arc;

use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_binlog::scn::Scn;

use super::{History, Snapshot};

/// A new history covers the stored binlog too, unless there is more to scan than this.
const FIRST_SCAN_BYTES_MAX: u64 = 1 << 30;

/// Caches the history of the Raft log's current entry, with later DDL applied.
#[derive(Debug, Default)]
pub struct Tracker {
    cached: Option<(Index, Arc<History>)>,
    /// What this node is storing, which it then need not decode.
    expected: Option<(Vec<u8>, Arc<History>)>,
}

/// The origin of the current history.
#[derive(Debug, PartialEq, Eq)]
pub enum Lookup {
    /// There is no usable history. Only a read of the source's schema can provide one.
    Missing,
    /// Load it from its entry in the Raft log.
    Load,
    /// Continue from the cached history.
    Cached(Draft),
}

impl Tracker {
    /// Looks up the history that is stored in `entry`. If that entry or binlog after it has been
    /// purged, `lost_before` is the first retained transaction: only a cache that reaches it is used.
    pub fn lookup(&mut self, entry: Option<Index>, lost_before: Option<Scn>) -> Lookup {
        self.cached.take_if(|(cached, history)| {
            Some(*cached) != entry
                || lost_before.is_some_and(|first| history.until + 1 < first.number())
        });
        match (&self.cached, entry.filter(|_| lost_before.is_none())) {
            (Some((_, history)), _) => Lookup::Cached(Draft::stored(history.clone())),
            (None, Some(_)) => Lookup::Load,
            (None, None) => Lookup::Missing,
        }
    }

    /// Takes the current history and its encoding, before that is stored again.
    pub fn expect(&mut self, bytes: &[u8], history: Arc<History>) {
        self.expected = History::is_lossless(bytes).then(|| (bytes.to_vec(), history));
    }

    /// Returns the history of an entry.
    pub fn decode(&mut self, bytes: &[u8]) -> Option<Arc<History>> {
        match self.expected.take() {
            Some((expected, history)) if expected == bytes => Some(history),
            Some(_) | None => History::decode(bytes).map(Arc::new),
        }
    }

    /// Caches the updated history of `entry`.
    pub fn cache(&mut self, entry: Index, history: Arc<History>) {
        self.cached = Some((entry, history));
    }
}

/// A history that may not cover the newest transactions yet.
#[derive(Debug, PartialEq, Eq)]
pub struct Draft {
    history: Arc<History>,
}

/// The step that brings a draft up to date.
pub enum Update {
    /// Nothing: it covers every stored transaction.
    Current(Arc<History>),
    /// The binlog after this transaction.
    Behind(Scn, Arc<History>),
}

impl Draft {
    /// Starts from a history that is exact up to its `until`.
    pub fn stored(history: Arc<History>) -> Draft {
        Draft { history }
    }

    /// Starts a history for a first snapshot, which began after the transaction `began`.
    pub fn first(snapshot: &Snapshot, began: Scn, status: &Status) -> Draft {
        let mut reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
        let first = status.first_scn;
        let start = match reports.all(|report| report.kept_bytes <= FIRST_SCAN_BYTES_MAX) {
            true => Scn::new(first.generation(), first.number().saturating_sub(1)),
            false => began,
        };
        Draft::stored(Arc::new(snapshot.empty_history(start)))
    }

    /// Compares the draft with a store whose last transaction is `last`.
    pub fn update(mut self, last: Scn) -> Update {
        if self.history.until >= last.number() {
            if self.history.coverage.generation < Some(last.generation()) {
                Arc::make_mut(&mut self.history).continue_after(last.number(), last);
            }
            return Update::Current(self.history);
        }
        let after = Scn::new(last.generation(), self.history.until);
        Update::Behind(after, self.history)
    }
}

#[cfg(test)]
mod tests {
    use kingbus_base::version::Version;

    use super::*;

    fn history(until: u64) -> Arc<History> {
        Arc::new(History {
            until,
            ..History::default()
        })
    }

    fn tracker() -> Tracker {
        let mut tracker = Tracker::default();
        assert_eq!(tracker.lookup(Some(Index(7)), None), Lookup::Load);
        tracker.cache(Index(7), history(5));
        tracker
    }

    #[test]
    fn cache_is_used_until_the_entry_is_replaced() {
        let mut tracker = tracker();
        let exact = Draft {
            history: history(5),
        };
        assert_eq!(tracker.lookup(Some(Index(7)), None), Lookup::Cached(exact));
        assert_eq!(tracker.lookup(Some(Index(9)), None), Lookup::Load);
    }

    #[test]
    fn own_history_is_not_decoded_unless_its_form_loses_something() {
        for (version, is_reused) in [(7, true), (6, false)] {
            let encoded = |until| history(until).encode(Version(version)).expect("small");
            let (mut tracker, own) = (Tracker::default(), history(5));
            tracker.expect(&encoded(5), own.clone());
            let decoded = tracker.decode(&encoded(5)).expect("valid");
            assert_eq!(Arc::ptr_eq(&decoded, &own), is_reused);
            tracker.expect(&encoded(5), own);
            assert_eq!(tracker.decode(&encoded(6)).expect("valid").until, 6);
        }
    }

    #[test]
    fn cache_outlasts_a_purge_only_if_it_has_seen_all_that_was_purged() {
        let lost_before = |first| tracker().lookup(Some(Index(7)), Some(Scn(first)));
        assert!(matches!(lost_before(6), Lookup::Cached(_)));
        assert_eq!(lost_before(7), Lookup::Missing);
        assert_eq!(tracker().lookup(None, None), Lookup::Missing);
    }

    #[test]
    fn binlog_is_read_only_if_the_history_is_behind() {
        let update = |last| Draft::stored(history(5)).update(Scn::new(2, last));
        assert!(matches!(update(5), Update::Current(_)));
        assert!(matches!(update(6), Update::Behind(after, _) if after == Scn::new(2, 5)));
    }
}
