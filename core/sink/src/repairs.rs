//! Decides when stale tables are read again.
//!
//! Repairs run in rounds, while the sink has no other snapshot, or only a suspended one. After a round, its
//! tables wait for the configured interval, or for as long as the round took if that is longer.
//! A repair that an operator requests does not wait for that.

use std::collections::BTreeMap;

use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_api::stream_position::Job;
use kingbus_log::state::stale_tables::{Mark, StaleTables};
use kingbus_schema::Selection;
use kingbus_schema::filter::pattern_of;

use crate::{OnStale, Policy};

/// The jobs of a round are part of the position.
const ROUND_JOBS_MAX: usize = 16;
const CHECK_INTERVAL_MS: u64 = 1_000;
/// The time for a round's jobs to show up in the stored position, which is renewed once a second. Until
/// then, its tables still look as if they needed a repair.
const ROUND_MS_MIN: u64 = 3_000;

#[derive(Debug, Default)]
pub(crate) struct Repairs {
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
    }

    /// Returns the jobs of a new round. `suspended` has the tables of each unfinished job.
    pub(crate) fn next_round(
        &mut self,
        stale: &StaleTables,
        suspended: &[Selection],
        policy: &Policy,
        now_ms: u64,
    ) -> Vec<Job> {
        let round_ms = now_ms - self.round_started_ms;
        if round_ms < CHECK_INTERVAL_MS || round_ms < ROUND_MS_MIN && !self.round.is_empty() {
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
            let is_wanted =
                mark.is_repair_requested || !is_cooling_down && is_automatic(tables, mark, policy);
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
}

fn is_automatic(tables: &TableSet, mark: &Mark, policy: &Policy) -> bool {
    let is_wanted = |reason| policy.on_stale.action(tables, reason) == OnStale::Resnapshot;
    match mark.reason {
        _ if !mark.reasons().any(is_wanted) => false,
        // The same row would make it stale again.
        StaleReason::Rejected | StaleReason::InexactValue => false,
        StaleReason::LeftoverRows | StaleReason::Repeated => policy.has_markers,
        _ => true,
    }
}

#[test]
fn table_that_is_always_stale_is_read_at_most_half_of_the_time() {
    use kingbus_log::state::delivery::{Delivery, DeliveryChange};

    let mut delivery = Delivery::default();
    delivery.apply(DeliveryChange::Stale {
        tables: TableSet::All,
        reason: StaleReason::Cascade,
        scn: Default::default(),
    });
    let settings = serde_json::from_str(r#"{"on_stale":"resnapshot"}"#).expect("settings");
    let policy = Policy::new(&settings).expect("valid");
    for (read_s, expected) in [(10, [1, 71, 141]), (100, [1, 201, 401])] {
        let mut repairs = Repairs::default();
        let mut starts_s = Vec::new();
        for now_s in 0..500 {
            let is_reading = starts_s
                .last()
                .is_some_and(|start_s| now_s < start_s + read_s);
            if !is_reading
                && !repairs
                    .next_round(&delivery.stale, &[], &policy, now_s * 1_000)
                    .is_empty()
            {
                starts_s.push(now_s);
            }
        }
        assert_eq!(starts_s[..3], expected);
    }
}
