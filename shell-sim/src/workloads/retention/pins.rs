//! Checks a purge against the pins that its leader knew of.

use kingbus_api::retention::Limits;
use kingbus_base::types::Index;
use kingbus_log::state::base::Base;

use super::limits::latest_unix_s;
use crate::engine::{Env, node_id};
use crate::oracles::{OperatorSettings, Pin, Verdict, pinned_binlog_stays};
use crate::workloads::archive::Archivers;
use crate::workloads::replicas::Replicas;

/// Its pin outlasts the grace limits, and ends only for lack of space.
const OPTIONAL_ARCHIVE: &str = "the optional archive";

/// Checks a purge by a leader that had applied the entry `applied` at `since_us`.
pub(super) fn check_pins(
    env: &mut Env<'_>,
    leader: usize,
    since_us: u64,
    applied: Index,
    by: u64,
    base: &Base,
) -> Verdict {
    let in_force = settings_from(env, applied);
    let first = env.oracles.purges.first(leader);
    let mut pins = registered_pins(env, &in_force, first);
    // A purge waits for the verification, so the leader knows of a pin that the verification has set.
    let verified_at = env
        .workload::<Archivers>()
        .map_or(Index(0), |archivers| archivers.verified_at(leader));
    pins.extend(registered_pins(
        env,
        &settings_from(env, verified_at),
        first,
    ));
    for node in env.nodes.indexes() {
        if let Some(since_us) = env.known_since(leader, node, since_us) {
            pins.extend(pins_at(env, node, since_us));
        }
    }
    let configured = env.settings.limits();
    let mut limits = in_force.iter().map(|set| set.limits.unwrap_or(configured));
    let needs_space = in_force.iter().any(|set| set.is_over_quota)
        || env
            .nodes
            .values()
            .any(|node| node.impaired.short_of_space_us >= Some(since_us));
    let is_grace_over =
        by == 0 && (needs_space || limits.any(|limits| is_grace_over(env, limits, base)));
    let is_out_of_space = needs_space || env.was_short_of_space();
    if by == 0 && is_out_of_space {
        pins.retain(|pin| pin.holder != OPTIONAL_ARCHIVE);
    }
    let is_pinned = pins.iter().any(|pin| pin.needs < base.first());
    env.probes.hit("purge_checked_against_pins");
    env.probes.hit_if(is_pinned, "purged_after_the_grace");
    pinned_binlog_stays(base.first(), &pins, is_grace_over)
}

/// Returns the settings after the entry `applied`, and all later ones.
fn settings_from<'a>(env: &'a Env<'_>, applied: Index) -> Vec<&'a OperatorSettings> {
    let commands = &env.oracles.commands;
    let later = commands.since(applied).iter().map(|(.., set)| set);
    later.chain([commands.behind(applied)]).collect()
}

/// Returns the pins that all of these settings have, for a log that starts at entry `first`.
pub(super) fn registered_pins(
    env: &Env<'_>,
    in_force: &[&OperatorSettings],
    first: Index,
) -> Vec<Pin> {
    let pin = |holder: &str, expires, needs: &dyn Fn(&OperatorSettings) -> Option<Index>| Pin {
        holder: holder.to_owned(),
        needs: in_force
            .iter()
            .map(|set| needs(set).unwrap_or(Index(u64::MAX)))
            .max()
            .expect("some are in force"),
        expires,
    };
    let requires_archive = env.settings.requires_archive > 0;
    vec![
        pin("a consumer", true, &|set| set.consumers_need()),
        pin("the schema history", true, &|set| {
            set.schemas
                .map(|(_, needs)| needs)
                .filter(|needs| *needs >= first)
        }),
        pin("the archive", false, &|set| {
            requires_archive.then(|| set.archive_needs())
        }),
        pin(OPTIONAL_ARCHIVE, false, &|set| {
            (env.settings.archiver_ms > 0).then(|| set.archive_needs())
        }),
    ]
}

/// Returns the pins of a node and of the replicas that have been connected to it since `since_us`.
fn pins_at(env: &Env<'_>, node: usize, since_us: u64) -> Vec<Pin> {
    let mut pins = env
        .workload::<Replicas>()
        .map_or_else(Vec::new, |replicas| replicas.pins(env, node, since_us));
    if env.nodes[node]
        .impaired
        .short_of_space_us
        .is_none_or(|us| us < since_us)
    {
        pins.push(Pin {
            holder: format!("node {}", node_id(node)),
            needs: Index(env.oracles.last_written(node) + 1),
            expires: true,
        });
    }
    pins
}

fn is_grace_over(env: &Env<'_>, limits: Limits, base: &Base) -> bool {
    let kept = env.oracles.bytes_after(base.applied.index);
    let age_s = latest_unix_s(env).saturating_sub(env.oracles.history.newest_before(base.first()));
    limits
        .bytes
        .is_some_and(|bytes| kept >= bytes + limits.held_bytes)
        || limits
            .seconds
            .is_some_and(|seconds| age_s >= seconds + limits.held_seconds)
        || limits.free_bytes.is_some() && env.was_short_of_space()
}
