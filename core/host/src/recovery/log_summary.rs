//! Summarizes the Raft log of a stopped copy, and compares it with others.

use kingbus_base::types::{DiskId, Index, Term};
use kingbus_log::Recovered;
use kingbus_log::members::Members;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::meta::Change;

#[derive(Clone, Debug, Default)]
pub struct LogSummary {
    /// The state after the last entry. Forcing a new cluster commits them all.
    pub state: Applied,
    /// The last entry that is known to be committed.
    pub(super) commit: Index,
    /// The first index of each term, ascending.
    pub(super) terms: Vec<(Index, Term)>,
    /// The membership at `commit`, and each later one.
    pub(super) memberships: Vec<Members>,
    pub(super) disk: Option<DiskId>,
}

impl LogSummary {
    pub fn of(recovered: &Recovered) -> LogSummary {
        let mut state = recovered.applied.clone();
        let mut memberships = vec![state.members.clone()];
        for meta in &recovered.metas {
            state.apply(&mut meta.clone());
            if let Change::Members(entry) = &meta.change {
                memberships.push(entry.members.clone());
            }
        }
        memberships.retain(|members| !members.is_empty());
        LogSummary {
            state,
            commit: recovered.applied.index,
            terms: recovered.terms.clone(),
            memberships,
            disk: recovered.disk,
        }
    }

    /// Returns the term and the index of the last entry, by which Raft orders logs.
    pub fn last(&self) -> (Term, Index) {
        let index = self.state.index;
        (self.term_at(index).unwrap_or(Term(0)), index)
    }

    /// Whether no leader has given it a membership yet, so that it has no binlog either.
    pub fn is_empty(&self) -> bool {
        self.memberships.is_empty()
    }

    /// Whether it has every entry that `other` knows to be committed.
    pub fn covers(&self, other: &LogSummary) -> bool {
        if self.state.index < other.commit {
            return false;
        }
        match (self.term_at(other.commit), other.term_at(other.commit)) {
            (Some(own), Some(theirs)) => own == theirs,
            // Only committed entries are purged.
            (None, _) | (_, None) => true,
        }
    }

    /// Returns the newest of the logs that cover all others. There is none if they have diverged.
    pub fn most_complete<'a, K>(
        logs: impl Iterator<Item = (K, &'a LogSummary)> + Clone,
    ) -> Option<(K, &'a LogSummary)> {
        logs.clone()
            .filter(|(_, log)| logs.clone().all(|(_, other)| log.covers(other)))
            .min_by_key(|(_, log)| std::cmp::Reverse(log.last()))
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        let run = self.terms.iter().rfind(|(first, _)| *first <= index);
        run.map(|(_, term)| *term)
    }
}
