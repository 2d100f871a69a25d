//! Nothing goes wrong, under steady load; now and then for longer than any time-out.

use crate::rng::Rng;
use crate::schedule::{Schedule, Settings};

/// Schedules that are replaced by such a one.
const SCHEDULES_PPM: u64 = 20_000;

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
    }
}
