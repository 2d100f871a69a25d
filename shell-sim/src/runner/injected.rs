//! Measures how many seeds it takes to catch each of the core's injected bugs, and which oracle
//! catches it.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};

use kingbus_base::injected::{Bug, plant};
use serde::Serialize;

use crate::engine::trace::Print;
use crate::runner::run::{Failure, FailureKind, run};
use crate::schedule::Schedule;

/// The first seeds of three ranges. Using three limits the effect of one lucky seed.
const RANGES: [u64; 3] = [0, 1_000_000, 2_000_000];

/// The bug that is injected on all threads of the process.
static EVERYWHERE: OnceLock<Bug> = OnceLock::new();

/// Injects a bug into all later runs. May be called once per process.
pub fn inject_globally(bug: Option<Bug>) {
    if let Some(bug) = bug {
        EVERYWHERE.set(bug).expect("it is said once");
    }
}

/// Returns the bug that is injected into all runs.
pub fn injected_globally() -> Option<Bug> {
    EVERYWHERE.get().copied()
}

/// Enables the process-wide bug on this thread.
pub(crate) fn inject_on_this_thread() {
    if let Some(bug) = injected_globally() {
        plant(Some(bug));
    }
}

/// Looks up a bug by name.
pub fn bug(name: &str) -> Result<Bug, String> {
    let found = Bug::ALL.iter().find(|bug| bug.name() == name);
    found.copied().ok_or_else(|| {
        let names: Vec<&str> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        crate::schedule::unknown("injected bug", name, &names)
    })
}

/// How an injected bug was detected.
#[derive(Debug, Serialize)]
pub struct Detection {
    /// The name of the bug.
    pub name: &'static str,
    /// The oracle that caught it in the range with the median seed count. `None` if some range did
    /// not catch it.
    pub oracle: Option<String>,
    /// The number of seeds until detection, as the median of three ranges.
    pub seeds: Option<u64>,
    /// The seeds that exposed it, each with the oracle that caught it.
    pub caught: Vec<(u64, String)>,
}

/// Searches for each of these bugs on `jobs` threads. Calls `told` with each result as it
/// completes.
pub fn search(
    bugs: &[Bug],
    seeds_max: u64,
    jobs: u64,
    told: &(dyn Fn(&Detection) + Sync),
) -> Vec<Detection> {
    let next = AtomicUsize::new(0);
    let found = Mutex::new(Vec::new());
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                loop {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    let Some(bug) = bugs.get(at) else { break };
                    let detection = search_for(*bug, seeds_max);
                    let mut found = found.lock().expect("no thread panics here");
                    told(&detection);
                    found.push((at, detection));
                }
            });
        }
    });
    let mut found = found.into_inner().expect("no thread panics here");
    found.sort_by_key(|(at, _)| *at);
    found.into_iter().map(|(_, detection)| detection).collect()
}

/// Returns the oracle that catches a bug in a run of this schedule. A missed probe does not count, since
/// any change of timing can cause that.
pub fn caught(bug: Bug, schedule: &Schedule) -> Option<String> {
    let schedule = Schedule {
        expect: Vec::new(),
        ..schedule.clone()
    };
    plant(Some(bug));
    let failure = run(&schedule, None, Print::Nothing).failure;
    plant(None);
    failure.map(|failure| oracle(&failure))
}

/// Returns the oracle that catches a bug in a seed.
pub fn caught_by_seed(bug: Bug, seed: u64) -> Option<String> {
    caught(bug, &Schedule::generate(seed, None))
}

fn search_for(bug: Bug, seeds_max: u64) -> Detection {
    let mut ranges = RANGES
        .iter()
        .map_while(|first| first_caught(bug, *first, seeds_max))
        .collect::<Vec<_>>();
    let caught = ranges
        .iter()
        .map(|(_, seed, oracle)| (*seed, oracle.clone()));
    let caught = caught.collect();
    ranges.sort();
    let median = (ranges.len() == RANGES.len()).then(|| ranges.swap_remove(RANGES.len() / 2));
    Detection {
        name: bug.name(),
        seeds: median.as_ref().map(|(seeds, ..)| *seeds),
        oracle: median.map(|(.., oracle)| oracle),
        caught,
    }
}

/// Returns the number of seeds until a run fails, the failing seed, and the oracle.
fn first_caught(bug: Bug, first: u64, seeds_max: u64) -> Option<(u64, u64, String)> {
    (first..first + seeds_max)
        .find_map(|seed| Some((seed - first + 1, seed, caught_by_seed(bug, seed)?)))
}

/// Returns the name of the check that detected a failure.
fn oracle(failure: &Failure) -> String {
    match failure.kind {
        FailureKind::Correctness => {
            let name = failure.text.split(':').next().unwrap_or_default();
            name.to_owned()
        }
        FailureKind::Crash => {
            let text = failure.text.lines().nth(1).unwrap_or(&failure.text);
            format!("assertion: {text}")
        }
        FailureKind::Liveness => "progress".to_owned(),
        FailureKind::Expectation => "expectation".to_owned(),
    }
}
