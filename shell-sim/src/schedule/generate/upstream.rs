//! Generates events on the source's side and lost replica connections. Uses its own random streams,
//! so that it does not affect the rest of the schedule.

use crate::rng::Rng;
use crate::schedule::{Fault, IndexLoss, OldSource, Schedule, Settings, Upstream, What};

/// The maximum number of such events per schedule.
const UPSTREAM_EVENTS_MAX: u64 = 6;

pub(super) const KINDS: usize = 9;

impl Schedule {
    /// Adds source-side settings and events to a generated schedule.
    pub(super) fn generate_upstream(&mut self) {
        let rng = &mut Rng::new(self.seed, "upstream", 0);
        settings(rng, &mut self.settings);
        let weight = |_| {
            if rng.chance(500_000) {
                0
            } else {
                rng.range(1, 10)
            }
        };
        let weights: Vec<u64> = (0..KINDS).map(weight).collect();
        let most = *rng.pick(&[0, 0, 1, 2, UPSTREAM_EVENTS_MAX]);
        for number in 0..most {
            let rng = &mut Rng::new(self.seed, "upstream happens", number);
            let kind = rng.weighted(&weights);
            let at_ms = rng.range(500, self.settings.faults_ms);
            let faults = upstream_event(rng, kind, at_ms, self.settings.replicas);
            self.faults.extend(faults);
        }
        self.faults.extend(rewritten(self.seed, &self.settings));
        self.faults.sort_by_key(|fault| fault.at_ms);
    }
}

pub(super) fn settings(rng: &mut Rng, settings: &mut Settings) {
    settings.after_commit = u64::from(rng.chance(300_000));
    settings.ack_timeout_ms = *rng.pick(&[0, 0, 0, 200, 1_000, 4_000]);
    settings.rare_ppm = *rng.pick(&[0, 0, 20_000, 300_000]);
}

/// Rewrites the source's history in a third of the schedules.
fn rewritten(seed: u64, settings: &Settings) -> Vec<Fault> {
    let rng = &mut Rng::new(seed, "rewritten", 0);
    if !rng.chance(330_000) {
        return Vec::new();
    }
    let at_ms = rng.range(600, settings.faults_ms);
    rewrite(rng, at_ms)
}

/// Restores the source, resets it, or adds to its `gtid_purged`, often while all nodes are down.
pub(super) fn rewrite(rng: &mut Rng, at_ms: u64) -> Vec<Fault> {
    let lasts = rng.range(1, 1_500);
    let what = match rng.below(4) {
        0 => Upstream::Restore {
            transactions: rng.range(1, 60),
        },
        1 => Upstream::Reset,
        _ => Upstream::SetPurged {
            gtids: rng.range(1, 9),
        },
    };
    let mut faults = vec![Fault::new(at_ms, lasts, What::Upstream(what))];
    if rng.chance(400_000) {
        let index = IndexLoss::Kept;
        faults.push(Fault::new(
            at_ms - rng.range(1, 500),
            lasts + rng.range(1, 3_000),
            What::CrashAll { index },
        ));
    }
    faults
}

pub(super) fn upstream_event(rng: &mut Rng, kind: usize, at_ms: u64, replicas: u64) -> Vec<Fault> {
    let lasts = rng.range(1, 1_500);
    let lag = *rng.pick(&[0, 0, 1, 2, 5, 20]);
    let at = Fault::new;
    let upstream = |what: Upstream, for_ms| vec![at(at_ms, for_ms, What::Upstream(what))];
    match kind {
        0 | 1 => promoted(rng, at_ms, lag),
        2 => {
            let source = rng.range(1, 3);
            upstream(Upstream::Return { source }, 0)
        }
        3 => {
            let transactions = rng.range(1, 12);
            let mut faults = upstream(Upstream::LoseTail { transactions }, lasts);
            if rng.chance(500_000) {
                // Lose the whole last file, so that a new file reuses its name.
                let before_ms = at_ms - rng.range(10, 100);
                faults.push(at(before_ms, 0, What::Rotate));
            }
            if rng.chance(500_000) {
                // Lose exactly that file, so that the new one has the same header.
                faults[0].what = What::Upstream(Upstream::LoseFile);
            }
            faults
        }
        4 => {
            let keep = rng.range(1, 3);
            upstream(Upstream::Purge { keep }, 0)
        }
        5 => purged_meanwhile(rng, at_ms, lasts),
        6 => upstream(Upstream::Upgrade, lasts),
        7 => upstream(Upstream::Checksum, 0),
        _ => {
            let replica = rng.range(1, replicas.max(1));
            vec![at(at_ms, 0, What::ReplicaLost { replica })]
        }
    }
}

/// Promotes a replica of the source. Sometimes it later catches up, or the old source returns.
pub(super) fn promoted(rng: &mut Rng, at_ms: u64, lag: u64) -> Vec<Fault> {
    let errant = *rng.pick(&[0, 0, 1, 3]);
    let old = if rng.chance(700_000) {
        OldSource::Dead
    } else {
        OldSource::Alive
    };
    let fault = |at_ms, what| Fault::new(at_ms, 0, What::Upstream(what));
    let mut faults = vec![fault(at_ms, Upstream::Promote { lag, errant, old })];
    if rng.chance(400_000) {
        // Data from the old source is still in flight when the new one is configured.
        faults.push(Fault::new(
            at_ms - rng.range(1, 60),
            0,
            What::Transaction {
                bytes: rng.range(1_000, 3_000_000),
            },
        ));
    }
    let later_ms = at_ms + rng.range(100, 3_000);
    match rng.below(4) {
        0 | 1 => faults.push(fault(later_ms, Upstream::CatchUp)),
        2 => faults.push(fault(later_ms, Upstream::Return { source: 1 })),
        _ => {}
    }
    faults
}

/// While all nodes are down, the source commits, rotates and purges.
fn purged_meanwhile(rng: &mut Rng, at_ms: u64, lasts: u64) -> Vec<Fault> {
    let index = *rng.pick(&[IndexLoss::Kept, IndexLoss::Suffix]);
    let fault = Fault::new;
    let (crashed, purge) = (What::CrashAll { index }, Upstream::Purge { keep: 1 });
    vec![
        fault(at_ms, 500 + lasts, crashed),
        fault(at_ms + 200, 0, What::Transaction { bytes: 100 }),
        fault(at_ms + 400, 0, What::Rotate),
        fault(at_ms + 450, 0, What::Upstream(purge)),
    ]
}
