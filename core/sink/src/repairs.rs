//! Decides when stale tables are read again.
//!
//! Repairs run in rounds, while the sink has no other snapshot, or only a suspended one. After a round, its
//! tables wait for the configured interval, or for as long as the round took if that is longer.
//! A repair that an operator requests does not wait for that.

use std::collections::BTreeMap;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Job;
use kingbus_log::state::delivery::DeliveryChange;
use kingbus_log::state::stale_tables::{Mark, StaleTables};
use kingbus_schema::filter::pattern_of;
use kingbus_schema::{History, Name, Selection, is_system_database};

use crate::{OnStale, Policy};

/// The jobs of a round are part of the position.
const ROUND_JOBS_MAX: usize = 16;
const CHECK_INTERVAL_MS: u64 = 1_000;
/// The time for a round's jobs to show up in the stored position, which is renewed once a second. Until
/// then, its tables still look as if they needed a repair.
const ROUND_MS_MIN: u64 = 3_000;
/// A repair is overdue this long after its pause.
const OVERDUE_MS: u64 = 300_000;
/// The time for the definitions of a table that has just become stale to arrive, and for the marks of a
/// cancelled snapshot to be stored.
const SETTLING_MS: u64 = 3_000;

/// Decides which marks are repaired without an operator.
pub(crate) struct Automation<'a> {
    pub(crate) policy: &'a Policy,
    pub(crate) selection: &'a Selection,
    pub(crate) history: Option<&'a History>,
    pub(crate) has_query_server: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Repairs {
    /// The tables whose snapshot an operator has cancelled, and when.
    cancelled: BTreeMap<TableSet, u64>,
    checked_ms: u64,
    /// When no table was stale, or a snapshot was running.
    busy_ms: u64,
    /// When no mark needed an operator.
    unattended_ms: u64,
    round: Vec<TableSet>,
    round_started_ms: u64,
    cooldowns: BTreeMap<TableSet, Cooldown>,
}

#[derive(Debug)]
struct Cooldown {
    started_ms: u64,
    round_ms: u64,
}

impl Repairs {
    /// Keeps the time for which the sink was stopped from counting toward its unfinished round.
    pub(crate) fn restart_round(&mut self, now_ms: u64) {
        if !self.round.is_empty() {
            self.round_started_ms = now_ms;
        }
        self.busy_ms = now_ms;
    }

    /// Keeps the action `repair` from starting these tables again.
    pub(crate) fn cancel(&mut self, tables: Vec<TableSet>, now_ms: u64) {
        self.cancelled
            .extend(tables.into_iter().map(|tables| (tables, now_ms)));
    }

    /// Returns true once a second.
    pub(crate) fn take_turn(&mut self, now_ms: u64) -> bool {
        let is_due = now_ms >= self.checked_ms + CHECK_INTERVAL_MS;
        if is_due {
            self.checked_ms = now_ms;
        }
        is_due
    }

    /// Whether all stale tables are repaired automatically, and none is overdue.
    pub(crate) fn is_on_time(
        &mut self,
        stale: &StaleTables,
        is_reading: bool,
        automation: &Automation<'_>,
        now_ms: u64,
    ) -> bool {
        let is_stale = |tables: &TableSet| stale.marks().any(|(marked, _)| overlap(marked, tables));
        self.cancelled
            .retain(|tables, at_ms| now_ms < *at_ms + SETTLING_MS || is_stale(tables));
        if is_reading || !is_stale(&TableSet::All) {
            self.busy_ms = now_ms;
        }
        if (stale.marks()).all(|(tables, mark)| self.is_automatic(tables, mark, automation)) {
            self.unattended_ms = now_ms;
        }
        let rounds = self.cooldowns.values().map(|cooldown| cooldown.round_ms);
        let pause_ms = rounds.fold(automation.policy.resnapshot_interval_ms, u64::max);
        automation.has_query_server
            && now_ms < self.unattended_ms + SETTLING_MS
            && now_ms
                < self
                    .busy_ms
                    .saturating_add(pause_ms)
                    .saturating_add(OVERDUE_MS)
    }

    /// Returns the jobs of a new round. `suspended` has the tables of each unfinished job.
    pub(crate) fn next_round(
        &mut self,
        stale: &StaleTables,
        suspended: &[Selection],
        automation: &Automation<'_>,
        now_ms: u64,
    ) -> Vec<Job> {
        let policy = automation.policy;
        let round_ms = now_ms - self.round_started_ms;
        if round_ms < ROUND_MS_MIN && !self.round.is_empty() {
            return Vec::new();
        }
        let last = self.round.last().cloned();
        let is_queued = |tables: &TableSet| suspended.iter().any(|job| job.covers(tables));
        for tables in self.round.extract_if(.., |tables| !is_queued(tables)) {
            self.cooldowns.insert(
                tables,
                Cooldown {
                    started_ms: now_ms,
                    round_ms,
                },
            );
        }
        self.cooldowns.retain(|_, cooldown| {
            now_ms - cooldown.started_ms < policy.resnapshot_interval_ms.max(cooldown.round_ms)
        });
        let mut due: Vec<(&TableSet, bool)> = Vec::new();
        // A group comes before its tables.
        for (tables, mark) in stale.marks().filter(|(tables, _)| !is_queued(tables)) {
            let is_cooling_down = self.cooldowns.keys().any(|read| read.contains(tables));
            let is_wanted = mark.is_repair_requested
                || !is_cooling_down && self.is_automatic(tables, mark, automation);
            if is_wanted && !due.iter().any(|(group, _)| group.contains(tables)) {
                due.push((tables, mark.is_repair_requested));
            }
        }
        // Requested ones go first, and the others take turns.
        due.sort_by_key(|&(tables, is_requested)| (!is_requested, Some(tables) <= last.as_ref()));
        due.truncate(ROUND_JOBS_MAX.saturating_sub(suspended.len()));
        self.round
            .extend(due.iter().map(|&(tables, _)| tables.clone()));
        self.round_started_ms = now_ms;
        due.into_iter()
            .map(|(tables, _)| Job {
                tables: pattern_of(tables),
                ..Job::default()
            })
            .collect()
    }

    fn is_automatic(&self, tables: &TableSet, mark: &Mark, automation: &Automation<'_>) -> bool {
        let policy = automation.policy;
        let actions = mark
            .reasons()
            .map(|reason| policy.on_stale.action(tables, reason));
        let can_help = match mark.reason {
            // The same row would make it stale again.
            StaleReason::Rejected | StaleReason::InexactValue => false,
            StaleReason::LeftoverRows | StaleReason::Repeated => policy.has_markers,
            _ => true,
        };
        can_help
            && match actions.max() {
                Some(OnStale::Resnapshot) => true,
                Some(OnStale::Repair) => {
                    !self
                        .cancelled
                        .keys()
                        .any(|cancelled| overlap(cancelled, tables))
                        && automation.can_succeed(tables, mark)
                }
                Some(OnStale::Alert | OnStale::Ignore) | None => false,
            }
    }
}

impl Automation<'_> {
    /// Divides a group's mark among its tables if only those without a key keep it from being repaired.
    pub(crate) fn split_group(&self, stale: &StaleTables) -> Option<DeliveryChange> {
        let history = self.history?;
        stale.marks().find_map(|(tables, mark)| {
            let is_repaired =
                |reason| self.policy.on_stale.action(tables, reason) == OnStale::Repair;
            // A table that is gone would lose its mark.
            if tables.table().is_some() || mark.may_hide_drop() || !mark.reasons().any(is_repaired)
            {
                return None;
            }
            let members = self.members(history, tables);
            let to = Vec::from_iter(members.map(|name| TableSet::Table(name.clone())));
            let is_worthwhile = history.lists_all(tables, self.selection)
                && stale.has_room_for(&to)
                && to.iter().any(|table| self.can_succeed(table, mark))
                && !self.can_succeed(tables, mark);
            is_worthwhile.then(|| DeliveryChange::Reduce {
                tables: tables.clone(),
                serial: mark.serial,
                to,
            })
        })
    }

    fn members<'h>(
        &self,
        history: &'h History,
        tables: &TableSet,
    ) -> impl Iterator<Item = &'h Name> {
        (history.names())
            .filter(|name| tables.database().is_none_or(|database| database == name.0))
            .filter(|name| !is_system_database(&name.0) && self.selection.wants(&name.0, &name.1))
    }

    /// Whether a read in chunks can make these tables live.
    fn can_succeed(&self, tables: &TableSet, mark: &Mark) -> bool {
        let has_new_key_or_is_gone = mark.reasons().any(|reason| {
            matches!(
                reason,
                StaleReason::KeyChanged | StaleReason::Dropped | StaleReason::Renamed
            )
        });
        let is_lasting = |reason: StaleReason| match reason {
            StaleReason::Unlogged => true,
            // An earlier repair has left them, perhaps for want of a key.
            StaleReason::LeftoverRows | StaleReason::Repeated => {
                !self.policy.has_markers && !has_new_key_or_is_gone
            }
            _ => reason.leaves_rows() && !self.policy.sweeps(),
        };
        let Some(history) = self.history else {
            return false;
        };
        if !self.has_query_server || mark.reasons().any(is_lasting) {
            return false;
        }
        let has_key = |name| history.has_key_or_is_gone(name, self.selection);
        if let TableSet::Table(name) = tables {
            return has_key(name);
        }
        self.members(history, tables).all(has_key)
    }
}

fn overlap(one: &TableSet, other: &TableSet) -> bool {
    one.contains(other) || other.contains(one)
}

#[test]
fn table_that_is_always_stale_is_read_at_most_half_of_the_time() {
    use kingbus_log::state::delivery::Delivery;

    let mut delivery = Delivery::default();
    delivery.apply(DeliveryChange::Stale {
        tables: TableSet::All,
        reason: StaleReason::Cascade,
        scn: Default::default(),
    });
    let settings = serde_json::from_str(r#"{"on_stale":"resnapshot"}"#).expect("settings");
    let policy = Policy::new(&settings).expect("valid");
    let automation = Automation {
        policy: &policy,
        selection: &Selection::default(),
        history: None,
        has_query_server: true,
    };
    for (read_s, expected) in [(10, [1, 71, 141]), (100, [1, 201, 401])] {
        let mut repairs = Repairs::default();
        let mut starts_s = Vec::new();
        for now_s in 1..500 {
            let is_reading = starts_s
                .last()
                .is_some_and(|start_s| now_s < start_s + read_s);
            if !is_reading
                && !repairs
                    .next_round(&delivery.stale, &[], &automation, now_s * 1_000)
                    .is_empty()
            {
                starts_s.push(now_s);
            }
        }
        assert_eq!(starts_s[..3], expected);
    }
}
