//! Reads a node's log at startup, as a real shell does, and checks what it recovers.

use kingbus_base::types::{Index, SegmentId};
use kingbus_log::Recovered;
use kingbus_log::state::index::{IndexOp, Row};

use super::corruption::open;
use super::disk::entry_applied;
use super::startup_corruption::drill;
use crate::engine::Env;
use crate::engine::shell::process;
use crate::engine::trace::Note;
use crate::engine::watch::mark_impaired;
use crate::models::bugs::ModelBug;
use crate::models::disk::Disk;
use crate::models::disk::open::Opened;
use crate::oracles::{Verdict, Violation};
use crate::schedule::Moment;

/// The share of startup crashes that happen after the log has been read.
const STARTED_PPM: u64 = 500_000;
/// The maximum number of effects that such a node executes before it crashes.
const EFFECTS_MAX: u64 = 8;

/// Recovers the log in a new process. Returns `None` if the node rejects its disk or crashes.
pub(crate) fn read_log(env: &mut Env<'_>, node: usize) -> Result<Option<Recovered>, Violation> {
    let number = node as u64 + 1;
    mark_impaired(env);
    let member = &mut env.nodes[node];
    let begun_before = member.life > 0;
    member.life += 1;

    member.corrupt = false;
    if begun_before && env.plant == Some(ModelBug::ForgottenDisk) {
        member.disk = Disk::new(env.seed, number);
    }

    member.disk.lies = env.plant == Some(ModelBug::WrittenBeforeDurable);
    member.started_us = env.now_us;
    env.timeline.disturbed_us = env.now_us;
    let checkpoint = member.disk.index.last_checkpoint().is_some();
    drill(env, node)?;
    let Some(opened) = open(env, node)? else {
        return Ok(None);
    };
    if dies_starting(env, node) {
        return Ok(None);
    }
    applied_at_the_start(env, node, &opened)?;
    let interrupted = env.oracles.logs.interrupted;
    let disk = &env.nodes[node].disk;
    let body = |row: &Row| disk.row_body(row);
    env.oracles
        .recovered(node, &opened.recovered, &opened.ops, body)?;
    let interrupted = env.oracles.logs.interrupted > interrupted;
    env.probes.hit_if(interrupted, "snapshot_interrupted");
    let recovered = opened.recovered;
    env.probes.hit_if(opened.cut_bytes > 0, "torn_tail_cut");
    let void = |id: &SegmentId| *id < recovered.first_segment;
    let torn = recovered.discard.iter().any(|id| !void(id));
    env.probes.hit_if(torn, "segment_discarded");
    let back = recovered.discard.iter().any(void);
    env.probes.hit_if(back, "deletion_finished_at_the_start");
    env.probes.hit_if(
        recovered.end.sealed && begun_before,
        "started_behind_a_seal",
    );
    env.probes.hit_if(
        recovered.applied.open.is_some(),
        "started_inside_a_transaction",
    );
    if begun_before {
        probe_recovery(env, checkpoint, &recovered, &opened.ops);
    }
    let last = recovered.applied.index.0 + recovered.metas.len() as u64;
    env.note(Note::Started {
        node: number,
        term: recovered.hard.term,
        applied: recovered.applied.index.0,
        last,
        cut_bytes: opened.cut_bytes,
    });
    Ok(Some(recovered))
}

/// Checks entries that are first applied during recovery. A record carries the commit index
/// that arrived with its entry, so a node may recover as applied what no running node has
/// applied.
fn applied_at_the_start(env: &mut Env<'_>, node: usize, opened: &Opened) -> Verdict {
    for row in unseen_rows(env, node, opened) {
        entry_applied(env, node, &row)?;

        env.probes.hit("applied_first_at_a_start");
    }
    Ok(())
}

/// Returns the recovered rows that the node did not apply while running, if no node has applied
/// some of them.
fn unseen_rows(env: &Env<'_>, node: usize, opened: &Opened) -> Vec<Row> {
    let state = &env.oracles.state;
    let applied = opened.recovered.applied.index;
    if state.last().is_some_and(|(last, _)| applied <= last) {
        return Vec::new();
    }
    opened.rows(&env.nodes[node].disk, state.next(node))
}

fn probe_recovery(
    env: &mut Env<'_>,
    checkpoint: bool,
    recovered: &Recovered,
    ops: &[Vec<IndexOp>],
) {
    let probes = &mut env.probes;
    probes.hit_if(checkpoint, "started_from_a_checkpoint");
    probes.hit_if(!checkpoint, "started_without_a_checkpoint");
    let skips = recovered.unindexed.is_some();
    probes.hit_if(skips && checkpoint, "started_far_ahead_of_the_index");
    probes.hit_if(skips && !checkpoint, "started_from_the_bookmark");
    probes.hit_if(!ops.is_empty(), "index_was_behind_the_log");
    let inside = recovered.applied.first() > recovered.begins.max(Index(1));
    probes.hit_if(inside, "started_inside_a_purge");
    let rebuild = !checkpoint && recovered.begins > Index(1);
    probes.hit_if(rebuild, "index_made_anew_from_a_base");
    let uncommitted = !recovered.metas.is_empty();
    probes.hit_if(uncommitted, "started_with_uncommitted_entries");
    probes.hit_if(
        recovered.applied.index.0 == 0,
        "started_with_nothing_applied",
    );
}

/// Whether a node crashes after reading its log. An armed crash may instead move to its first effects.
fn dies_starting(env: &mut Env<'_>, node: usize) -> bool {
    let Some(fault) = process::take_armed(env, node, Moment::Starting) else {
        return false;
    };
    let member = &mut env.nodes[node];
    if member.rng.chance(STARTED_PPM) {
        member
            .armed
            .push((Moment::Effects(member.rng.range(0, EFFECTS_MAX)), fault));
        env.probes.hit("crash_at_first_effects");
        return false;
    }
    env.probes.hit("crash_while_recovering");
    member.disk.crash(env.settings, fault.what.index_loss());
    process::stay_down(env, node, &fault);
    true
}
