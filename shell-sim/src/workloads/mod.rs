//! The components that act on a stream and check it. To add one, write a module with a `WORKLOAD` and
//! list it here.

pub(crate) mod admin;
pub(crate) mod archive;
pub(crate) mod consumer;
pub(crate) mod dba;
pub(crate) mod disk_restore;
pub mod failover;
pub(crate) mod health;
pub(crate) mod mariadb;
pub(crate) mod members;
mod pass_through;
pub(crate) mod repair;
pub(crate) mod replicas;
pub(crate) mod retention;
pub(crate) mod sinks;
mod source;
pub(crate) mod streams;
pub(crate) mod upgrade;

use kingbus_base::types::StreamId;

use crate::engine::Env;
use crate::engine::probe::Rate;
use crate::schedule::{FaultSyntax, Profile, Setting, Settings};

/// All workloads, in the order in which they are called.
pub const ALL: &[Registration] = &[
    source::WORKLOAD,
    failover::WORKLOAD,
    members::WORKLOAD,
    repair::WORKLOAD,
    replicas::WORKLOAD,
    admin::WORKLOAD,
    archive::WORKLOAD,
    consumer::WORKLOAD,
    dba::WORKLOAD,
    retention::WORKLOAD,
    health::WORKLOAD,
    streams::WORKLOAD,
    mariadb::WORKLOAD,
    disk_restore::WORKLOAD,
    sinks::WORKLOAD,
    pass_through::WORKLOAD,
    upgrade::WORKLOAD,
];

/// What a workload adds to the simulator. The settings and faults that several workloads share are in
/// [`crate::schedule`] instead.
pub struct Registration {
    /// Adds its components to a new stream, if the stream's settings ask for them.
    pub start: fn(&mut Env<'_>),
    /// Adapts the schedule's settings to one stream.
    pub configure: fn(StreamId, &mut Settings),
    pub settings: &'static [Setting],
    pub faults: Option<FaultSyntax>,
    pub probes: &'static [(&'static str, Rate)],
    /// A generator of schedules that focus on it, with its percentage of the seeds.
    pub profile: Option<(Profile, u64)>,
    /// May add it to any generated schedule.
    pub extend: Option<Profile>,
}

impl Registration {
    pub const fn new(start: fn(&mut Env<'_>)) -> Registration {
        Registration {
            start,
            configure: |_, _| {},
            settings: &[],
            faults: None,
            probes: &[],
            profile: None,
            extend: None,
        }
    }
}

pub fn start_all(env: &mut Env<'_>) {
    for workload in ALL {
        (workload.start)(env);
    }
}
