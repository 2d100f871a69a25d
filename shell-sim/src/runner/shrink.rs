//! Minimizes a failing schedule by removing faults, then nodes, then load, as long as it still
//! fails in the same way.
//!
//! Randomness is keyed, so removing one part does not affect the others. What remains is what the
//! failure needs.

use crate::engine::trace::Print;
use crate::models::bugs::ModelBug;
use crate::runner::run::{Failure, FailureKind, run};
use crate::schedule::{Fault, Schedule, Settings, What};

/// The maximum number of runs for one minimization.
const RUNS_MAX: u64 = 3_000;

/// The settings that control load. Lower values mean less activity.
const LOAD: [&str; 9] = [
    "replicas",
    "clients",
    "history",
    "begin_after",
    "replica_holes",
    "transaction_bytes_max",
    "huge_ppm",
    "rotate_ppm",
    "faults_ms",
];

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The smallest schedule found.
    pub schedule: Schedule,
    /// How it fails.
    pub failure: Failure,
    /// The number of runs used.
    pub runs: u64,
}

/// Shrinks a schedule until nothing more can be removed. Returns `None` if it does not fail.
pub fn shrink(schedule: &Schedule, plant: Option<ModelBug>) -> Option<Shrunk> {
    let failure = run(schedule, plant, Print::Nothing).failure?;
    let mut shrinking = Shrinking {
        plant,
        best: Shrunk {
            schedule: schedule.clone(),
            failure,
            runs: 1,
        },
    };
    if shrinking.best.failure.kind != FailureKind::Expectation {
        shrinking.best.schedule.expect.clear();
    }
    loop {
        let before = shrinking.best.schedule.clone();
        shrinking.faults();
        shrinking.nodes();
        shrinking.settings();
        shrinking.load();
        shrinking.durations();
        if shrinking.best.schedule == before {
            break;
        }
    }
    let mut shrunk = shrinking.best;
    if shrunk.schedule.title.is_empty() {
        shrunk.schedule.title = title(&shrunk.failure);
    }
    Some(shrunk)
}

/// Formats a failure as a one-line title, without characters that are special in a schedule file.
fn title(failure: &Failure) -> String {
    let line = failure.text.lines().next().unwrap_or_default();
    let text = format!("{:?}, {line}", failure.kind);
    text.replace('#', "no.")
}

struct Shrinking {
    plant: Option<ModelBug>,
    best: Shrunk,
}

impl Shrinking {
    /// Keeps a smaller schedule, if it fails in the same way.
    fn attempt(&mut self, schedule: Schedule) -> bool {
        if self.best.runs >= RUNS_MAX
            || schedule == self.best.schedule
            || schedule.settings.contradiction().is_some()
            || schedule
                .faults
                .iter()
                .any(|fault| fault.what.missing_setting(&schedule.settings).is_some())
        {
            return false;
        }
        self.best.runs += 1;
        match run(&schedule, self.plant, Print::Nothing).failure {
            Some(failure) if failure.is_like(&self.best.failure) => {
                (self.best.schedule, self.best.failure) = (schedule, failure);
                true
            }
            Some(_) | None => false,
        }
    }

    /// Tries to remove faults in groups, halving the group size down to one.
    fn faults(&mut self) {
        let mut count = self.best.schedule.faults.len();
        while count > 0 {
            let mut at = 0;
            while at < self.best.schedule.faults.len() {
                let mut less = self.best.schedule.clone();
                let end = (at + count).min(less.faults.len());
                less.faults.drain(at..end);
                if !self.attempt(less) {
                    at += count;
                }
            }
            count /= 2;
        }
    }

    fn nodes(&mut self) {
        for nodes in 1..self.best.schedule.nodes {
            let less = Schedule {
                nodes,
                ..self.best.schedule.clone()
            };
            if self.attempt(less) {
                break;
            }
        }
    }

    /// Resets settings to their defaults, first all at once and then one by one.
    fn settings(&mut self) {
        // A shorter deadline would cause failures of its own.
        let usual = Settings {
            heal_ms_max: self.best.schedule.settings.heal_ms_max,
            ..Settings::default()
        };
        let less = Schedule {
            settings: usual.clone(),
            ..self.best.schedule.clone()
        };
        if self.attempt(less) {
            return;
        }
        for (name, value) in usual.list() {
            let is_load = LOAD.contains(&name) && self.setting(name) < value;
            if !is_load {
                self.attempt_setting(name, value);
            }
        }
    }

    /// Reduces each load setting to its minimum, or halves it while the failure persists.
    fn load(&mut self) {
        for name in LOAD {
            let least = u64::from(name == "transaction_bytes_max");
            if self.attempt_setting(name, least) {
                continue;
            }
            while self.attempt_setting(name, self.setting(name) / 2) {}
        }
        for _ in 0..10 {
            let less = self.setting("commit_us") * 2;
            if !self.attempt_setting("commit_us", less) {
                break;
            }
        }
    }

    fn setting(&self, name: &str) -> u64 {
        self.best.schedule.settings.value(name)
    }

    fn attempt_setting(&mut self, name: &'static str, value: u64) -> bool {
        if Settings::check(name, value).is_err() {
            return false;
        }
        let mut less = self.best.schedule.clone();
        less.settings.set(name, value);
        // Settings that refer to the source's history must not exceed its length.
        let history = less.settings.history;
        less.settings.begin_after = less.settings.begin_after.min(history);
        less.settings.replica_holes = less.settings.replica_holes.min(history);
        self.attempt(less)
    }

    /// Shortens fault durations and shrinks scheduled transactions.
    fn durations(&mut self) {
        for number in 0..self.best.schedule.faults.len() {
            while let Some(fault) = shorter(&self.best.schedule.faults[number]) {
                let mut less = self.best.schedule.clone();
                less.faults[number] = fault;
                if !self.attempt(less) {
                    break;
                }
            }
        }
    }
}

/// Returns a smaller version of a fault, or `None` if it is already minimal.
fn shorter(fault: &Fault) -> Option<Fault> {
    let mut less = fault.clone();
    match &mut less.what {
        What::Transaction { bytes } if *bytes > 1_000 => *bytes /= 2,
        _ if less.until.is_some() => less.until = None,
        _ if less.for_ms > 1 => less.for_ms /= 2,
        _ => return None,
    }
    Some(less)
}
