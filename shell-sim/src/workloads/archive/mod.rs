//! Runs an archiver on each node against an object store that fails, and reads from the archive.

mod archiver;
mod plans;
mod readers;
mod repair_copies;
mod store;

pub use self::archiver::Archivers;
use super::Registration;

pub const WORKLOAD: Registration = Registration::new(|env| {
    env.add_workload(repair_copies::RepairCopies);
    if env.settings.archiver_ms > 0 {
        env.add_workload(Archivers::default());
        env.add_workload(store::Store::new(env.seed));
    }
});
