//! Counts instructions and allocations of the core's components and of the ingest and serving
//! paths, and compares them with `baseline.tsv`. Run it with `ci/counts`.
//!
//! All cases run in one process under callgrind, which counts only inside [`counted_region`] and
//! dumps its counts at each [`case_counted`]. They run in a spawned thread, whose stack is
//! page-aligned regardless of the directory name and the environment.
// This tool reads files and starts processes; the state machines under test do not.
#![allow(clippy::disallowed_methods, clippy::print_stdout)]

mod allocations;
mod baseline;
#[path = "../../server/tests/client.rs"]
#[allow(dead_code)]
mod client;
mod cluster;
mod growth;
mod gtids;
mod input;
mod log;
#[path = "../../server/tests/node.rs"]
mod node;
mod paths;
mod peers;
#[path = "../../source/tests/server.rs"]
#[allow(dead_code, unused_imports)]
mod server;
mod start;
mod stream;
mod valgrind;

use std::process::ExitCode;

/// The argument that marks the measured child process.
const CASES: &str = "--cases";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let has = |name: &str| arguments.iter().any(|argument| argument == name);
    if has(CASES) {
        let cases = std::thread::spawn(run_cases);
        return match cases.join() {
            Ok(()) => ExitCode::SUCCESS,
            Err(_) => ExitCode::FAILURE,
        };
    }
    let counts = match valgrind::counts() {
        Ok(counts) => counts,
        Err(text) => {
            eprintln!("counts: {text}");
            return ExitCode::FAILURE;
        }
    };
    if has("--update") {
        baseline::write(&counts);
        return ExitCode::SUCCESS;
    }
    match baseline::compare(&counts) {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}

fn run_cases() {
    stream::cases();
    gtids::cases();
    log::cases();
    peers::cases();
    start::cases();
    paths::cases();
    growth::cases();
}

/// Measures `work`, which performs an operation `times` times.
fn count<T>(name: &str, times: u64, mut work: impl FnMut() -> T) -> T {
    let mut done = None;
    let before = allocations::so_far();
    counted_region(&mut || done = Some(work()));
    let allocations = allocations::so_far() - before;
    case_counted();
    println!("{name}\t{times}\t{allocations}");
    done.expect("the work was done")
}

/// The only function whose instructions are counted, including its callees.
#[inline(never)]
fn counted_region(work: &mut dyn FnMut()) {
    work();
}

/// The point at which callgrind dumps the counts of a case.
#[inline(never)]
fn case_counted() {
    std::hint::black_box(());
}
