//! Runs one schedule to completion and reports the outcome.

use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Mutex, Once, OnceLock};

use crate::engine::probe::Probes;
use crate::engine::trace::{Print, Trace};
use crate::engine::{Progress, Transport, World};
use crate::models::bugs::ModelBug;
use crate::schedule::Schedule;

/// Another simulator that carries the frames of all runs in this process.
pub static BACKEND: OnceLock<Backend> = OnceLock::new();

pub struct Backend {
    /// The command that repeats a run.
    pub command: &'static str,
    pub transport: fn(&Schedule) -> Box<dyn Transport>,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// The hash of the event log.
    pub hash: u64,
    /// The number of simulated events.
    pub steps: u64,
    /// Hit counts of rare situations.
    pub probes: Probes,
    /// Why it failed, if it did.
    pub failure: Option<Failure>,
}

/// A failed run.
#[derive(Clone, Debug)]
pub struct Failure {
    pub kind: FailureKind,
    /// A description of the failure.
    pub text: String,
    /// The last lines of the event log.
    pub story: Vec<String>,
}

impl Failure {
    /// Whether two failures appear to be the same bug: the same oracle, panic location or probe.
    pub fn is_like(&self, other: &Failure) -> bool {
        self.kind == other.kind && self.what() == other.what()
    }

    fn what(&self) -> &str {
        match self.kind {
            FailureKind::Crash => self.text.lines().next().unwrap_or_default(),
            // The first long word says what is pending.
            FailureKind::Liveness => self
                .text
                .split([' ', ':'])
                .find(|word| word.len() > 6 && word.chars().all(char::is_alphabetic))
                .unwrap_or_default(),
            FailureKind::Correctness => self.text.split(':').next().unwrap_or_default(),
            FailureKind::Expectation => &self.text,
        }
    }
}

/// The kinds of failure, each with its own exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum FailureKind {
    /// A node panicked.
    Crash,
    /// The cluster did not converge in time after healing.
    Liveness,
    /// An oracle detected a violation.
    Correctness,
    /// A probe that the schedule expects was never hit, or one that it excludes was.
    Expectation,
}

impl FailureKind {
    /// Returns the process exit code.
    pub fn exit_code(self) -> u8 {
        match self {
            FailureKind::Crash => 10,
            FailureKind::Liveness => 11,
            FailureKind::Correctness => 12,
            FailureKind::Expectation => 13,
        }
    }
}

thread_local! {
    static PANIC: RefCell<Option<String>> = const { RefCell::new(None) };
}

static QUIET: Once = Once::new();
static PRINT_LOCK: Mutex<()> = Mutex::new(());

/// Installs a panic hook that captures panics during a run for the report instead of printing them.
fn keep_panics() {
    QUIET.call_once(|| {
        let usual = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let inside = RUNNING.with(|running| *running.borrow());
            if inside {
                PANIC.with(|kept| *kept.borrow_mut() = Some(panic.to_string()));
            } else {
                let _one_at_a_time = PRINT_LOCK.lock();
                usual(panic);
            }
        }));
    });
}

thread_local! {
    static RUNNING: RefCell<bool> = const { RefCell::new(false) };
}

/// Runs `act` and catches any panic. Returns the panic message as the error.
pub(crate) fn guarded<T>(act: impl FnOnce() -> T) -> Result<T, String> {
    keep_panics();
    #[cfg(feature = "injected-bugs")]
    crate::runner::injected::inject_on_this_thread();
    RUNNING.with(|running| *running.borrow_mut() = true);
    let done = catch_unwind(AssertUnwindSafe(act));
    RUNNING.with(|running| *running.borrow_mut() = false);
    done.map_err(|_| {
        PANIC
            .with(|kept| kept.borrow_mut().take())
            .unwrap_or_default()
    })
}

/// Runs a schedule. `print` selects how much of the event log is printed.
pub fn run(schedule: &Schedule, plant: Option<ModelBug>, print: Print) -> Outcome {
    let trace = Trace::new(print);
    let mut world = None;
    let played = guarded(|| {
        let world = world.insert(World::new(schedule.clone(), plant, trace));
        if let Some(backend) = BACKEND.get() {
            world.use_transport((backend.transport)(schedule));
        }
        play(world)
    });
    let found = played.unwrap_or_else(|text| Some((FailureKind::Crash, text)));
    let Some(world) = world else {
        let text = found.map_or_else(String::new, |(_, text)| text);
        let failure = Failure {
            kind: FailureKind::Crash,
            text,
            story: Vec::new(),
        };
        return Outcome {
            hash: 0,
            steps: 0,
            probes: Probes::default(),
            failure: Some(failure),
        };
    };
    let found = match (found, world.acting) {
        (Some((FailureKind::Crash, text)), Some(node)) => {
            Some((FailureKind::Crash, format!("node {} {text}", node + 1)))
        }
        (found, _) => found.or_else(|| unexpected(schedule, &world.probes)),
    };
    let failure = found.map(|(kind, text)| Failure {
        kind,
        text,
        story: world.trace.story(),
    });
    Outcome {
        hash: world.trace.hash(),
        steps: world.steps,
        probes: world.probes,
        failure,
    }
}

fn play(world: &mut World) -> Option<(FailureKind, String)> {
    loop {
        match world.step() {
            Ok(Progress::Going) => {}
            Ok(Progress::Complete) => return None,
            Ok(Progress::TooLate(text)) => return Some((FailureKind::Liveness, text)),
            Err(violation) => return Some((FailureKind::Correctness, violation.to_string())),
        }
    }
}

fn unexpected(schedule: &Schedule, probes: &Probes) -> Option<(FailureKind, String)> {
    let missed = schedule.expect.iter().find(|name| probes.count(name) == 0);
    let missed = missed.map(|name| format!("{name} never happened"));
    let found = schedule.never.iter().find(|name| probes.count(name) > 0);
    let text = missed.or_else(|| found.map(|name| format!("{name} happened")))?;
    Some((FailureKind::Expectation, text))
}
