//! Undoes random mistakes in random schemas, and compares all tables with an independent expectation.
//!
//! `UNDO_SEEDS` sets the number of seeds, and `UNDO_SEED` the first one.

mod command;
mod expectation;
mod mistake;
mod schema;
mod session;
mod snapshot;
mod statements;
mod trial;
mod workload;

use std::collections::{BTreeMap, BTreeSet};

use kingbus_binlog::gtid::GtidSet;
use kingbus_fixtures::rng::Rng;
use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;

use self::command::{Listing, Undo};
use self::mistake::Mistake;
use self::session::Session;
use self::trial::{REFUSED, Trial};
use self::workload::Workload;

#[test]
fn all_tables_are_as_expected_on_8_4() {
    all_tables_are_as_expected(Version::V8_4);
}

#[test]
fn all_tables_are_as_expected_on_9_6() {
    all_tables_are_as_expected(Version::V9_6);
}

#[test]
fn slow_all_tables_are_as_expected_on_9_7() {
    all_tables_are_as_expected(Version::V9_7);
}

#[test]
fn all_tables_are_as_expected_on_mariadb_11_8() {
    all_tables_are_as_expected(Version::Maria11_8);
}

fn all_tables_are_as_expected(version: Version) {
    // `binlog_row_metadata` needs 8.0.
    let versions = Versions::all(version).source_min(Version::V8_0);
    let stage = Stage::start("undo-differential", 1, versions, &[]);
    stage.run(&["GRANT REFERENCES, TRIGGER ON *.* TO repl, reader"]);
    let number =
        |name, default| std::env::var(name).map_or(default, |text| text.parse().expect("a number"));
    let count = number("UNDO_SEEDS", 8) as usize;
    let mut tally = BTreeMap::from([(REFUSED, 0)]);
    let mut failures = Vec::new();
    let mut rejected = 0;
    for seed in (number("UNDO_SEED", 0)..).take(count) {
        let database = format!("d{seed}");
        let Some(mut trial) = prepare(&stage, Rng::new(seed, "undo-differential", 0), &database)
        else {
            rejected += 1;
            assert!(rejected * 20 < count, "the server rejects too many schemas");
            continue;
        };
        trial.run(&stage);
        eprintln!("=== seed {seed}: {:?}", trial.outcomes);
        if !trial.faults.is_empty() || trial.outcomes.contains(REFUSED) {
            eprintln!("{}", trial.session.transcript.join("\n"));
            eprintln!("--- faults\n{}", trial.faults.join("\n"));
        }
        if let Some(fault) = trial.faults.first().and_then(|fault| fault.lines().next()) {
            failures.push(format!("seed {seed}: {fault}"));
        }
        for outcome in trial.outcomes {
            *tally.entry(outcome).or_default() += 1;
        }
        trial.session.run(&format!("DROP DATABASE {database}"));
    }
    eprintln!(
        "=== {} of {count} seeds failed, {rejected} not run: {tally:#?}",
        failures.len()
    );
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    // A run of fewer than 100 seeds is held to the refusals that 100 may have.
    assert!(
        tally[REFUSED] * 20 < count.max(100),
        "5 % or more were refused"
    );
}

fn prepare(stage: &Stage, mut rng: Rng, database: &str) -> Option<Trial> {
    let executed = || GtidSet::new().through(&stage.source.executed().parse().expect("GTIDs"));
    let mut session = Session::start(&stage.source, &mut rng, database)?;
    let mut workload = Workload {
        rng: &mut rng,
        session: &mut session,
        serial: 0,
        steps: Vec::new(),
    };
    workload.populate();
    let earlier = executed();
    workload.make_mistake();
    let gtids = executed().minus(&earlier).to_string();
    let damaged = workload.session.snapshot();
    workload.write_later();
    let current = workload.session.snapshot();
    let mistake = Mistake {
        steps: workload.steps,
        logs_cascades: stage.source.version() >= Version::V9_6,
        has_later_writes: current != damaged,
        current,
    };
    let mut undo = Undo::generate(&mut rng, stage, database, gtids);
    undo.arguments.extend(
        session
            .unusual_time_zone
            .map(|zone| format!("--time-zone={zone}")),
    );
    Some(Trial {
        rng,
        session,
        mistake,
        undo,
        listing: Listing::default(),
        committed: 0,
        outcomes: BTreeSet::new(),
        faults: Vec::new(),
    })
}
