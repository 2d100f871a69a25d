//! Decides when the leader reads the source's schema, and what it reports about that.

use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_api::schema::SchemaReport;
use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use kingbus_base::backoff::Backoff;

use super::{Access, History, Name, Scope, SnapshotError, SourceTraits, is_system_database};

/// After a burst of reads, there is one per interval.
const READ_BURST_MAX: u64 = 10;
const READ_INTERVAL_MS: u64 = 10_000;

/// The delays after a failure, and between checks for new privileges.
const FAILURE_BACKOFF: Backoff = Backoff::new(500, 300_000);
const CHECK_BACKOFF: Backoff = Backoff::new(500, 10_000);

/// Bounds of the report, which all nodes receive every second.
const NAMED_TABLES_MAX: usize = 5;
const TEXT_CHARS_MAX: usize = 512;

/// The conditions under which the leader may read the schema. A read is abandoned if they change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conditions {
    generation: u64,
    /// A history that was too large may fit after an upgrade.
    cluster_version: u8,
}

impl Conditions {
    /// Returns `None` if nothing may be read now.
    pub fn of(status: &Status) -> Option<Conditions> {
        let may_read = status.source.state.is_connected()
            && status.serving
            && status.disk.state == DiskState::Ok
            && status.schema.as_ref().is_some_and(|schema| !schema.stopped);
        may_read.then_some(Conditions {
            generation: status.scn.generation(),
            cluster_version: status.cluster_version,
        })
    }
}

/// A read that is due.
#[derive(Debug, PartialEq, Eq)]
pub struct Read {
    pub scope: Scope,
    /// Nothing is read if the account's privileges are still these.
    pub unless: Option<Access>,
}

/// The result of a [`Read`].
#[derive(Debug)]
pub enum Outcome {
    Unchanged,
    Stored(Access),
    /// The privileges are known unless the login failed.
    Failed(Option<Access>, SnapshotError),
}

/// Schedules the automatic reads. Times are milliseconds of a monotonic clock.
#[derive(Debug, Default)]
pub struct Schedule {
    conditions: Option<Conditions>,
    /// When the reads so far would have been due at one per interval.
    paced_ms: u64,
    /// The last delay, and when it ends.
    delay_ms: u64,
    retry_ms: u64,
    /// The privileges at the last read, unless it may succeed with the same ones.
    access: Option<Access>,
    error: Option<SnapshotError>,
    /// The tables with an unknown parent when the last read was due, and when one last succeeded.
    unresolved: BTreeSet<Name>,
    unresolved_at_read: BTreeSet<Name>,
}

impl Schedule {
    /// Returns the read that is due, if any. Its result goes to [`finished`](Self::finished).
    pub fn next(
        &mut self,
        now_ms: u64,
        conditions: Option<Conditions>,
        history: Option<&Arc<History>>,
    ) -> Option<Read> {
        if std::mem::replace(&mut self.conditions, conditions) != conditions {
            (self.delay_ms, self.retry_ms) = (0, 0);
            if self.error != Some(SnapshotError::Denied) {
                (self.access, self.error) = (None, None);
            }
        }
        conditions?;
        if let Some(history) = history {
            self.unresolved = history.unresolved_children();
            self.unresolved_at_read
                .retain(|name| self.unresolved.contains(name));
        }
        let needed = match history {
            Some(history)
                if history.is_read()
                    && (history.lacks_foreign_keys
                        || history.lacks_defaults
                        || history.lacks_lineage) =>
            {
                Some(Scope::All)
            }
            Some(history) if history.is_read() => {
                let is_due = history.awaits_any() || self.unresolved != self.unresolved_at_read;
                is_due.then(|| Scope::Missing(history.clone(), self.unresolved.clone()))
            }
            Some(history) if !history.urgent().is_empty() => Some(Scope::Urgent(history.urgent())),
            Some(_) | None => Some(Scope::All),
        };
        if needed.is_none() && history.is_some_and(|history| history.is_complete) {
            self.error = None;
            return None;
        }
        if self.paced_ms >= now_ms + READ_BURST_MAX * READ_INTERVAL_MS {
            return None;
        }
        match needed {
            Some(scope) if self.error.is_none() => Some(Read {
                scope,
                unless: None,
            }),
            _ => (now_ms >= self.retry_ms).then(|| Read {
                scope: needed.unwrap_or(Scope::All),
                unless: self.access.clone(),
            }),
        }
    }

    pub fn finished(&mut self, now_ms: u64, outcome: Outcome) {
        let mut backoff = CHECK_BACKOFF;
        match outcome {
            Outcome::Unchanged => {}
            Outcome::Stored(access) => {
                self.unresolved_at_read.clone_from(&self.unresolved);
                self.paced_ms = self.paced_ms.max(now_ms) + READ_INTERVAL_MS;
                (self.delay_ms, self.access, self.error) = (0, Some(access), None);
            }
            Outcome::Failed(access, error) => {
                self.access = match error {
                    SnapshotError::Denied | SnapshotError::Relay | SnapshotError::TooLarge => {
                        access
                    }
                    SnapshotError::Lagging => None,
                    SnapshotError::SourceChanged
                    | SnapshotError::Malformed
                    | SnapshotError::Server(..)
                    | SnapshotError::Unavailable(_) => {
                        backoff = FAILURE_BACKOFF;
                        None
                    }
                };
                self.error = Some(error);
            }
        }
        self.delay_ms = backoff.next_ms(self.delay_ms);
        self.retry_ms = now_ms + self.delay_ms;
    }

    /// Describes the history and the last read for the status.
    pub fn report(&self, history: Option<&History>, traits: SourceTraits) -> SchemaReport {
        let bounded = |text: String| text.chars().take(TEXT_CHARS_MAX).collect();
        let mut report = SchemaReport {
            error: self.error.as_ref().map(|error| bounded(error.to_string())),
            ..SchemaReport::default()
        };
        let mut tables = 0;
        let all = history.into_iter().flat_map(History::definitions);
        for ((database, table), definition) in all.filter(|(name, _)| !is_system_database(&name.0))
        {
            tables += 1;
            report.unknown_tables += u64::from(definition.is_none());
            if !traits.logs_cascades && definition.is_some_and(|known| known.has_cascade()) {
                report.unlogged_cascades += 1;
                if report.unlogged_cascade_tables.len() < NAMED_TABLES_MAX {
                    report
                        .unlogged_cascade_tables
                        .push(bounded(format!("{database}.{table}")));
                }
            }
        }
        report.tables = history.map(|_| tables);
        if self.error == Some(SnapshotError::Denied) || report.unknown_tables > 0 {
            report.grant = self
                .access
                .as_ref()
                .and_then(Access::missing_grant)
                .map(bounded);
        }
        report
    }
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::scn::Scn;

    use super::*;
    use crate::access::tests::access;
    use crate::merge::tests::{ddl, name, read, tracked};
    use crate::{ReadOutlook, snapshot};

    const STREAMING: Option<Conditions> = Some(Conditions {
        generation: 0,
        cluster_version: 7,
    });

    /// Runs a schedule for an hour, and returns the seconds at which it started a read.
    fn hour(
        schedule: &mut Schedule,
        history: Option<&History>,
        outcome: impl Fn(Read) -> Outcome,
    ) -> Vec<u64> {
        let history = history.cloned().map(Arc::new);
        let started = (0..3_600).filter(|second| {
            let read = schedule.next(second * 1_000, STREAMING, history.as_ref());
            read.map(|read| schedule.finished(second * 1_000, outcome(read)))
                .is_some()
        });
        started.collect()
    }

    #[test]
    fn history_without_lineage_or_foreign_keys_is_read_again() {
        for (lacks_lineage, lacks_foreign_keys) in [(true, false), (false, true)] {
            let history = Arc::new(History {
                lacks_lineage,
                lacks_foreign_keys,
                ..tracked(&[("t", "a INT")])
            });
            let read = Schedule::default().next(0, STREAMING, Some(&history));
            assert_eq!(read.map(|read| read.scope), Some(Scope::All));
        }
    }

    #[test]
    fn nothing_is_read_or_awaited_while_paused_or_stopped() {
        for (state, stopped, disk, expected) in [
            ("streaming", false, "ok", (true, true)),
            ("streaming", false, "nearly full", (false, true)),
            ("failed", false, "ok", (false, true)),
            ("paused", false, "ok", (false, false)),
            ("streaming", true, "ok", (false, false)),
        ] {
            let status = serde_json::json!({
                "node": 1, "role": "leader", "term": 1, "commit": 1, "applied": 1, "last": 1, "first": 1,
                "serving": true, "executed": "", "purged": "", "members": [], "replicas": [],
                "binlog": {"file": "", "position": 0},
                "source": {"state": state, "semi_sync": false}, "disk": {"state": disk, "segment": 1},
                "schema": {
                    "names": "none", "stopped": stopped,
                    "report": SchemaReport::default(),
                },
            });
            let mut status: Status = serde_json::from_str(&status.to_string()).expect("a status");
            let reads = Conditions::of(&status).is_some();
            assert_eq!(
                (
                    reads,
                    ReadOutlook::of(&status, true) == ReadOutlook::Pending
                ),
                expected,
                "{status:?}"
            );
            for (error, is_retried) in [
                (SnapshotError::Lagging, true),
                (SnapshotError::Denied, false),
            ] {
                status.schema.as_mut().expect("set").report.error = Some(error.to_string());
                let is_pending = ReadOutlook::of(&status, true) == ReadOutlook::Pending;
                assert_eq!(is_pending, is_retried && expected.1);
            }
        }
    }

    #[test]
    fn failures_back_off_until_the_source_reconnects() {
        let mut schedule = Schedule::default();
        let started = hour(&mut schedule, None, |_| {
            Outcome::Failed(None, SnapshotError::Malformed)
        });
        assert_eq!((&started[..5], started.len()), (&[0, 1, 2, 4, 8][..], 21));
        assert_eq!(schedule.next(3_600_000, None, None), None);
        assert!(schedule.next(3_600_000, STREAMING, None).is_some());
    }

    #[test]
    fn denied_account_is_only_checked_for_new_privileges() {
        let mut schedule = Schedule::default();
        let denied = Outcome::Failed(Some(access(&[])), SnapshotError::Denied);
        schedule.finished(0, denied);
        let started = hour(&mut schedule, None, |read| {
            assert_eq!(read.unless, Some(access(&[])));
            Outcome::Unchanged
        });
        assert_eq!(started[101] - started[100], 10);
        assert!(
            schedule
                .report(None, SourceTraits::default())
                .grant
                .is_some()
        );
        // One failed check does not inherit the backoff of all those before it.
        schedule.finished(3_600_000, Outcome::Failed(None, SnapshotError::Malformed));
        assert!(schedule.next(3_620_000, STREAMING, None).is_some());
    }

    #[test]
    fn reads_are_rate_limited_and_a_table_that_stays_unknown_causes_none() {
        let reads = |history: &History| {
            hour(&mut Schedule::default(), Some(history), |_| {
                Outcome::Stored(access(&[]))
            })
            .len()
        };
        let mut history = tracked(&[("t", "a INT")]);
        assert_eq!(reads(&history), 0);
        ddl(&mut history, 11, "ALTER TABLE t ADD b NOVELTY");
        assert_eq!(reads(&history), 370);
        read(&mut history, 11, &[("t", "a INT, b NOVELTY")]);
        assert_eq!(reads(&history), 0);
        let report = Schedule::default().report(Some(&history), SourceTraits::default());
        assert_eq!((report.tables, report.unknown_tables), (Some(1), 1));
    }

    #[test]
    fn recently_written_tables_of_a_large_schema_are_read_first() {
        let names: Vec<_> = (0..300).map(|nth| format!("t{nth}")).collect();
        let tables: Vec<_> = names.iter().map(|name| (&**name, "a INT")).collect();
        let mut history = tracked(&tables);
        history.coverage.note_write(10, name("t7"));
        history.continue_after(10, Scn::new(1, 10));
        for scope in [Scope::Urgent([name("t7")].into()), Scope::All] {
            let due = Schedule::default().next(0, STREAMING, Some(&Arc::new(history.clone())));
            assert_eq!(due.expect("a read").scope, scope);
            history.merge(&snapshot::tests::read("*.*", scope, &tables), 12);
            assert!(history.at(&name("t7"), 11).0.is_some());
        }
    }

    #[test]
    fn history_in_the_released_format_is_read_once_more() {
        let due = |form| {
            let stored = Arc::new(tracked(&[("t", "a INT")]).reloaded(form));
            Schedule::default().next(0, STREAMING, Some(&stored))
        };
        for form in [1, 2, 4] {
            assert_eq!(due(form).map(|read| read.scope), Some(Scope::All));
        }
        assert_eq!(due(6), None);
    }
}
