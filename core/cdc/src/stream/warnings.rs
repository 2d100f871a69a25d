//! Warns a consumer of reasons why its stream may not have the rows that it expects.

use std::collections::BTreeSet;

use kingbus_api::stream_position::Progress;
use kingbus_schema::{History, Name};

use crate::StreamOptions;
use crate::line::Lines;
use crate::snapshot::Milestone;
use crate::table_cache::Scope;

/// Beyond this many tables, a warning may be repeated.
const WARNED_MAX: usize = 10_000;

#[derive(Debug)]
pub(super) struct Warnings {
    has_matched: bool,
    /// Exclusions that name nothing, and have not been reported yet.
    unmatched: Vec<String>,
    /// Whether a cancelled snapshot is still to be reported.
    is_cancelled: bool,
    logs_cascades: bool,
    has_scanned: bool,
    /// These are reported after the current transaction.
    due: BTreeSet<(Name, TableWarning)>,
    warned: BTreeSet<(Name, TableWarning)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum TableWarning {
    UnloggedCascade,
    UnknownPrecision,
}

impl Warnings {
    pub(super) fn new(options: &StreamOptions, scope: &Scope) -> Warnings {
        let history = options.history.as_deref();
        let progress = options
            .snapshot
            .as_ref()
            .and_then(|snapshot| snapshot.progress.as_ref());
        Warnings {
            has_matched: options.filter.is_all()
                || progress.is_some()
                || history
                    .is_some_and(|history| history.tables().any(|(name, _)| scope.wants(name))),
            unmatched: history
                .map(|history| scope.filter.misspelled(history, &scope.privileges))
                .unwrap_or_default(),
            logs_cascades: options.source.logs_cascades,
            has_scanned: false,
            is_cancelled: progress.is_some_and(Progress::is_cancelled),
            due: BTreeSet::new(),
            warned: BTreeSet::new(),
        }
    }

    /// Checks all tables once, as of transaction `number`, because a cascade changes a table that may
    /// never have a row event.
    pub(super) fn scan(&mut self, history: &History, number: u64, scope: &Scope) {
        if !std::mem::replace(&mut self.has_scanned, true) {
            for name in history
                .cascading_at(number)
                .filter(|name| scope.wants(name))
            {
                self.note_table(name, true);
            }
        }
    }

    /// Takes note of a selected table.
    pub(super) fn note_table(&mut self, name: &Name, has_cascade: bool) {
        self.has_matched = true;
        if has_cascade && !self.logs_cascades {
            self.note(name, TableWarning::UnloggedCascade);
        }
    }

    pub(super) fn note(&mut self, name: &Name, warning: TableWarning) {
        let entry = (name.clone(), warning);
        if !self.warned.contains(&entry) {
            self.due.insert(entry);
        }
    }

    pub(super) fn note_milestones(&mut self, milestones: &[Milestone]) {
        self.is_cancelled |= milestones
            .iter()
            .any(|milestone| matches!(milestone, Milestone::Cancelled(_)));
    }

    /// Returns the warning that heartbeats carry until a table has matched.
    pub(super) fn no_match(&self) -> Option<&'static str> {
        (!self.has_matched)
            .then_some("no table has matched `tables` so far; check its spelling and case")
    }

    pub(super) fn are_due(&self) -> bool {
        !self.due.is_empty() || !self.unmatched.is_empty() || self.is_cancelled
    }

    pub(super) fn put_next(&mut self, lines: &mut Lines, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.is_cancelled) {
            let text = "the snapshot was cancelled, so rows may be missing. See `kingbus consumers snapshot`";
            return lines.warning(out, "snapshot_cancelled", None, text);
        }
        if let Some(name) = self.unmatched.pop() {
            let text = format!(
                "{name} is named in a filter, but does not exist; check its spelling and case"
            );
            return lines.warning(out, "unmatched_exclusion", None, &text);
        }
        let Some((name, warning)) = self.due.pop_first() else {
            return;
        };
        let (code, text) = match warning {
            TableWarning::UnloggedCascade => (
                "unlogged_cascade",
                "has a foreign key with CASCADE or SET NULL. The source does not log the rows that this \
                 deletes or updates, so apply the same rule to your copy",
            ),
            TableWarning::UnknownPrecision => (
                "unknown_precision",
                "has a temporal column in MariaDB 5.3's format, whose precision is unknown. If it has \
                 fractional seconds, the rows are wrong. Grant REFERENCES to the replication account, and \
                 run `kingbus schema snapshot`",
            ),
        };
        lines.warning(
            out,
            code,
            Some(&name),
            &format!("{}.{} {text}", name.0, name.1),
        );
        if self.warned.len() < WARNED_MAX {
            self.warned.insert((name, warning));
        }
    }
}
