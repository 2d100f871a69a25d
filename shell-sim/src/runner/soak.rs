//! Runs many seeds in parallel and summarizes the results.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::engine::probe::Probes;
use crate::engine::trace::Print;
use crate::models::bugs::ModelBug;
use crate::runner::run::{Failure, FailureKind, Outcome, run};
use crate::schedule::Schedule;

/// The maximum number of failures kept in full.
const FAILURES_MAX: usize = 50;

/// A seed takes milliseconds, rarely seconds. One that uses more CPU time than this is considered
/// hung.
const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// The combined results of many runs.
#[derive(Debug, Default)]
pub struct Summary {
    /// The number of runs.
    pub seeds: u64,
    /// The total number of simulated events.
    pub steps: u64,
    /// Elapsed wall-clock time.
    pub seconds: f64,
    /// CPU time of all threads.
    pub cpu_seconds: f64,
    /// The number of failed runs.
    pub failed: u64,
    /// The first failures found, sorted by seed.
    pub failures: Vec<(u64, Failure)>,
    /// How many runs reached each probe.
    pub probes: Probes,
}

/// The machine-readable summary.
#[derive(Debug, Serialize)]
pub struct Report {
    seeds: u64,
    steps: u64,
    seconds: f64,
    cpu_seconds: f64,
    failed: u64,
    failures: Vec<ReportedFailure>,
    probes: BTreeMap<String, u64>,
}

#[derive(Debug, Serialize)]
struct ReportedFailure {
    seed: u64,
    kind: String,
    text: String,
}

impl Summary {
    /// Returns the exit code of the most severe failure.
    pub fn exit_code(&self) -> u8 {
        let worst = self.failures.iter().map(|(_, failure)| failure.kind).max();
        worst.map_or(0, FailureKind::exit_code)
    }

    /// Returns the machine-readable summary.
    pub fn report(&self) -> Report {
        let failures = self.failures.iter().map(|(seed, failure)| ReportedFailure {
            seed: *seed,
            kind: format!("{:?}", failure.kind).to_lowercase(),
            text: failure.text.clone(),
        });
        Report {
            seeds: self.seeds,
            steps: self.steps,
            seconds: self.seconds,
            cpu_seconds: self.cpu_seconds,
            failed: self.failed,
            failures: failures.collect(),
            probes: self
                .probes
                .list()
                .map(|(name, count)| (name.to_owned(), count))
                .collect(),
        }
    }
}

/// Runs seeds on `jobs` threads. Calls `told` for each finished seed, with its failure if it had
/// one.
pub fn soak(
    seeds: Range<u64>,
    nodes: Option<u64>,
    jobs: u64,
    plant: Option<ModelBug>,
    told: impl FnMut(u64, Option<&Failure>),
) -> Summary {
    let play = move |seed| run_and_check_determinism(seed, nodes, plant);
    // Use CPU time. By the wall clock a seed would also time out on a suspended or busy machine.
    let clock = || Duration::from_secs_f64(cpu_seconds() / jobs.max(1) as f64);
    soak_with(play, seeds, jobs, (clock, HANG_TIMEOUT), told)
}

/// A message from a worker thread.
enum WorkerMessage {
    Begins(u64),
    Done(u64, Box<Outcome>),
}

/// Runs the seeds, abandoning and replacing any thread that hangs.
fn soak_with(
    play: impl Fn(u64) -> Outcome + Copy + Send + 'static,
    seeds: Range<u64>,
    jobs: u64,
    (clock, endless): (impl Fn() -> Duration, Duration),
    mut told: impl FnMut(u64, Option<&Failure>),
) -> Summary {
    let (start, cpu) = (Instant::now(), cpu_seconds());
    let next = Arc::new(AtomicU64::new(seeds.start));
    let (sender, said) = channel();
    let work = |sender: Sender<WorkerMessage>| {
        let (next, end) = (next.clone(), seeds.end);
        thread::spawn(move || {
            loop {
                let seed = next.fetch_add(1, Ordering::Relaxed);
                // The receiver is dropped once all results are reported.
                if seed >= end || sender.send(WorkerMessage::Begins(seed)).is_err() {
                    return;
                }
                let _ = sender.send(WorkerMessage::Done(seed, Box::new(play(seed))));
            }
        });
    };
    (0..jobs.max(1)).for_each(|_| work(sender.clone()));
    let (mut summary, mut running) = (Summary::default(), BTreeMap::new());
    while summary.seeds < seeds.end - seeds.start {
        match said.recv_timeout(endless / 4) {
            Ok(WorkerMessage::Begins(seed)) => {
                running.insert(seed, clock());
            }
            Ok(WorkerMessage::Done(seed, outcome)) if running.remove(&seed).is_some() => {
                told(seed, outcome.failure.as_ref());
                summary.add(seed, *outcome);
            }
            // A seed that was declared hung finished after all.
            Ok(WorkerMessage::Done(..)) | Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => unreachable!("this thread can send, too"),
        }
        let now = clock();
        let late = running.iter().filter(|(_, begun)| now > **begun + endless);
        let late: Vec<u64> = late.map(|(seed, _)| *seed).collect();
        for seed in late {
            running.remove(&seed);
            let outcome = timed_out(endless);
            told(seed, outcome.failure.as_ref());
            summary.add(seed, outcome);
            work(sender.clone());
        }
    }
    summary.seconds = start.elapsed().as_secs_f64();
    summary.cpu_seconds = cpu_seconds() - cpu;
    summary.failures.sort_by_key(|(seed, _)| *seed);
    summary
}

fn timed_out(after: Duration) -> Outcome {
    let failure = Failure {
        kind: FailureKind::Liveness,
        text: format!("infinite loop: still running after {} s", after.as_secs()),
        story: Vec::new(),
    };
    Outcome {
        hash: 0,
        steps: 0,
        probes: Probes::default(),
        failure: Some(failure),
    }
}

/// Returns the CPU time that this process has used.
fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ProcessCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}

/// Runs a seed. Every 20th seed is run twice to check determinism.
fn run_and_check_determinism(seed: u64, nodes: Option<u64>, plant: Option<ModelBug>) -> Outcome {
    let schedule = Schedule::generate(seed, nodes);
    let mut outcome = run(&schedule, plant, Print::Nothing);
    if seed.is_multiple_of(20) {
        let again = run(&schedule, plant, Print::Nothing);
        if again.hash != outcome.hash && outcome.failure.is_none() {
            outcome.failure = Some(Failure {
                kind: FailureKind::Correctness,
                text: format!(
                    "reproducible: {:016x}, then {:016x}",
                    outcome.hash, again.hash
                ),
                story: Vec::new(),
            });
        }
    }
    outcome
}

impl Summary {
    fn add(&mut self, seed: u64, outcome: Outcome) {
        self.seeds += 1;
        self.steps += outcome.steps;
        self.probes.add_run(&outcome.probes);
        if let Some(failure) = outcome.failure {
            self.failed += 1;
            if self.failures.len() < FAILURES_MAX {
                self.failures.push((seed, failure));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_hung_seed_is_reported_and_the_others_continue() {
        let play = |seed| {
            if seed == 3 {
                loop {
                    thread::park();
                }
            }
            Outcome {
                failure: None,
                ..timed_out(Duration::ZERO)
            }
        };
        let mut failed = Vec::new();
        let (now, finished) = (Cell::new(Duration::ZERO), Cell::new(0));
        let told = |seed, failure: Option<&Failure>| {
            finished.set(finished.get() + 1);
            failed.extend(failure.map(|_| seed));
        };
        let limit = Duration::from_millis(200);
        // Time passes only while seed 3 is the one that runs.
        let clock = || {
            if finished.get() == 3 {
                now.set(now.get() + limit);
            }
            now.get()
        };
        let watch = (clock, limit);
        let summary = soak_with(play, 0..20, 1, watch, told);
        assert_eq!((summary.seeds, summary.failed), (20, 1));
        assert_eq!(failed, [3]);
        assert_eq!(summary.exit_code(), FailureKind::Liveness.exit_code());
    }
}
