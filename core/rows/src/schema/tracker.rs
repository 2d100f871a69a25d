//! Decides when the schema history is loaded from the Raft log, updated from the binlog, or read
//! from the source again.
//!
//! ```text
//! Raft log ──load──┐
//!                  ├──> Draft ──> CatchUp: the binlog since `until` ──> History ──> cache, Raft log
//! source ─Snapshot─┘
//! ```

use std::sync::Arc;

use kingbus_base::types::Index;
use kingbus_binlog::scn::Scn;

use super::{History, Snapshot};
use crate::{Changes, Unreadable};

/// Caches the history of the Raft log's current entry, with later DDL applied.
#[derive(Debug, Default)]
pub struct Tracker {
    cached: Option<(Index, Arc<History>)>,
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
    /// Looks up the history that is stored in `entry`. `is_lost` means that the entry, or binlog
    /// after it, has been purged: DDL may have been missed, so the cache is not trusted either.
    pub fn lookup(&mut self, entry: Option<Index>, is_lost: bool) -> Lookup {
        let entry = entry.filter(|_| !is_lost);
        self.cached.take_if(|(cached, _)| Some(*cached) != entry);
        match (&self.cached, entry) {
            (Some((_, history)), _) => Lookup::Cached(Draft::stored(history.clone())),
            (None, Some(_)) => Lookup::Load,
            (None, None) => Lookup::Missing,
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
    /// The history may or may not already reflect the DDL after its `until`.
    is_uncertain: bool,
}

/// The step that brings a draft up to date.
pub enum Update {
    /// Nothing: it covers every stored transaction.
    Current(Arc<History>),
    /// The binlog after this transaction.
    Behind(Scn, Box<CatchUp>),
}

impl Draft {
    /// Starts from a history that is exact up to its `until`.
    pub fn stored(history: Arc<History>) -> Draft {
        Draft {
            history,
            is_uncertain: false,
        }
    }

    /// Starts from a snapshot that was begun after the transaction `began`. The earlier versions in
    /// `previous` are kept. The source's tables are not locked during a snapshot, so any table with
    /// DDL in the binlog after `began` becomes unknown.
    pub fn from_source(previous: Option<Arc<History>>, began: Scn, snapshot: &Snapshot) -> Draft {
        let mut history = previous.map(Arc::unwrap_or_clone).unwrap_or_default();
        history.until = history.until.max(began.number());
        snapshot.add_to(&mut history);
        Draft {
            history: Arc::new(history),
            is_uncertain: true,
        }
    }

    /// Compares the draft with a store that retains the transactions `first` to `last`.
    pub fn update(self, first: Scn, last: Scn) -> Update {
        if self.history.until >= last.number() {
            return Update::Current(self.history);
        }
        let after = Scn::new(last.generation(), self.history.until);
        let changes = Changes::for_history(self.history, self.is_uncertain);
        Update::Behind(after, Box::new(CatchUp { changes, first }))
    }
}

/// Applies the DDL in a binlog dump to a history.
pub struct CatchUp {
    changes: Changes,
    /// The first retained transaction.
    first: Scn,
}

impl CatchUp {
    /// Takes the next bytes of the dump.
    pub fn take(&mut self, mut events: &[u8]) -> Result<(), Unreadable> {
        while !events.is_empty() || self.changes.has_more() {
            events = &events[self.changes.take(events, &mut Vec::new())?..];
        }
        Ok(())
    }

    /// Returns the history, without the versions that only purged transactions need.
    pub fn finish(self) -> Arc<History> {
        let mut history = self
            .changes
            .into_history()
            .expect("it was created with one");
        history.forget_before(self.first.number());
        Arc::new(history)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::snapshot::tests::read;

    fn history(until: u64) -> Arc<History> {
        let mut history = History::default();
        history.until = until;
        Arc::new(history)
    }

    fn tracker() -> Tracker {
        let mut tracker = Tracker::default();
        assert_eq!(tracker.lookup(Some(Index(7)), false), Lookup::Load);
        tracker.cache(Index(7), history(5));
        tracker
    }

    #[test]
    fn cache_is_used_until_the_entry_is_replaced() {
        let mut tracker = tracker();
        let exact = Draft {
            history: history(5),
            is_uncertain: false,
        };
        assert_eq!(tracker.lookup(Some(Index(7)), false), Lookup::Cached(exact));
        assert_eq!(tracker.lookup(Some(Index(9)), false), Lookup::Load);
    }

    #[test]
    fn lost_or_removed_history_is_not_served_from_the_cache() {
        assert_eq!(tracker().lookup(Some(Index(7)), true), Lookup::Missing);
        assert_eq!(tracker().lookup(None, false), Lookup::Missing);
    }

    #[test]
    fn binlog_is_read_only_if_the_history_is_behind() {
        let update = |last| Draft::stored(history(5)).update(Scn(1), Scn::new(2, last));
        assert!(matches!(update(5), Update::Current(_)));
        assert!(matches!(update(6), Update::Behind(after, _) if after == Scn::new(2, 5)));
    }

    #[test]
    fn ddl_during_a_snapshot_is_uncertain_and_time_never_moves_back() {
        for (previous, until) in [(None, 5), (Some(history(3)), 5), (Some(history(8)), 8)] {
            let draft = Draft::from_source(previous, Scn::new(1, 5), &read(1).0);
            assert!(draft.is_uncertain);
            assert_eq!(
                (draft.history.until, draft.history.tables().count()),
                (until, 1)
            );
        }
    }
}
