//! Decides when each of a sink's tables is verified.
//!
//! A table has a fixed offset in the interval, which follows from its name. That spreads the load, and needs
//! no state: a restart or a takeover skips only the tables whose turn falls into it.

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

pub fn count(counts: &mut Verifications, result: VerifyResult) {
    match result {
        VerifyResult::Equal => counts.equal += 1,
        VerifyResult::Different => counts.different += 1,
        VerifyResult::NotChecked | VerifyResult::Unknown => counts.not_checked += 1,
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
