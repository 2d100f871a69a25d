//! Runs mutation testing on a copy of the core and reports which tests detect each mutation. See
//! `ci/mutants`.
//!
//! All mutations are compiled into one build. Each is guarded by a switch, and the variable
//! `KINGBUS_MUTANT` enables one.

mod case;
mod mutations;
mod report;
mod trial;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};

use crate::mutations::Mutation;

/// The runtime that the mutated files call.
const SWITCH: &str = include_str!("switch.rs");

/// The attribute at the top of every core crate, after which lines are inserted.
const ROOT: &str = "#![forbid(unsafe_code)]";
const ALLOW: &str = " #![allow(warnings, unused)]";
/// Makes the switch available as `kingbus_base::mutants`, also inside that crate.
const HOST: &str = " extern crate self as kingbus_base; pub mod mutants;";

#[derive(Debug, Parser)]
#[command(name = "kingbus-mutants", version)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Writes the changes into a copy of the core's sources.
    Write {
        /// The sources as they are.
        #[arg(long)]
        from: PathBuf,
        /// The copy.
        #[arg(long)]
        to: PathBuf,
        /// Errors of a compiler, as `--message-format short` prints them: what is at these lines is left out.
        #[arg(long)]
        without: Option<PathBuf>,
        /// Gets a line for each change.
        #[arg(long)]
        list: PathBuf,
    },
    /// Tries some of them, and says who notices.
    Try(trial::Trial),
}

fn main() -> ExitCode {
    let done = match Arguments::parse().command {
        Command::Write {
            from,
            to,
            without,
            list,
        } => write(&from, &to, without.as_deref(), &list),
        Command::Try(trial) => trial.run(),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(text) => {
            eprintln!("kingbus-mutants: {text}");
            ExitCode::FAILURE
        }
    }
}

/// Collects the Rust files under a directory, as relative paths.
fn files(directory: &Path, below: &Path, all: &mut Vec<PathBuf>) -> std::io::Result<()> {
    for entry in fs::read_dir(directory.join(below))? {
        let entry = entry?;
        let path = below.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => files(directory, &path, all)?,
            false if path.extension().is_some_and(|end| end == "rs") => all.push(path),
            false => {}
        }
    }
    Ok(())
}

/// Returns a formatter for I/O errors on this file.
fn failed(path: &Path) -> impl Fn(std::io::Error) -> String {
    move |error| format!("{}: {error}", path.display())
}

fn write(from: &Path, to: &Path, without: Option<&Path>, list: &Path) -> Result<(), String> {
    let errors = match without {
        Some(file) => fs::read_to_string(file).map_err(failed(file))?,
        None => String::new(),
    };
    let mut all = Vec::new();
    files(from, Path::new(""), &mut all).map_err(failed(from))?;
    all.retain(|path| {
        path.iter()
            .nth(1)
            .is_some_and(|directory| directory == "src")
    });
    all.sort();
    let (mut known, mut lines) = (Vec::<Mutation>::new(), String::new());
    for path in all {
        let text = fs::read_to_string(from.join(&path)).map_err(failed(&path))?;
        let name = path.display().to_string();
        let wrong = lines_with_errors(&errors, &name);
        // Do not mutate injected bugs or tests.
        let is_left = name.ends_with("/injected.rs")
            || name.ends_with("tests.rs")
            || name.starts_with("fixtures/");
        let changed = match is_left {
            true => text,
            false => mutations::change(&name, &text, &wrong, &mut known)?,
        };
        let changed = match name.split_once('/') {
            Some(("base", "src/lib.rs")) => {
                changed.replacen(ROOT, &format!("{ROOT}{ALLOW}{HOST}"), 1)
            }
            Some((_, "src/lib.rs")) => changed.replacen(ROOT, &format!("{ROOT}{ALLOW}"), 1),
            _ => changed,
        };
        update(&to.join(&path), &changed)?;
    }
    update(&to.join("base/src/mutants.rs"), SWITCH)?;
    for change in known.iter().filter(|change| change.is_written) {
        let Mutation {
            id,
            file,
            line,
            what,
            code,
            ..
        } = change;
        lines.push_str(&format!("{id}\t{line}\t{file}\t{what}\t{code}\n"));
    }
    fs::write(list, lines).map_err(failed(list))
}

/// Writes a file only if its content has changed, to avoid recompiling it.
fn update(path: &Path, text: &str) -> Result<(), String> {
    match fs::read_to_string(path) {
        Ok(has) if has == text => Ok(()),
        Ok(_) | Err(_) => fs::write(path, text).map_err(failed(path)),
    }
}

/// Returns the lines to exclude because of compiler errors, such as 12 for
/// `core/binlog/src/gtid/set.rs:12:7: error...`. A recurring error has its cause nearby, so each
/// repetition excludes one more line on either side.
fn lines_with_errors(errors: &str, name: &str) -> Vec<usize> {
    let place = format!("core/{name}:");
    let lines = errors.lines().filter(|line| line.contains(": error"));
    let lines = lines.filter_map(|line| line.strip_prefix(&place)?.split(':').next()?.parse().ok());
    let mut times = BTreeMap::<usize, usize>::new();
    lines.for_each(|line| *times.entry(line).or_default() += 1);
    let near = times
        .into_iter()
        .flat_map(|(line, times)| (line + 1).saturating_sub(times)..line + times);
    near.collect()
}
