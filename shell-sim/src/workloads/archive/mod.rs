//! Runs an archiver on each node against an object store that fails, and reads from the archive.

mod archiver;
mod backups;
mod plans;
mod readers;
mod repair_copies;
mod store;

use kingbus_node::config::REQUEST_MS_MAX;

pub(crate) use self::archiver::Archivers;
use super::Registration;
use crate::engine::Env;
use crate::engine::probe::Rate;
use crate::rng::Rng;
use crate::schedule::{Fault, FaultSyntax, Schedule, Setting, What, syntax};

/// The duration of a hang. It outlasts an election, and in some seeds a purge's wait for the verification.
const HANG_MS: Setting = Setting {
    name: "archive_hang_ms",
    default: 2_500,
    max: 60_000,
};
/// An idle leader lists the store at this interval until the faults end. In the shell, a round or a purge
/// usually comes first.
const LISTING_MS: Setting = Setting {
    name: "archive_listing_ms",
    default: 2_000,
    max: 600_000,
};

/// The mean time between two backups, or 0 for none.
const BACKUP_MS: Setting = Setting {
    name: "archive_backup_ms",
    default: 0,
    max: 60_000,
};

pub(crate) const WORKLOAD: Registration = Registration {
    settings: &[HANG_MS, LISTING_MS, BACKUP_MS],
    faults: Some(FaultSyntax::of::<ArchiveFault>().enabled_by("archiver_ms")),
    probes: &[
        ("archive_backup_expired", Rate::Expected),
        ("archive_backup_found_corrupt", Rate::Expected),
        ("archive_diverged", Rate::Expected),
        ("archive_file_swapped", Rate::Expected),
        ("archive_of_another_cluster", Rate::Expected),
        ("archive_of_another_history", Rate::Expected),
        ("archive_overlaps", Rate::Expected),
    ],
    extend: Some(extend),
    ..Registration::new(start)
};

enum ArchiveFault {
    /// Another cluster's file is in the bucket until the fault is over.
    ForeignFile,
    /// The same, but the file has this number and no GTIDs that would give it away.
    EmptyFile(u64),
}

syntax! {
    ArchiveFault, "fault";
    "archive-foreign-file" [] => ForeignFile,
    "archive-empty-file" [number] => EmptyFile(number),
}

fn extend(schedule: &mut Schedule, rng: &mut Rng) {
    if schedule.settings.archiver_ms > 0 && rng.chance(100_000) {
        let what = What::of_workload(ArchiveFault::ForeignFile);
        schedule.faults.push(Fault::new(
            rng.range(1, schedule.settings.faults_ms),
            4_000,
            what,
        ));
    } else if schedule.settings.archiver_ms > 0 && rng.chance(150_000) {
        let what = What::of_workload(ArchiveFault::EmptyFile(*rng.pick(&[0, 0, 0, 1, 2])));
        schedule
            .faults
            .push(Fault::new(0, rng.range(3_000, 7_000), what));
    }
    let settings = &mut schedule.settings;
    if settings.archiver_ms > 0 && rng.chance(300_000) {
        HANG_MS.set(settings, REQUEST_MS_MAX * 8 / 10);
    }
    if settings.archiver_ms > 0 && rng.chance(300_000) {
        LISTING_MS.set(settings, LISTING_MS.max);
    }
    if settings.archiver_ms > 0 && settings.archive_keep_s > 0 && rng.chance(600_000) {
        BACKUP_MS.set(settings, *rng.pick(&[700, 3_000]));
    }
}

fn start(env: &mut Env<'_>) {
    env.add_workload(repair_copies::RepairCopies);
    if env.settings.archiver_ms > 0 {
        env.add_workload(Archivers::default());
        env.add_workload(store::Store::new(env.seed));
        if BACKUP_MS.get(env.settings) > 0 {
            backups::Backups::start(env);
        }
    }
}
