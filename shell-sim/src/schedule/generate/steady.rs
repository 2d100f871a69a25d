//! Generates fault-free schedules under steady load, some of them longer than every timeout.

use crate::rng::Rng;
use crate::schedule::{Fault, Schedule, Settings, Target, What};

/// The share of schedules that are replaced by a fault-free one.
const SCHEDULES_PPM: u64 = 20_000;

/// The share of those with one slow disk, if the other nodes form a quorum.
const SLOW_PPM: u64 = 500_000;

/// The share of schedules that are replaced by one whose links stay slow.
const SLOW_LINKS_PPM: u64 = 30_000;

/// When the disk becomes slow, or the large transaction commits.
const SLOW_AT_MS: u64 = 8_500;

impl Schedule {
    /// Occasionally removes all faults and slow settings from a generated schedule.
    pub(super) fn generate_steady(&mut self) {
        let rng = &mut Rng::new(self.seed, "steady", 0);
        let is_fast = rng.chance(SCHEDULES_PPM);
        if !is_fast && (self.nodes == 1 || !rng.chance(SLOW_LINKS_PPM)) {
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
        if !is_fast {
            self.slow_links(rng);
        } else if self.nodes - self.settings.learners >= 3 && rng.chance(SLOW_PPM) {
            self.slow_disk(rng);
        }
    }

    /// Commits a large transaction, and keeps the links slow for twice the time that it needs.
    fn slow_links(&mut self, rng: &mut Rng) {
        let kib_s = *rng.pick(&[122, 122, 400, 1_000, 3_000]);
        let bytes = rng.range(100_000, 3_500_000);
        self.settings.link_kib_s = kib_s;
        // Only a semi-sync source gets acknowledgements.
        self.settings.clients = self.settings.clients.max(1);
        self.settings.faults_ms = SLOW_AT_MS + 1_000 + 2 * bytes / kib_s;
        self.faults
            .push(Fault::new(SLOW_AT_MS, 0, What::Transaction { bytes }));
    }

    fn slow_disk(&mut self, rng: &mut Rng) {
        self.settings.faults_ms = 12_000;
        self.settings.commit_us = *rng.pick(&[8_000, 60_000]);
        self.faults.push(Fault::new(
            SLOW_AT_MS,
            self.settings.faults_ms - SLOW_AT_MS,
            What::SlowDisk {
                target: *rng.pick(&[Target::Leader, Target::Leader, Target::Follower]),
                by_ms: *rng.pick(&[20, 100, 400, 1_000]),
            },
        ));
    }
}
