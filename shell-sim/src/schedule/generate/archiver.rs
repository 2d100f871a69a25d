//! Adds an archiver and a failing object store to some schedules.

use crate::rng::Rng;
use crate::schedule::Settings;

/// The share of the eligible schedules that get one.
const SCHEDULES_PPM: u64 = 500_000;

pub(super) fn settings(seed: u64, settings: &mut Settings) {
    // The operator would move the archive's position, the previous binary cannot record it, and the
    // other archive claims to have all binlog.
    let excluded = settings.admin + settings.older + settings.archive + settings.steady;
    let rng = &mut Rng::new(seed, "archiver", 0);
    if excluded > 0 || !rng.chance(SCHEDULES_PPM) {
        return;
    }
    enable(rng, settings);
}

pub(crate) fn enable(rng: &mut Rng, settings: &mut Settings) {
    settings.admin = 0;
    settings.archive = 0;
    settings.archiver_ms = *rng.pick(&[500, 1_000, 3_000]);
    settings.requires_archive = u64::from(rng.chance(700_000));
    settings.archive_fault_ppm = *rng.pick(&[0, 2_000, 10_000, 50_000]);
    settings.archive_keep_s = *rng.pick(&[0, 0, 2]);
}
