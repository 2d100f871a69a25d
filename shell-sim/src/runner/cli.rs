//! The command line, which `kingbus-sim` and `kingbus-sim-madsim` share.

use std::fs;
use std::io::{BufWriter, stdout};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Parser, Subcommand};

use super::run::BACKEND;
use crate::engine::trace::Print;
use crate::models::bugs::ModelBug;
use crate::runner::output::{put, say};
use crate::runner::progress::Progress;
use crate::runner::recorded::replay_file;
use crate::runner::run::{Failure, FailureKind, Outcome, run};
use crate::runner::shrink::shrink;
use crate::runner::soak::{Summary, soak};
use crate::schedule::Schedule;

/// The exit code for a request that cannot be carried out.
const EXIT_USAGE: u8 = 2;

/// Simulates a cluster of kingbus nodes, its source and its replicas, with faults.
///
/// Exit codes: 10 a node panicked, 11 liveness failure, 12 oracle violation, 13 a scenario's
/// expectation was not met.
#[derive(Debug, Parser)]
#[command(name = "kingbus-sim", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Injects this bug into the core. `ci/injected-bugs` lists the names.
    #[cfg(feature = "injected-bugs")]
    #[arg(long, global = true, value_parser = crate::runner::injected::bug)]
    bug: Option<kingbus_base::injected::Bug>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs a schedule and prints the event log and, as the last line, its hash.
    Run {
        #[command(flatten)]
        which: ScheduleArgs,
        /// Prints only the hash.
        #[arg(long)]
        quiet: bool,
    },
    /// Runs a schedule and prints the key events, with counts of the rest.
    Explain {
        #[command(flatten)]
        which: ScheduleArgs,
        /// Prints every event.
        #[arg(long)]
        full: bool,
    },
    /// Runs a schedule file, like `run --file`, or replays a recording of a production node.
    Replay {
        /// The schedule file.
        #[arg(required_unless_present = "recorded", conflicts_with = "recorded")]
        file: Option<PathBuf>,
        /// A recording made by `kingbus serve --record`. Prints the node's final state. Exits
        /// with 10 if the node panics, or 12 if it deviates from the recording.
        #[arg(long)]
        recorded: Option<PathBuf>,
        /// Injects this bug into the models.
        #[arg(long)]
        plant: Option<ModelBug>,
        /// Prints only the hash.
        #[arg(long)]
        quiet: bool,
    },
    /// Prints the schedule of a seed.
    Schedule {
        #[command(flatten)]
        which: ScheduleArgs,
    },
    /// Minimizes a failing schedule and prints the result.
    Shrink {
        #[command(flatten)]
        which: ScheduleArgs,
        /// Writes the result to this file instead.
        #[arg(long)]
        out: Option<PathBuf>,
    },
    /// Runs many seeds.
    Soak {
        /// The seeds, as FIRST..END.
        #[arg(long, value_parser = seeds)]
        seeds: Range<u64>,
        /// Number of nodes, all initially voters; otherwise each seed chooses.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
        nodes: Option<u64>,
        /// Number of threads.
        #[arg(long, default_value_t = 1)]
        jobs: u64,
        /// Injects this bug into the models.
        #[arg(long)]
        plant: Option<ModelBug>,
        /// Fails if fewer than 0.1% of the seeds reach one of the expected probes.
        #[arg(long)]
        all_probes: bool,
        /// Writes the summary to this file too.
        #[arg(long)]
        json: Option<PathBuf>,
    },
}

/// A schedule.
#[derive(Debug, Args)]
struct ScheduleArgs {
    /// The schedule of this seed.
    #[arg(long, required_unless_present = "file", conflicts_with = "file")]
    seed: Option<u64>,
    /// The schedule in this file.
    #[arg(long)]
    file: Option<PathBuf>,
    /// With a seed: the number of nodes, all initially voters; otherwise the seed chooses.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: Option<u64>,
    /// Injects this bug into the models.
    #[arg(long)]
    plant: Option<ModelBug>,
}

impl ScheduleArgs {
    fn schedule(&self) -> Result<Schedule, String> {
        match (&self.file, self.seed) {
            (Some(file), _) => read(file).map_err(|text| format!("{}: {text}", file.display())),
            (None, seed) => Ok(Schedule::generate(seed.unwrap_or_default(), self.nodes)),
        }
    }

    /// Returns the command that reproduces the run.
    fn again(&self) -> String {
        match (&self.file, self.seed) {
            (Some(file), _) => command(&format!("run --file {}", file.display()), self.plant),
            (None, seed) => {
                repro_command_for_seed(seed.unwrap_or_default(), self.nodes, self.plant)
            }
        }
    }
}

fn repro_command_for_seed(seed: u64, nodes: Option<u64>, plant: Option<ModelBug>) -> String {
    let nodes = nodes.map_or_else(String::new, |nodes| format!(" --nodes {nodes}"));
    command(&format!("run --seed {seed}{nodes}"), plant)
}

fn command(which: &str, plant: Option<ModelBug>) -> String {
    let plant = plant.map_or_else(String::new, |plant| format!(" --plant {}", plant.name()));
    #[cfg(feature = "injected-bugs")]
    let plant = match crate::runner::injected::injected_globally() {
        Some(bug) => format!("{plant} --bug {}", bug.name()),
        None => plant,
    };
    let program = BACKEND
        .get()
        .map_or("kingbus-sim", |backend| backend.command);
    format!("{program} {which}{plant}")
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (first, end) = text.split_once("..").ok_or("expected FIRST..END")?;
    let number = |text: &str| text.parse::<u64>().map_err(|e| format!("{text}: {e}"));
    let range = number(first)?..number(end)?;
    if range.is_empty() {
        Err("the range is empty".to_owned())
    } else {
        Ok(range)
    }
}

fn read(file: &Path) -> Result<Schedule, String> {
    let text = fs::read_to_string(file).map_err(|error| error.to_string())?;
    Schedule::parse(&text).map_err(|error| error.to_string())
}

pub fn main() -> ExitCode {
    let arguments = Arguments::parse();
    #[cfg(feature = "injected-bugs")]
    crate::runner::injected::inject_globally(arguments.bug);
    let done = match arguments.command {
        Command::Run { which, quiet } => play(
            &which,
            if quiet {
                Verbosity::Quiet
            } else {
                Verbosity::Full
            },
        ),
        Command::Explain { which, full } => play(
            &which,
            if full {
                Verbosity::Full
            } else {
                Verbosity::Story
            },
        ),
        Command::Replay {
            recorded: Some(file),
            ..
        } => replay_file(&file).map(|report| {
            say(&report);
            report.exit_code()
        }),
        Command::Replay {
            file, plant, quiet, ..
        } => {
            let which = ScheduleArgs {
                seed: None,
                file,
                nodes: None,
                plant,
            };
            play(
                &which,
                if quiet {
                    Verbosity::Quiet
                } else {
                    Verbosity::Full
                },
            )
        }
        Command::Schedule { which } => which.schedule().map(|schedule| {
            put(schedule);
            0
        }),
        Command::Shrink { which, out } => shrink_command(&which, out),
        Command::Soak {
            seeds,
            nodes,
            jobs,
            plant,
            all_probes,
            json,
        } => {
            let progress = Progress::new(seeds.end - seeds.start);
            let told = |seed: u64, failure: Option<&Failure>| {
                if let Some(failure) = failure {
                    progress.clear();
                    failed(seed, failure, &repro_command_for_seed(seed, nodes, plant));
                }
                progress.done(failure.is_some());
            };
            let summary = soak(seeds, nodes, jobs, plant, told);
            progress.clear();
            summarise(&summary, all_probes, json)
        }
    };
    done.map_or_else(
        |text| {
            eprintln!("kingbus-sim: {text}");
            ExitCode::from(EXIT_USAGE)
        },
        ExitCode::from,
    )
}

/// How much of a run is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verbosity {
    Full,
    Story,
    Quiet,
}

fn play(which: &ScheduleArgs, how: Verbosity) -> Result<u8, String> {
    let schedule = which.schedule()?;
    let out = Box::new(BufWriter::new(stdout()));
    let print = match how {
        Verbosity::Full => Print::Full(out),
        Verbosity::Story => {
            put(&schedule);
            Print::Story(out)
        }
        Verbosity::Quiet => Print::Nothing,
    };
    let Outcome { hash, failure, .. } = run(&schedule, which.plant, print);
    let code = match failure {
        None => 0,
        Some(failure) => {
            failed(schedule.seed, &failure, &which.again());
            if how != Verbosity::Story {
                story(&failure);
            }
            failure.kind.exit_code()
        }
    };
    say(format_args!("{hash:016x}"));
    Ok(code)
}

/// Returns the version and, if known, the commit. `ci/lib/prepare` sets it, with a plus sign if the
/// working tree was modified. It is read at run time, so that a commit does not change the binary.
fn built_from() -> String {
    let commit = std::env::var("KINGBUS_COMMIT").unwrap_or_else(|_| "unknown".to_owned());
    format!("version {}, commit {commit}", env!("CARGO_PKG_VERSION"))
}

/// Prints a failure and the command to reproduce it.
fn failed(seed: u64, failure: &Failure, again: &str) {
    let version = built_from();
    say(format_args!(
        "seed {seed} FAILED, {:?}: {}",
        failure.kind, failure.text
    ));
    say(format_args!("  {version}, repeat with: {again}"));
}

fn story(failure: &Failure) {
    say("the last events:");
    failure.story.iter().for_each(say);
}

fn shrink_command(which: &ScheduleArgs, out: Option<PathBuf>) -> Result<u8, String> {
    let Some(shrunk) = shrink(&which.schedule()?, which.plant) else {
        return Err("the schedule does not fail".to_owned());
    };
    let failure = &shrunk.failure;
    let text = format!(
        "# {}\n# shrunk in {} runs of {} from: {}\n{}",
        failure.text.replace('\n', "\n# "),
        shrunk.runs,
        built_from(),
        which.again(),
        shrunk.schedule
    );
    match out {
        None => put(text),
        Some(file) => fs::write(&file, text).map_err(|e| format!("{}: {e}", file.display()))?,
    }
    Ok(failure.kind.exit_code())
}

fn summarise(summary: &Summary, all_probes: bool, json: Option<PathBuf>) -> Result<u8, String> {
    for (name, count) in summary.probes.list() {
        say(format_args!("{count:>12}  {name}"));
    }
    say(format_args!(
        "{} seeds, {} failed, {} steps in {:.1} s: {:.0} seeds/s, {:.0} steps/s",
        summary.seeds,
        summary.failed,
        summary.steps,
        summary.seconds,
        summary.seeds as f64 / summary.seconds,
        summary.steps as f64 / summary.seconds
    ));
    if let Some((seed, failure)) = summary.failures.first() {
        say(format_args!("seed {seed}:"));
        story(failure);
    }
    if let Some(file) = json {
        let text = serde_json::to_string(&summary.report()).expect("a summary is always encodable");
        fs::write(&file, text + "\n").map_err(|e| format!("{}: {e}", file.display()))?;
    }
    let rare = Some(summary.probes.too_rare(summary.seeds)).filter(|_| all_probes);
    let excused = summary.probes.too_often_excused(summary.seeds);
    let mut code = summary.exit_code();
    for (what, names) in [
        ("too rare", rare.unwrap_or_default()),
        ("excused too often", excused),
    ] {
        if summary.failed == 0 && !names.is_empty() {
            say(format_args!("{what}: {}", names.join(", ")));
            code = FailureKind::Expectation.exit_code();
        }
    }
    Ok(code)
}
