//! Reads from disks that may be corrupt, checks how nodes react, and restarts those that give up.

use bytes::Bytes;
use kingbus_api::states::DiskState;
use kingbus_api::status::Status;
use kingbus_base::types::{Slice, Span};
use kingbus_log::{RECORD_HEADER_LEN, RecordHeader, record_start};
use kingbus_node::io::{DiskInput, Input};

use super::clock::catch_up;
use super::step;
use crate::engine::shell::process;
use crate::engine::trace::Note;
use crate::engine::{Env, ProcessId, node_id};
use crate::models::bugs::ModelBug;
use crate::models::disk::open::Opened;
use crate::oracles::{
    Verdict, Violation, a_corrupt_disk_is_reported, a_crash_is_not_corruption, cannot_read,
    check_intact_disk_accepted, corruption_is_detected_at_startup,
};
use crate::schedule::{BadReads, CLUSTER};

/// The operator restarts a node with a corrupt disk after this delay.
const RESTART_US: u64 = 2_000_000;
/// The share of failed reads on a faulty disk after which writes fail too.
const BROKEN_PPM: u64 = 300_000;

/// Reads the stored events for a client. Returns `None` if they are unreadable.
pub(crate) fn read_slice(env: &mut Env<'_>, node: usize, slice: Option<Slice>) -> Option<Bytes> {
    let Some(Slice { span, from, to }) = slice else {
        return Some(Bytes::new());
    };
    let body = read_body(env, node, span, "unreadable_for_a_replica")?;
    Some(body.slice(from as usize..to as usize))
}

/// Reads a record's body. On an error, hits the probe and notifies the node.
pub(super) fn read_body(
    env: &mut Env<'_>,
    node: usize,
    span: Span,
    probe: &'static str,
) -> Option<Bytes> {
    match env.nodes[node].disk.read_body(span, env.settings) {
        Ok(body) => {
            env.probes
                .hit_if(body.is_none(), "purged_while_it_was_read");
            body
        }
        Err(text) => {
            env.probes.hit(probe);
            // The node hears of it after its current effects.
            let process = env.process(node);
            env.in_stream(env.stream.id, move |env| {
                catch_up(env, process)?;
                if env.runs(process) {
                    body_unreadable(env, node, span, text)
                } else {
                    Ok(())
                }
            });
            None
        }
    }
}

/// Notifies a node that a body is unreadable or that its whole disk has failed.
fn body_unreadable(env: &mut Env<'_>, node: usize, span: Span, text: String) -> Verdict {
    let member = &mut env.nodes[node];

    if member.disk.bad_reads.is_some() && member.rng.chance(BROKEN_PPM) {
        give_up(env, node, &text);
        return step(
            env,
            env.process(node),
            Input::Disk(DiskInput::Corrupt { text }),
        );
    }
    let head = member
        .disk
        .segments
        .range(span.segment, record_start(span).1, RECORD_HEADER_LEN);
    if RecordHeader::parse(&head).is_some_and(|header| header.index >= env.oracles.state.next(node))
    {
        member.process.may_give_up = true;
    }
    step(
        env,
        env.process(node),
        Input::Disk(DiskInput::Unreadable { span, text }),
    )
}

/// Records that a node no longer trusts its disk.
pub(crate) fn give_up(env: &mut Env<'_>, node: usize, text: &str) {
    if std::mem::replace(&mut env.nodes[node].corrupt, true) {
        return;
    }
    let process = env.process(node);
    env.schedule_task(RESTART_US, None, move |env| restart_corrupt(env, process));
    env.probes
        .hit_if(env.is_leader(node), "leader_found_damage");
    env.note(Note::Corrupt {
        node: node_id(node).0,
        text: text.to_owned(),
    });
}

/// Recovers the log. Returns `None` if the node correctly rejects its disk.
pub(super) fn open(env: &mut Env<'_>, node: usize) -> Result<Option<Opened>, Violation> {
    let checkpoint_bytes = env.settings.checkpoint_bytes;
    let supported_version = env.nodes[node].supported_version;
    let disk = &mut env.nodes[node].disk;
    if env.plant != Some(ModelBug::OpenedUnsynced) {
        disk.sync_all();
    }
    let from = disk.read_from(CLUSTER, checkpoint_bytes);
    let corrupt_range = disk.segments.visible_corruption(from);
    let bad_reads = disk.bad_reads == Some(BadReads::Failing);
    match disk.open(CLUSTER, checkpoint_bytes, supported_version) {
        Ok(opened) => {
            let is_known = opened.recovered.passed.is_some();
            env.probes.hit_if(is_known, "damage_passed_at_start");
            let corrupt_range = corrupt_range
                .filter(|_| !is_known && !disk.segments.is_patched())
                .map(|corrupt_range| format!("{corrupt_range:?}"));
            corruption_is_detected_at_startup(node, corrupt_range).map(|()| Some(opened))
        }
        Err(corruption) if corruption.later => {
            cannot_read(node, &format!("cannot start: {corruption}"))
        }
        Err(corruption) if corrupt_range.is_some() || bad_reads => {
            env.probes.hit("damage_found_at_start");
            give_up(env, node, &corruption.to_string());

            Ok(None)
        }
        Err(corruption) => a_crash_is_not_corruption(node, &corruption.to_string()),
    }
}

/// Restarts a node with a corrupt disk, in case only the reads were faulty. After the fault phase, the
/// operator first restores the lost data.
pub(crate) fn restart_corrupt(env: &mut Env<'_>, process: ProcessId) -> Verdict {
    let node = process.node;
    if env.process(node) != process || !env.nodes[node].corrupt {
        return Ok(());
    }
    if env.machine(node).paused > 0 {
        env.schedule_task(RESTART_US, None, move |env| restart_corrupt(env, process));
        return Ok(());
    }
    if env.timeline.is_healed() {
        env.probes.hit("damaged_node_mended");
        env.nodes[node].disk.segments.repair();
    }
    if env.nodes[node].is_running() {
        process::close(env, node)?;
    }
    process::start(env, node)?;
    env.probes
        .hit_if(!env.nodes[node].corrupt, "damaged_node_back");
    Ok(())
}

/// Checks the disk state in a node's status.
pub(crate) fn check_disk_state(env: &mut Env<'_>, node: usize, status: &Status) -> Verdict {
    let says = status.disk.state == DiskState::Corrupt;
    if says && env.nodes[node].process.may_give_up {
        give_up(env, node, status.disk.error.as_deref().unwrap_or_default());
    }
    let member = &env.nodes[node];
    if member.corrupt || (member.wiped && says) {
        a_corrupt_disk_is_reported(status)
    } else {
        check_intact_disk_accepted(status)
    }
}
