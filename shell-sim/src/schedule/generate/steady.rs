//! Nothing goes wrong, under steady load; now and then for longer than any time-out.

use crate::rng::Rng;
use crate::schedule::{Fault, Schedule, Settings, Target, What};

/// Schedules that are replaced by such a one.
const SCHEDULES_PPM: u64 = 20_000;

/// Those of them in which one disk is slow, where a majority can do without it.
const SLOW_PPM: u64 = 500_000;

/// When it becomes slow.
const SLOW_AT_MS: u64 = 8_500;

impl Schedule {
    /// Takes all faults out of a generated schedule, and all that is slow.
    pub(super) fn generate_steady(&mut self) {
        let rng = &mut Rng::new(self.seed, "steady", 0);
        if !rng.chance(SCHEDULES_PPM) {
            return;
        }
        let drawn = &self.settings;
        self.faults.clear();
        self.settings = Settings {
            steady: 1,
            rests: rng.below(2),
            wire: rng.below(2),
            faults_ms: *rng.pick(&[12_000, 12_000, 12_000, 80_000]),
            commit_us: *rng.pick(&[60_000, 400_000, 4_000_000]),
            learners: drawn.learners,
            clients: drawn.clients,
            replicas: drawn.replicas,
            dba: drawn.dba,
            segment_bytes: drawn.segment_bytes,
            rotate_ppm: drawn.rotate_ppm,
            ..Settings::default()
        };
        if self.nodes - self.settings.learners >= 3 && rng.chance(SLOW_PPM) {
            self.slow_disk(rng);
        }
    }

    fn slow_disk(&mut self, rng: &mut Rng) {
        self.settings.faults_ms = 12_000;
        self.settings.commit_us = *rng.pick(&[8_000, 60_000]);
        self.faults.push(Fault {
            at_ms: SLOW_AT_MS,
            for_ms: self.settings.faults_ms - SLOW_AT_MS,
            what: What::SlowDisk {
                target: *rng.pick(&[Target::Leader, Target::Leader, Target::Follower]),
                by_ms: *rng.pick(&[20, 100, 400, 1_000]),
            },
        });
    }
}
