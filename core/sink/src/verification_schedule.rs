//! Decides when each of a sink's tables is verified.
//!
//! A table has a fixed offset in the interval, which follows from its name. That spreads the load, and needs
//! no state: a restart or a takeover skips only the tables whose turn falls into it.

use std::collections::BTreeMap;

use kingbus_api::cdc::Verifications;
use kingbus_api::sink_tables::{TableSet, VerifyResult};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_schema::{History, Name, is_system_database};

use crate::Config;
use crate::worker::Assignment;

/// Returns the tables that are due in the interval after this Unix time, in order and with their times.
pub fn round(
    config: &Config,
    stored: &Assignment,
    history: &History,
    after_ms: u64,
) -> Vec<(u64, Name)> {
    let Some(interval_ms) = config.policy.verify_interval_ms else {
        return Vec::new();
    };
    let selection = stored.selection(config);
    let names = history.tables().map(|(name, _)| name).filter(|name| {
        !is_system_database(&name.0)
            && selection.wants(&name.0, &name.1)
            && !selection.omits_service_table(name)
            && history.has_key_or_is_gone(name, &selection)
    });
    let mut round =
        Vec::from_iter(names.map(|name| (next_turn_ms(name, interval_ms, after_ms), name.clone())));
    round.sort();
    round
}

/// A stale table is known to differ, and one that is being read is incomplete.
pub fn is_worthwhile(stored: &Assignment, table: &Name) -> bool {
    let mark = stored
        .delivery
        .stale
        .mark_of(&TableSet::Table(table.clone()));
    let jobs = stored.job_tables();
    mark.is_none() && !jobs.iter().any(|job| job.wants(&table.0, &table.1))
}

/// The tables that were not checked in their last turns. One such turn may be due to a short outage.
#[derive(Debug, Default)]
pub struct Failures(BTreeMap<Name, Option<String>>);

impl Failures {
    /// Forgets the tables that are no longer verified.
    pub fn start_round(&mut self, round: &[(u64, Name)], report: &mut Verifications) {
        let failures = round
            .iter()
            .filter_map(|(_, name)| self.0.remove_entry(name));
        self.0 = failures.collect();
        report.error = self.error();
    }

    pub fn record(
        &mut self,
        table: Name,
        (result, reason): (VerifyResult, Option<String>),
        report: &mut Verifications,
    ) {
        let has_failed = self.0.remove(&table).is_some();
        match result {
            VerifyResult::Equal => report.equal += 1,
            VerifyResult::Different => report.different += 1,
            VerifyResult::NotChecked | VerifyResult::Unknown => {
                report.not_checked += 1;
                self.0.insert(table, reason.filter(|_| has_failed));
            }
        }
        report.error = self.error();
    }

    fn error(&self) -> Option<String> {
        let mut failures = self.0.iter();
        failures.find_map(|((database, table), reason)| {
            Some(format!("{database}.{table}: {:.500}", reason.as_ref()?))
        })
    }
}

fn next_turn_ms(name: &Name, interval_ms: u64, after_ms: u64) -> u64 {
    let turn_ms = after_ms - after_ms % interval_ms + Fingerprint::of(name) % interval_ms;
    if turn_ms > after_ms {
        turn_ms
    } else {
        turn_ms.saturating_add(interval_ms)
    }
}

#[test]
fn restart_does_not_move_a_tables_turn() {
    let name = ("shop".to_owned(), "orders".to_owned());
    let first = next_turn_ms(&name, 86_400_000, 1_800_000_000_000);
    assert_eq!(next_turn_ms(&name, 86_400_000, first - 1), first);
    assert_eq!(next_turn_ms(&name, 86_400_000, first), first + 86_400_000);
}

#[test]
fn second_failure_in_a_row_is_reported_until_the_table_is_checked_or_gone() {
    let name = ("d".to_owned(), "t".to_owned());
    let (mut failures, mut report) = (Failures::default(), Verifications::default());
    let failure = (VerifyResult::NotChecked, Some("denied".to_owned()));
    for (outcome, error) in [
        (failure.clone(), None),
        (failure.clone(), Some("d.t: denied")),
        ((VerifyResult::Equal, None), None),
        (failure.clone(), None),
        (failure, Some("d.t: denied")),
    ] {
        failures.start_round(&[(0, name.clone())], &mut report);
        failures.record(name.clone(), outcome, &mut report);
        assert_eq!(report.error.as_deref(), error);
    }
    failures.start_round(&[], &mut report);
    assert_eq!((report.error, report.not_checked), (None, 4));
}
