//! Runs seeds of the shell simulation: the production shell on a simulated operating system.

#![allow(clippy::print_stdout)]

use std::process::ExitCode;
use std::time::Instant;

use clap::{Parser, Subcommand};
use kingbus_sim_shell::plan::Plan;
use kingbus_sim_shell::{Outcome, run};

/// Runs the shell on a simulated operating system. Exits with 1 if a property is violated.
#[derive(Debug, Parser)]
#[command(name = "kingbus-sim-shell", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
    /// Enables the archive, on an object store with injected faults
    #[arg(long, global = true)]
    archive: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Runs one seed and prints its trace and, as the last line, its hash
    Run {
        /// The seed
        #[arg(long)]
        seed: u64,
        /// Runs without faults
        #[arg(long)]
        calm: bool,
        /// Writes the server logs to standard error
        #[arg(long)]
        log: bool,
    },
    /// Runs many seeds and prints one line for each
    Soak {
        /// The seeds, as FIRST..END (END is excluded)
        #[arg(long, value_parser = range)]
        seeds: (u64, u64),
    },
}

fn range(text: &str) -> Result<(u64, u64), String> {
    let parsed = text
        .split_once("..")
        .and_then(|(first, last)| Some((first.parse().ok()?, last.parse().ok()?)));
    parsed.ok_or_else(|| "not of the form 0..20".to_owned())
}

fn play(plan: Plan) -> Outcome {
    let directory = tempfile::tempdir().expect("a directory for the indexes");
    run(plan, directory.path())
}

fn main() -> ExitCode {
    let Arguments { command, archive } = Arguments::parse();
    let plan = |seed| {
        if archive {
            Plan::new(seed).with_archive()
        } else {
            Plan::new(seed)
        }
    };
    match command {
        Command::Run { seed, calm, log } => {
            kingbus_sim_shell::closed_streams::install_subscriber(log);
            let plan = plan(seed);
            let outcome = play(if calm { plan.calm() } else { plan });
            for line in &outcome.lines {
                println!("{line}");
            }
            println!("{:016x}", outcome.hash);
            ExitCode::from(u8::from(outcome.violation.is_some()))
        }
        Command::Soak {
            seeds: (first, last),
        } => {
            let mut failed = false;
            for seed in first..last {
                let began = Instant::now();
                let outcome = play(plan(seed));
                let ms = began.elapsed().as_millis();
                match &outcome.violation {
                    None => println!("seed {seed}: {:016x}, {ms} ms", outcome.hash),
                    Some(violation) => println!("seed {seed}: {violation}"),
                }
                failed |= outcome.violation.is_some();
            }
            ExitCode::from(u8::from(failed))
        }
    }
}
