//! Executes many runs, each twice, and summarizes the results.

use std::collections::BTreeMap;
use std::panic::catch_unwind;
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use kingbus_sim::models::bugs::ModelBug;
use kingbus_sim::runner::run::{Failure, FailureKind};
use kingbus_sim::schedule::Schedule;
use madsim::Config;
use madsim::runtime::Runtime;

use crate::run::{Outcome, RunSpec, last_events, play, register_run};

/// A requested run.
pub struct RunRequest {
    pub schedule: Schedule,
    /// A bug to inject into the models.
    pub plant: Option<ModelBug>,
    /// The command that reproduces it.
    pub again: String,
}

/// The totals over many runs.
#[derive(Default)]
struct Total {
    runs: u64,
    messages: u64,
    simulated: Duration,
    skipped: BTreeMap<String, u64>,
    faults: u64,
    failed: Option<FailureKind>,
    failures: u64,
}

/// Executes all runs.
pub fn soak(run_requests: &[RunRequest], jobs: u64, story: bool) -> ExitCode {
    let begun = Instant::now();
    let next = AtomicUsize::new(0);
    let total = Mutex::new(Total::default());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some(order) = run_requests.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let outcome = one(order, story);
                    let mut total = total.lock().expect("nobody panics with it");
                    total.add(order, outcome);
                }
            });
        }
    });
    let total = total.into_inner().expect("nobody panics with it");
    total.summarise(begun.elapsed());
    let failed = total.failed.map(FailureKind::exit_code);
    failed.map_or(ExitCode::SUCCESS, ExitCode::from)
}

/// Executes a run twice under madsim's determinism check, or once while printing its events.
fn one(order: &RunRequest, story: bool) -> Outcome {
    let seed = order.schedule.seed;
    let part = RunSpec {
        schedule: order.schedule.clone(),
        plant: order.plant,
        story,
    };
    register_run(seed, part);
    let played = catch_unwind(|| match story {
        true => Runtime::with_seed_and_config(seed, Config::default()).block_on(play()),
        false => Runtime::check_determinism(seed, Config::default(), play),
    });
    played.unwrap_or_else(|panic| Outcome {
        hash: 0,
        messages: 0,
        simulated: Duration::ZERO,
        skipped: BTreeMap::new(),
        failure: Some(Failure {
            kind: FailureKind::Crash,
            text: panic_message(&*panic),
            story: last_events(seed),
        }),
    })
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("a panic without a text").to_owned()
}

impl Total {
    fn add(&mut self, order: &RunRequest, outcome: Outcome) {
        let seed = order.schedule.seed;
        self.runs += 1;
        self.messages += outcome.messages;
        self.simulated += outcome.simulated;
        self.faults += order.schedule.faults.len() as u64;
        for (what, count) in &outcome.skipped {
            *self.skipped.entry(what.clone()).or_default() += count;
        }
        let Some(failure) = &outcome.failure else {
            println!(
                "seed {seed}: {} faults, {} messages in {:.1} s, {:016x}",
                order.schedule.faults.len(),
                outcome.messages,
                outcome.simulated.as_secs_f64(),
                outcome.hash
            );
            return;
        };
        self.failures += 1;
        self.failed = self.failed.max(Some(failure.kind));
        println!("seed {seed} FAILED, {:?}: {}", failure.kind, failure.text);
        println!("  repeat with: {}", order.again);
        println!("the schedule:\n{}", order.schedule);
        println!("the last events:");
        failure.story.iter().for_each(|line| println!("{line}"));
    }

    fn summarise(&self, took: Duration) {
        for (what, count) in &self.skipped {
            println!("{count:>12}  {what}: no counterpart here, passed over");
        }
        println!(
            "{} seeds, each twice, {} failed, {} faults, {} messages in {:.0} simulated s; {:.1} s",
            self.runs,
            self.failures,
            self.faults,
            self.messages,
            self.simulated.as_secs_f64(),
            took.as_secs_f64()
        );
    }
}
