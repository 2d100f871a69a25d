//! Generates a failover candidate and source outages long enough to trigger a failover.

use crate::rng::Rng;
use crate::schedule::{Fault, Settings, What};

/// Adds a standby to some schedules.
pub(super) fn settings(seed: u64, settings: &mut Settings) {
    let rng = &mut Rng::new(seed, "standby", 0);
    settings.standby = u64::from(rng.chance(150_000));
    settings.failover_ms = *rng.pick(&[1_000, 1_000, 3_000]);
    settings.standby *= *rng.pick(&[1, 1, 2]);
    if settings.standby > 0 {
        settings.order_trouble_ppm = *rng.pick(&[0, 50_000, 300_000]);
        // A failover that cannot succeed is abandoned after a minute and retried 30 s later.
        settings.heal_ms_max += 90_000;
    }
}

/// Generates switchovers and source crashes, some longer than the failover delay and some only
/// brief restarts.
pub(super) fn faults(seed: u64, settings: &Settings) -> Vec<Fault> {
    if settings.standby == 0 {
        return Vec::new();
    }
    let rng = &mut Rng::new(seed, "source is gone", 0);
    let most = rng.range(0, 2);
    let faults = (0..most).map(|_| Fault {
        at_ms: rng.range(1_500, settings.faults_ms),
        for_ms: *rng.pick(&[700, 4_000, 9_000]),
        what: match rng.chance(300_000) {
            true => What::SwitchSource,
            false => What::SourceCrash,
        },
    });
    faults.collect()
}
