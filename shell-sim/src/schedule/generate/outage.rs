//! Generates an outage of one node that outlasts every timeout, under steady load.

use crate::rng::Rng;
use crate::schedule::{Fault, IndexLoss, Moment, Schedule, Sides, What};

/// The share of schedules that end with such an outage. They run three times as long as others.
const SCHEDULES_PPM: u64 = 20_000;

impl Schedule {
    /// Occasionally extends a generated schedule with an outage.
    pub(super) fn generate_outage(&mut self) {
        let rng = &mut Rng::new(self.seed, "outage", 0);
        if !rng.chance(SCHEDULES_PPM) {
            return;
        }
        let (target, moment, index) = (
            super::target(rng, self.nodes),
            Moment::Now,
            IndexLoss::Suffix,
        );
        let what = match rng.below(3) {
            0 => What::Crash {
                target,
                moment,
                index,
            },
            1 => What::Pause { target },
            _ => What::Isolate {
                target,
                sides: *rng.pick(&[Sides::Both, Sides::Out]),
            },
        };
        let at_ms = rng.range(2_000, self.settings.faults_ms);
        self.settings.faults_ms += *rng.pick(&[15_000, 15_000, 15_000, 70_000]);
        let for_ms = self.settings.faults_ms - at_ms;
        self.faults.push(Fault::new(at_ms, for_ms, what));
        self.faults.sort_by_key(|fault| fault.at_ms);
    }
}
