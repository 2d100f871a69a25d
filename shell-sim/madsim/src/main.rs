//! `kingbus-sim-madsim` runs the simulator's schedules on madsim's network and clock.
//!
//! The core simulation (`kingbus-sim`) has its own models for everything, including the network and
//! time, and a bug in those could hide bugs in the nodes. Here the same nodes are driven by async
//! tasks over a third-party network, timers and scheduler; the disks, source, replicas and oracles
//! are those of the core simulation. Each run executes twice, and madsim compares every random draw
//! and its timing.
//!
//! Build it with `ci/madsim`, because madsim needs a compiler flag.

#![allow(clippy::print_stdout)]

#[cfg(not(madsim))]
compile_error!("madsim needs a compiler flag: use ci/madsim, or RUSTFLAGS='--cfg madsim'");

mod address;
mod armed;
mod budget;
mod connections;
mod disk;
mod driver;
mod faults;
mod hardware;
mod host;
mod members;
mod monitor;
mod peers;
mod purge;
mod replica;
mod run;
mod serve;
mod soak;
mod source;
mod source_connection;
mod start;
mod upgrades;
mod upstream;
mod wire;
mod world;

use std::fs;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::schedule::Schedule;

use self::soak::{RunRequest, soak};

/// The exit code for an invalid request.
const EXIT_CANNOT_RUN: u8 = 2;

/// Runs the simulator's fault schedules on madsim's network and clock.
///
/// Exit codes: 10 a node panicked, or a second run differed from the first; 11 liveness failure;
/// 12 oracle violation.
#[derive(Debug, Parser)]
#[command(name = "kingbus-sim-madsim", version)]
struct Arguments {
    /// The schedules of these seeds, as FIRST..END.
    #[arg(long, value_parser = seeds, default_value = "0..50")]
    seeds: Range<u64>,
    /// The schedule of this seed alone.
    #[arg(long, conflicts_with_all = ["seeds", "file"])]
    seed: Option<u64>,
    /// The schedule in this file.
    #[arg(long, conflicts_with = "seeds")]
    file: Option<PathBuf>,
    /// How many nodes there are, with seeds, instead of what each seed says.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=7))]
    nodes: Option<u64>,
    /// Threads.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Injects this bug into the models.
    #[arg(long)]
    plant: Option<ModelBug>,
    /// Runs it once, without the determinism check, and prints the key events.
    #[arg(long)]
    story: bool,
}

fn seeds(text: &str) -> Result<Range<u64>, String> {
    let (first, end) = text.split_once("..").ok_or("expected FIRST..END")?;
    let number = |text: &str| text.parse::<u64>().map_err(|e| format!("{text}: {e}"));
    let range = number(first)?..number(end)?;
    if range.is_empty() {
        return Err("the range is empty".to_owned());
    }
    Ok(range)
}

impl Arguments {
    fn run_requests(&self) -> Result<Vec<RunRequest>, String> {
        let plant = self.plant;
        let injected = plant.map_or_else(String::new, |plant| format!(" --plant {}", plant.name()));
        if let Some(file) = &self.file {
            let name = file.display();
            let text = fs::read_to_string(file).map_err(|error| format!("{name}: {error}"))?;
            let schedule = Schedule::parse(&text).map_err(|error| format!("{name}: {error}"))?;
            let again = format!("ci/madsim --file {name}{injected}");
            return Ok(vec![RunRequest {
                schedule,
                plant,
                again,
            }]);
        }
        let seeds = self.seed.map_or(self.seeds.clone(), |seed| seed..seed + 1);
        let nodes = self.nodes;
        let said = nodes.map_or_else(String::new, |nodes| format!(" --nodes {nodes}"));
        let order = |seed| RunRequest {
            schedule: budget::keep_quorum(Schedule::mixed(seed, nodes)),
            plant,
            again: format!("ci/madsim --seed {seed}{said}{injected}"),
        };
        Ok(seeds.map(order).collect())
    }
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    match arguments.run_requests() {
        Ok(run_requests) => soak(&run_requests, arguments.jobs, arguments.story),
        Err(text) => {
            eprintln!("kingbus-sim-madsim: {text}");
            ExitCode::from(EXIT_CANNOT_RUN)
        }
    }
}
