//! Simulates failover: real nodes, several model MySQL servers, and applications that write to them.
//!
//! A [`Plan`] is generated from a seed. [`run`] plays it until the servers have converged or an oracle
//! fails. The servers are [models](model) that execute the reconciler's own SQL.

mod generate;
mod oracles;
pub mod plan;
mod world;

use std::fmt;
use std::ops::Range;
use std::sync::Mutex;

use self::plan::Plan;
use self::world::World;

use crate::runner::run::{Failure, FailureKind, guarded};

/// What happened in one or more runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub seeds: u64,
    pub failed: u64,
    pub promotions: u64,
    /// The runs with at least one promotion, and with at least two.
    pub promoted: u64,
    pub promoted_twice: u64,
    /// The runs that ended with a critical alert, because no server could be the source.
    pub impossible: u64,
    /// How often the operator followed an alert.
    pub interventions: u64,
    /// The writes that were acknowledged, and those of them that a documented risk has cost.
    pub writes: u64,
    pub excused_writes: u64,
    /// The runs that lost such a write.
    pub excused: u64,
    pub simulated_ms: u64,
}

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    pub counts: Counts,
    pub failure: Option<Failure>,
    /// The event log, if it was requested.
    pub story: Vec<String>,
}

/// Runs one plan.
pub fn run(plan: Plan, tells_story: bool) -> Outcome {
    let mut world = World::new(plan, tells_story);
    let failure = match guarded(|| world.run()) {
        Ok(()) => world
            .violation
            .take()
            .map(|violation| (FailureKind::Correctness, violation.to_string())),
        Err(text) => Some((FailureKind::Crash, text)),
    };
    let counts = world.oracles.counts;
    Outcome {
        counts: Counts {
            seeds: 1,
            failed: failure.is_some().into(),
            promoted: (counts.promotions >= 1).into(),
            promoted_twice: (counts.promotions >= 2).into(),
            excused: (counts.excused_writes > 0).into(),
            simulated_ms: world.now_ms,
            ..counts
        },
        failure: failure.map(|(kind, text)| Failure {
            kind,
            text,
            story: Vec::new(),
        }),
        story: world.story.unwrap_or_default(),
    }
}

/// Runs seeds on `jobs` threads, and calls `failed` for each that fails.
pub fn soak(seeds: Range<u64>, jobs: u64, failed: impl Fn(u64, &Failure) + Sync) -> Counts {
    let shared = Mutex::new((seeds, Counts::default()));
    let lock = || shared.lock().expect("no thread panics with the lock");
    let next = || lock().0.next();
    std::thread::scope(|scope| {
        for _ in 0..jobs.max(1) {
            scope.spawn(|| {
                while let Some(seed) = next() {
                    let outcome = run(Plan::generate(seed), false);
                    let mut shared = lock();
                    shared.1.add(outcome.counts);
                    outcome.failure.inspect(|failure| failed(seed, failure));
                }
            });
        }
    });
    lock().1
}

impl Counts {
    fn add(&mut self, other: Counts) {
        self.seeds += other.seeds;
        self.failed += other.failed;
        self.promotions += other.promotions;
        self.promoted += other.promoted;
        self.promoted_twice += other.promoted_twice;
        self.impossible += other.impossible;
        self.interventions += other.interventions;
        self.writes += other.writes;
        self.excused_writes += other.excused_writes;
        self.excused += other.excused;
        self.simulated_ms += other.simulated_ms;
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts {
            seeds,
            failed,
            promotions,
            promoted,
            promoted_twice,
            impossible,
            interventions,
            writes,
            excused_writes,
            excused,
            simulated_ms,
        } = self;
        writeln!(
            f,
            "{promotions} promotions: at least one in {promoted} seeds, at least two in {promoted_twice}"
        )?;
        writeln!(
            f,
            "{impossible} seeds without a usable server, {interventions} operator interventions"
        )?;
        writeln!(
            f,
            "{writes} acknowledged writes, {excused_writes} of them lost to a documented risk in \
             {excused} seeds"
        )?;
        write!(
            f,
            "{seeds} seeds, {failed} failed, {} s simulated",
            simulated_ms / 1_000
        )
    }
}
