//! Starts a run as after the loss of the default stream's log: only the hosts' files know of a stream.

use kingbus_host::Saved;
use kingbus_log::state::streams::{Addresses, Registry, RegistryChange, Stream};

use super::faults::Name;
use super::operator::new_stream;
use super::{FAILOVER_STREAM, LOST_REGISTRY, STREAMS};
use crate::engine::Env;
use crate::rng::Rng;
use crate::schedule::Schedule;

/// Returns the registry file with which every machine starts, if any.
pub(super) fn initial_file(env: &Env<'_>) -> Option<Saved> {
    if LOST_REGISTRY.get(env.settings) == 0 {
        return None;
    }
    let members = env.oracles.members.last().iter();
    let members = Addresses::from_iter(members.map(|member| (member.id, member.address.clone())));
    let founders = Addresses::from_iter(members.clone().into_iter().take(3));
    let mut stream = new_stream(env, Name::A);
    stream.place(&founders);
    let mut registry = Registry::default();
    registry.apply(&RegistryChange::Create(Stream {
        copies: founders.len(),
        founders,
        ..stream
    }));
    Some(Saved { registry, members })
}

pub(super) fn extend(schedule: &mut Schedule, rng: &mut Rng) {
    let settings = &mut schedule.settings;
    if STREAMS.get(settings) > 0 && FAILOVER_STREAM.get(settings) == 0 && rng.chance(120_000) {
        LOST_REGISTRY.set(settings, 1);
    }
}
