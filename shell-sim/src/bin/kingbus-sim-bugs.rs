//! Runs seeds with each of the core's injected bugs enabled until an oracle catches the bug.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use kingbus_base::injected::Bug;
use kingbus_sim::runner::injected::{Detection, bug, search};
use kingbus_sim::runner::output::say;

/// Runs seeds with each injected bug until it is caught. Exits with 1 if any bug is missed.
#[derive(Debug, Parser)]
#[command(name = "kingbus-sim-bugs", version)]
struct Arguments {
    /// Tests only these bugs.
    #[arg(value_parser = bug)]
    bugs: Vec<Bug>,
    /// Maximum number of seeds per range.
    #[arg(long, default_value_t = 2_000)]
    seeds_max: u64,
    /// Number of threads.
    #[arg(long, default_value_t = 1)]
    jobs: u64,
    /// Also writes one line of JSON per bug to this file.
    #[arg(long)]
    json: Option<PathBuf>,
}

fn main() -> ExitCode {
    let asked = Arguments::parse();
    let bugs = if asked.bugs.is_empty() {
        Bug::ALL
    } else {
        &asked.bugs
    };
    let detections = search(bugs, asked.seeds_max, asked.jobs, &tell);
    if let Some(file) = asked.json {
        let lines = detections.iter().map(serde_json::to_string);
        let lines: Result<Vec<_>, _> = lines.collect();
        let text = lines.expect("a finding is always encodable").join("\n");
        if let Err(error) = fs::write(&file, text + "\n") {
            eprintln!("kingbus-sim-bugs: {}: {error}", file.display());
            return ExitCode::from(2);
        }
    }
    let missed = detections
        .iter()
        .filter(|detection| detection.seeds.is_none());
    let missed = missed.count();
    say(format_args!(
        "{} of {} injected bugs caught",
        detections.len() - missed,
        detections.len()
    ));
    ExitCode::from(u8::from(missed > 0))
}

fn tell(detection: &Detection) {
    match (&detection.oracle, detection.seeds) {
        (Some(oracle), Some(seeds)) => {
            say(format_args!("{:<32} {seeds:>5}  {oracle}", detection.name))
        }
        (Some(_), None) | (None, _) => {
            say(format_args!("{:<32}     -  not caught", detection.name))
        }
    }
}
