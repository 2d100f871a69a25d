//! Named streams: a real host on each machine, and an operator who creates, moves and deletes streams.
//!
//! Each stream gets its own source, workloads and oracles, with the settings of the default one.

mod copies;
mod faults;
mod generate;
mod hosts;
mod lost_registry;
mod operator;
mod recovery;

use kingbus_base::types::StreamId;
use kingbus_log::members::MemberChange;

use self::faults::StreamFault;
pub(crate) use self::generate::run_in_a_moving_stream;
use super::Registration;
use super::failover::FAILOVER_STREAM;
use crate::engine::probe::Rate;
use crate::engine::{Env, SimulatedStream};
use crate::schedule::{FaultSyntax, Setting};

/// 1: the machines run named streams.
const STREAMS: Setting = Setting {
    name: "streams",
    default: 0,
    max: 1,
};

/// The number of zones over which the machines are spread.
const ZONES: Setting = Setting {
    name: "zones",
    default: 0,
    max: 3,
};

/// The chance that an existing copy cannot be opened.
const OPEN_FAULT_PPM: Setting = Setting {
    name: "open_fault_ppm",
    default: 0,
    max: 1_000_000,
};

/// 1: the hosts start with a stream that the default stream's log does not have.
const LOST_REGISTRY: Setting = Setting {
    name: "lost_registry",
    default: 0,
    max: 1,
};

/// The longest time that opening, closing or deleting a copy takes until the faults end. The shell has no
/// limit, so in some seeds it outlasts a host's retries and its wait for a founder.
const BUSY_MS_MAX: Setting = Setting {
    name: "copy_busy_ms_max",
    default: 700,
    max: 12_000,
};

pub(crate) const WORKLOAD: Registration = Registration {
    settings: &[STREAMS, ZONES, OPEN_FAULT_PPM, LOST_REGISTRY, BUSY_MS_MAX],
    faults: Some(FaultSyntax::of::<StreamFault>().enabled_by(STREAMS.name)),
    probes: &[
        ("copy_closed", Rate::Step),
        ("copy_corrupted", Rate::Expected),
        ("copy_deleted", Rate::Step),
        ("copy_deletion_begun", Rate::Step),
        ("copy_lost", Rate::Expected),
        ("copy_opened", Rate::Step),
        ("copy_rebuilt_after_an_alert", Rate::Expected),
        ("healthy_stream_checked", Rate::Expected),
        ("leadership_offered", Rate::Expected),
        ("machines_lost", Rate::Expected),
        ("placement_passed", Rate::Step),
        ("recovered_without_directories", Rate::Rare),
        ("registry_change_proposed", Rate::Step),
        ("registry_changed", Rate::Step),
        ("registry_restored", Rate::Expected),
        ("registry_saved", Rate::Step),
        ("removal_refused_during_a_move", Rate::Rare),
        ("stream_deleted", Rate::Expected),
        ("stream_moved", Rate::Expected),
        ("stream_recovered", Rate::Expected),
        ("stream_recreated", Rate::Rare),
    ],
    profile: Some((generate::profile, 9)),
    extend: Some(|schedule, rng| {
        lost_registry::extend(schedule, rng);
        recovery::extend(schedule, rng);
        if OPEN_FAULT_PPM.get(&schedule.settings) > 0 && rng.chance(500_000) {
            BUSY_MS_MAX.set(&mut schedule.settings, BUSY_MS_MAX.max);
        }
    }),
    ..Registration::new(start)
};

fn start(env: &mut Env<'_>) {
    if STREAMS.get(env.settings) == 0 {
        return;
    }
    if env.stream.id == StreamId::DEFAULT {
        let saved = lost_registry::initial_file(env);
        env.add_workload(hosts::Hosts::new(env, saved.as_ref()));
        let registry = saved.unwrap_or_default().registry;
        env.add_workload(operator::StreamOperator::new(env.seed, registry));
    }
    env.add_workload(copies::Copies::new(env));
}

/// Whether streams are created with their source. The failover workload configures its own.
pub(crate) fn has_initial_source(env: &Env<'_>) -> bool {
    FAILOVER_STREAM.get(env.settings) == 0
}

/// Whether a node's admin port refuses a membership change because of a stream.
pub(crate) fn refuses_removal(env: &mut Env<'_>, node: usize, changes: &[MemberChange]) -> bool {
    let view = env
        .workload::<hosts::Hosts>()
        .and_then(|hosts| hosts.view(env.machine_of(node)));
    let refuses = view.is_some_and(|view| view.check_removal(changes).is_err());
    env.probes.hit_if(refuses, "removal_refused_during_a_move");
    refuses
}

/// Returns a named stream, if any of its copies has been opened.
fn simulated<'a>(env: &'a Env<'_>, id: StreamId) -> Option<&'a SimulatedStream> {
    env.other_streams().find(|stream| stream.facts.id == id)
}
