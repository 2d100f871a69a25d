//! Executes a node's disk effects, and shows the oracles what it writes and applies.

use bytes::Bytes;
use kingbus_base::types::SegmentId;
use kingbus_base::version::Version;
use kingbus_log::chunk::Part;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{Content, IndexOp, Row};
use kingbus_log::{Kind, RecordHeader};
use kingbus_node::io::{DiskEffect, DiskInput, Input};

use super::corruption::read_body;
use super::step;
use crate::engine::shell::process;
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Channel, Env, ProcessId, node_id};
use crate::oracles::{
    Verdict, applied_is_durable, checkpoints_read_back, write_sequence_numbers_increase,
};
use crate::schedule::Moment;

/// Covers one health report, and the delay between a proposal and its write.
const WINDOW_US: u64 = 1_500_000;
/// The maximum number of disk reads between the leader's decision to purge and the proposal.
const READS_MAX: u64 = 12;

pub(crate) fn execute(env: &mut Env<'_>, process: ProcessId, effect: DiskEffect) -> Verdict {
    let node = process.node;
    let member = &mut env.nodes[node];
    match effect {
        DiskEffect::Create {
            segment,
            len,
            previous_end,
        } => {
            if let Some(end) = previous_end {
                member.disk.segments.assert_sealed_at(end);
            }
            member.disk.segments.create(segment, len);
            env.probes.hit("segment_made");
        }
        DiskEffect::Write {
            seq,
            segment,
            offset,
            parts,
            sync,
        } => {
            write_sequence_numbers_increase(node, seq, member.process.last_seq)?;
            member.process.last_seq = seq;
            member.disk.write(seq, segment, offset, &parts, sync);
            let is_padding = |part: &Bytes| {
                RecordHeader::parse(part).is_some_and(|header| header.kind == Kind::Padding)
            };
            env.probes
                .hit_if(parts.iter().any(is_padding), "long_body_padded");
            env.probes.hit_if(member.disk.full, "write_waits_for_space");
            let len = parts.iter().map(|part| part.len() as u64).sum();
            env.note(Note::Wrote {
                node: node_id(node).0,
                seq,
                segment: segment.0,
                offset,
                len,
                sync,
            });
            log_written(env, node, seq, (segment, offset, len))?;
            begin_sync(env, node);
            crash_while_syncing(env, node);
        }
        DiskEffect::Index(ops) => index(env, node, ops)?,
        DiskEffect::Forget { before } => segments_forgotten(env, node, before)?,
        // The repair workload runs these.
        DiskEffect::Job(_) => {}
        question => {
            let us = member.disk.read_us(env.settings);
            env.in_process(process, Channel::Read, us, move |env| {
                answer(env, node, question)
            });
        }
    }
    Ok(())
}

pub(crate) fn begin_sync(env: &mut Env<'_>, node: usize) {
    let member = &mut env.nodes[node];
    if let Some(us) = member.disk.begin_sync(env.settings) {
        member.process.syncing_us = env.now_us;
        env.in_process(env.process(node), Channel::Sync, us.max(1), move |env| {
            synced(env, node)
        });
    }
}

/// Lets a hung `fdatasync` complete.
pub(crate) fn unstick(env: &mut Env<'_>, node: usize) {
    let disk = &mut env.nodes[node].disk;
    disk.stuck = disk.stuck.saturating_sub(1);
    env.in_process(env.process(node), Channel::Sync, 0, move |env| {
        synced(env, node)
    });
}

fn synced(env: &mut Env<'_>, node: usize) -> Verdict {
    let member = &mut env.nodes[node];
    if member.disk.stuck > 0 {
        return Ok(());
    }
    let Some(seq) = member.disk.end_sync() else {
        return Ok(());
    };
    let struck = member.disk.segments.struck.take();
    env.probes.hit_if(struck == Some(false), "write_lost");
    env.probes.hit_if(struck == Some(true), "write_misdirected");
    if !member.disk.lies {
        env.oracles.logs.synced(node, seq);
    }
    env.note(Note::Synced {
        node: node as u64 + 1,
        seq,
    });
    step(
        env,
        env.process(node),
        Input::Disk(DiskInput::Written { seq }),
    )?;
    begin_sync(env, node);
    Ok(())
}

fn crash_while_syncing(env: &mut Env<'_>, node: usize) {
    if env.nodes[node].disk.is_syncing()
        && let Some(fault) = process::take_armed(env, node, Moment::Syncing)
    {
        env.probes.hit("crash_while_syncing");
        let member = &mut env.nodes[node];
        let us = member.rng.range(0, 2_000 + member.disk.slow_us);
        process::crash_after(env, node, us, fault);
    }
}

fn answer(env: &mut Env<'_>, node: usize, question: DiskEffect) -> Verdict {
    if !matches!(question, DiskEffect::ReadBody { .. }) {
        let member = &mut env.nodes[node];
        // A shell answers in order, so a failure never overtakes the notification that the
        // index was rebuilt.
        if !member.process.has_job && member.disk.index_fails() {
            env.probes.hit("index_given_up");
            let failed = DiskInput::IndexFailed("it cannot be read".to_owned());
            return step(env, env.process(node), Input::Disk(failed));
        }
        // Neither does a reply from the new index. The node retries once it has been notified.
        if member.disk.index_failed || member.process.is_reindexed {
            return Ok(());
        }
    }
    let answer = if let DiskEffect::ReadBody { token, span } = question {
        let Some(body) = read_body(env, node, span, "unreadable_for_a_cursor") else {
            return Ok(());
        };
        Some(DiskInput::Body { token, body })
    } else {
        let disk = &env.nodes[node].disk;
        disk.answer(&question, env.settings)
    };
    probe_jump(env, node, &question, &answer);
    let rows = matches!(answer, Some(DiskInput::Rows { .. }));
    env.probes.hit_if(rows, "rows_read");
    match answer {
        Some(answer) => step(env, env.process(node), Input::Disk(answer)),
        None => Ok(()),
    }
}

/// Hits the probes for a cursor that jumps over a gap, as opposed to one that is starting.
fn probe_jump(env: &mut Env<'_>, node: usize, question: &DiskEffect, answer: &Option<DiskInput>) {
    let DiskEffect::FindCheckpoint { from, .. } = *question else {
        return;
    };
    let Some(DiskInput::Checkpoint {
        checkpoint: Some(checkpoint),
        ..
    }) = answer
    else {
        return;
    };
    let starts = from <= env.oracles.purges.first(node);
    if starts || checkpoint.applied.visible() < from {
        return;
    }
    let file = env.nodes[node].disk.index.file(from);
    let other = file != checkpoint.applied.file;
    env.probes.hit("hole_jumped_over");
    env.probes
        .hit_if(other, "hole_jumped_over_into_another_file");
}

fn log_written(
    env: &mut Env<'_>,
    node: usize,
    seq: u64,
    (segment, offset, len): (SegmentId, u64, u64),
) -> Verdict {
    let logs = &env.oracles.logs;
    let before = (logs.overwritten, logs.overwritten_early, logs.came_back);
    let segments = &env.nodes[node].disk.segments;
    let written = segments.records(segment, offset, len);
    let process = &mut env.nodes[node].process;
    for (header, _) in &written {
        process.commit_written = process.commit_written.max(header.commit);
        process.is_sealed = header.kind == Kind::Seal;
    }
    for (header, body) in written
        .iter()
        .filter(|(header, _)| header.kind == Kind::Entry)
    {
        check_proposal(env, node, header, body)?;
    }
    let restored = env.oracles.wrote(node, seq, offset, &written)?;
    if let Some(base) = restored {
        env.probes.hit("snapshot_restored");
        env.nodes[node].process.has_refused_source &= base.applied.catalog.refusal.is_some();
        env.note(Note::Restored {
            node: node as u64 + 1,
            index: base.applied.index.0,
        });
    }
    let logs = &env.oracles.logs;
    let probes = &mut env.probes;
    probes.hit_if(logs.overwritten > before.0, "log_tail_replaced");
    probes.hit_if(
        logs.overwritten_early > before.1,
        "log_tail_replaced_before_it_was_durable",
    );
    probes.hit_if(logs.came_back > before.2, "replaced_entry_came_back");
    Ok(())
}

/// Shows the workloads an entry that a leader proposes on its own authority.
///
/// The leader decides on what it knew a moment earlier. It is therefore held only to facts that were true
/// throughout a window before the write, in which it was healthy.
fn check_proposal(env: &mut Env<'_>, node: usize, header: &RecordHeader, body: &[u8]) -> Verdict {
    let is_author = env.oracles.elections.last() == Some((header.term.0, node))
        || env.oracles.members.is_alone(node) && env.nodes[node].reported.leads;
    let delay_us = env.settings.delay_us_max * if env.settings.slow_ppm > 0 { 100 } else { 1 };
    let since_us = env
        .now_us
        .saturating_sub(WINDOW_US + READS_MAX * env.settings.read_us_max + delay_us);
    if !is_author || env.nodes[node].impaired.unhealthy_us >= since_us {
        return Ok(());
    }
    env.call_all(|workload, env| workload.on_proposal(env, node, since_us, body))
}

fn index(env: &mut Env<'_>, node: usize, ops: Vec<IndexOp>) -> Verdict {
    for op in &ops {
        match op {
            IndexOp::Row(row) => row_applied(env, node, row)?,
            IndexOp::File(_) => env.probes.hit("binlog_file_begun"),
            IndexOp::Checkpoint(checkpoint) => {
                env.probes.hit("checkpoint_made");
                checkpoints_read_back(checkpoint)?;
            }
            IndexOp::Forget(before) => {
                env.oracles.purges.rows_forgotten(node, *before)?;
            }
        }
    }
    env.nodes[node].disk.put(ops, env.settings);
    Ok(())
}

fn row_applied(env: &mut Env<'_>, node: usize, row: &Row) -> Verdict {
    let aborted = env.oracles.history.aborted;
    entry_applied(env, node, row)?;

    if env.nodes[node].is_running() && !env.nodes[node].disk.lies {
        applied_is_durable(node, row, &env.oracles.logs)?;
    }
    let index = row.index.0;
    let term = row.term.0;
    let crc = env.oracles.state.crc(row.index);
    env.probes.hit_if(
        env.oracles.history.aborted > aborted,
        "transaction_given_up",
    );
    let (void, part) = match &row.content {
        Content::Chunk(chunk) => (chunk.void, Some(chunk.part)),
        _ => (false, None),
    };
    env.probes.hit_if(void, "chunk_void");
    env.note(Note::Applied {
        node: node as u64 + 1,
        index,
        term,
        crc,
        void,
    });
    let continues = matches!(part, Some(Part::First | Part::Middle));
    let segment = continues.then_some(row.span.segment);
    let before = std::mem::replace(&mut env.nodes[node].process.part_in, segment);
    let across = part.is_some() && before.is_some_and(|before| before != row.span.segment);
    env.probes.hit_if(across, "transaction_across_segments");
    if continues {
        env.probes.hit("part_applied");
        if let Some(fault) = process::take_armed(env, node, Moment::Inside) {
            env.probes.hit("crash_inside_a_transaction");
            process::crash_after(env, node, 1, fault);
        }
    }
    Ok(())
}

pub(super) fn entry_applied(env: &mut Env<'_>, node: usize, row: &Row) -> Verdict {
    let body = env.nodes[node].disk.row_body(row);
    let first_before = env.oracles.purges.first(node);
    let is_first = env
        .oracles
        .state
        .last()
        .is_none_or(|(last, _)| last < row.index);
    env.oracles.applied(node, row, &body, env.sources)?;
    env.probes
        .hit_if(env.oracles.purges.first(node) > first_before, "purged");
    let members = (row.content == Content::Members).then_some(&body[..]);
    env.oracles.members.applied(node, row.index, members)?;
    let command = match row.content {
        Content::Command => Command::decode(&body, Version::LAST).ok(),
        _ => None,
    };
    let entry = AppliedEntry {
        node,
        row,
        command,
        is_first,
    };
    env.call_all(|workload, env| workload.on_applied(env, &entry))
}

fn segments_forgotten(env: &mut Env<'_>, node: usize, before: SegmentId) -> Verdict {
    let disk = &mut env.nodes[node].disk;
    env.oracles.forgets(node, before, disk)?;
    for _ in 0..disk.forget(before) {
        env.probes.hit("segment_deleted");
    }
    env.note(Note::Deleted {
        node: node as u64 + 1,
        before: before.0,
    });
    Ok(())
}
