//! Checks that the retention limits are enforced.

use kingbus_base::types::{Index, NodeId};
use kingbus_log::chunk::Chunk;
use kingbus_node::config::SEGMENTS_FREE_MIN;

use super::pins::registered_pins;
use crate::engine::{Env, node_id};
use crate::oracles::{Verdict, space_is_left_for_a_purge};
use crate::schedule::{Hardware, What};

/// A file may outlive its limit by this long: the leader checks once a second, by a clock that may be slow.
const OVERDUE_S: u64 = 3;

/// Describes a file that exceeds a retention limit and has not been purged, if there is one.
pub(super) fn pending_purge(env: &Env<'_>) -> Option<String> {
    let Env {
        oracles, settings, ..
    } = env;
    let leader = env
        .nodes
        .indexes()
        .find(|node| env.nodes[*node].reported.leads)?;
    let first = oracles.purges.first(leader);
    let in_force = oracles.commands.behind(Index(u64::MAX));
    let limits = in_force.limits.unwrap_or(env.settings.limits());
    limits.bytes.or(limits.seconds)?;
    let cuts = || {
        oracles
            .history
            .files
            .iter()
            .skip(1)
            .filter(|file| file.first > first)
    };
    // The log cannot be cut in the middle of a membership change.
    if cuts().any(|file| oracles.members.is_joint_at(file.first)) {
        return None;
    }
    let pins = registered_pins(env, &[in_force], first);
    // A single node needs a commit as its second clock.
    let knows_time = env.nodes[leader].process.last_commit.is_some();
    let kept_from = |entry: Index| oracles.bytes_after(Index(entry.0 - 1));
    let file = cuts().find(|file| {
        let holders: Vec<_> = pins.iter().filter(|pin| pin.needs < file.first).collect();
        let grace = u64::from(!holders.is_empty());
        let kept = kept_from(file.first);
        let frees_a_segment = kept_from(first) - kept >= settings.segment_bytes;
        let is_too_big = |bytes| frees_a_segment && kept >= bytes + grace * limits.held_bytes;
        let is_too_old = |seconds: u64| {
            let due_s =
                oracles.history.newest_before(file.first) + seconds + grace * limits.held_seconds;
            knows_time && due_s + OVERDUE_S < env.unix_s()
        };
        holders.iter().all(|pin| pin.expires)
            && (limits.bytes.is_some_and(is_too_big) || limits.seconds.is_some_and(is_too_old))
    })?;
    Some(format!(
        "the binlog before {} exceeds the limits: {limits}",
        file.name
    ))
}

/// Returns the latest time that a correct clock can show.
pub(super) fn latest_unix_s(env: &Env<'_>) -> u64 {
    // Nodes extrapolate from their ticks, and a rewritten source may skip a second.
    let leaps = env.schedule.faults.iter().map(|fault| match fault.what {
        What::Hardware(Hardware::ClockJump { by_ms, .. }) => by_ms.div_ceil(1_000),
        What::Upstream(_) => 1,
        _ => 0,
    });
    let drift_s = (env.now_us / 1_000_000 * env.settings.drift_ppm).div_ceil(500_000);
    env.unix_s() + 1 + drift_s + leaps.sum::<u64>()
}

/// Describes a member that has not deleted a fully purged segment, if there is one.
pub(super) fn pending_deletion(env: &Env<'_>) -> Option<String> {
    env.nodes
        .indexes()
        .filter(|node| env.takes_part(*node))
        .find_map(|node| {
            let disk = &env.nodes[node].disk;
            let first = env.oracles.purges.first(node);
            let needed = disk.index.file(first)?.span.segment;
            let (oldest, _) = *disk.segments.list().first()?;
            let row = disk.index.rows(Index(1), first, 1).pop();
            if row.is_some_and(|row| row.span.segment < oldest) {
                return Some(format!("node {} has rows of deleted segments", node + 1));
            }
            // The segment of a snapshot may end before the first entry.
            (oldest.0 + 1 < needed.0)
                .then(|| format!("node {} has not deleted segment {oldest}", node + 1))
        })
}

pub(super) fn check_space(env: &Env<'_>, leader: usize, since_us: u64, body: &[u8]) -> Verdict {
    let is_nearly_full = |node: &usize| {
        env.nodes[*node]
            .low_disk
            .is_some_and(|(segments, us)| us <= since_us && segments < SEGMENTS_FREE_MIN)
            && env.is_in_contact(leader, *node, since_us)
    };
    let nearly_full: Vec<NodeId> = env
        .nodes
        .indexes()
        .filter(is_nearly_full)
        .map(node_id)
        .collect();
    if nearly_full.is_empty() || Chunk::parse(body).is_err() {
        Ok(())
    } else {
        space_is_left_for_a_purge(env.oracles.members.of(leader), &nearly_full)
    }
}
