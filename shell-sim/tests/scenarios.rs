//! Tests that the schedules under `scenarios/` meet their expectations.

use std::fs;
use std::path::{Path, PathBuf};

use kingbus_sim::engine::trace::Print;
use kingbus_sim::runner::run::run;
use kingbus_sim::schedule::Schedule;

fn scenarios_in(directory: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).expect("a directory of scenarios") {
        let path = entry.expect("an entry of it").path();
        if path.is_dir() {
            files.extend(scenarios_in(&path));
        } else if path.extension().is_some_and(|end| end == "txt") {
            files.push(path);
        }
    }
    files
}

#[test]
fn every_scenario_holds() {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let mut files = scenarios_in(&directory);
    files.sort();
    assert!(files.len() >= 25, "scenarios are missing: {files:?}");
    let mut failed = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("a scenario");
        let mut schedule =
            Schedule::parse(&text).unwrap_or_else(|e| panic!("{}: {e}", file.display()));
        let expects = !schedule.expect.is_empty() || !schedule.never.is_empty();
        let says = !schedule.title.is_empty() && expects;
        assert!(says, "{} has no title or expects nothing", file.display());
        let triggers = schedule.faults.iter().filter_map(|fault| fault.when);
        schedule.expect.extend(triggers.map(str::to_owned));
        if let Some(failure) = run(&schedule, None, Print::Nothing).failure {
            failed.push(format!(
                "{}: {:?}: {}",
                file.display(),
                failure.kind,
                failure.text
            ));
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
}
