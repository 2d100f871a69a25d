//! Rebuilds the index while the log grows, by running recovery over a few segments at a time. Each
//! step resumes from the last checkpoint of the previous step.

use std::cell::RefCell;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, SegmentId};
use kingbus_base::version::Version;
use serde::{Deserialize, Serialize};

use super::job::{Done, JOB_ROWS_MAX, LogPosition, StableLog, Store};
use super::log_start::find_log_start;
use super::recovery::Recovery;
use crate::error::LogError;
use crate::state::base::Base;
use crate::state::index::IndexOp;

/// Maximum new segments per step. The node's index writes wait during a step.
const SEGMENTS_MAX: u64 = 4;

/// The progress of an index rebuild.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reindexed {
    /// The last segment that was read.
    pub last: SegmentId,
    /// Segments before this one have only purged entries. They provide no checkpoint to resume
    /// from, and are not deleted until the index exists.
    pub needed: SegmentId,
}

/// Runs the next step. Fails if the new index fails too.
pub(super) fn reindex(
    log: &StableLog,
    store: &mut dyn Store,
    before: Option<Reindexed>,
    durable: LogPosition,
    checkpoint_bytes: u64,
) -> Result<Done, LogError> {
    if before.is_none() {
        store.clear_index()?;
    }
    let (mut ids, checkpoint) = (store.segments()?, store.checkpoint(Index(u64::MAX))?);
    // The segment that records the last purge may come after unapplied entries.
    let durable = if injected(Bug::NewIndexMissesPurge) {
        log.end
    } else {
        durable
    };
    ids.retain(|id| (*id, 0) < durable);
    let begins = find_log_start(log.cluster, &ids, &mut |id, offset, len| {
        store.read((id, offset), len)
    });
    ids.retain(|id| (*id, 0) < log.end);
    let base = begins.as_ref().and_then(|begins| begins.base.as_ref());
    let first = base.map(Base::first);
    let store = RefCell::new(store);
    let read = |id, offset, len: usize| {
        let len = if id == log.end.0 {
            len.min(log.end.1.saturating_sub(offset) as usize)
        } else {
            len
        };
        store.borrow_mut().read((id, offset), len)
    };
    let indexed = checkpoint
        .as_ref()
        .map_or(SegmentId(0), |checkpoint| checkpoint.segment);
    let mut recovery = Recovery::new(
        log.cluster,
        checkpoint_bytes,
        begins,
        checkpoint,
        Version::LAST,
    );
    let mut needed = before.map_or(SegmentId(0), |before| before.needed);
    if recovery.makes_index() {
        // A purge may have overtaken the index.
        needed = needed.max(indexed).max(recovery.from_segment());
    }
    let from = if recovery.makes_index() {
        needed
    } else {
        recovery.from_segment()
    };
    let to = SegmentId(before.map_or(from, |before| before.last.max(from)).0 + SEGMENTS_MAX);
    let (mut ops, mut taken) = (Vec::new(), Ok(()));
    let mut put = |more| {
        ops.extend(more);
        if ops.len() >= JOB_ROWS_MAX {
            let ops = std::mem::take(&mut ops);
            if taken.is_ok() {
                taken = store.borrow_mut().put(ops);
            }
        }
    };
    for &id in ids.iter().filter(|id| (from..=to).contains(id)) {
        let mut read = |offset, len| read(id, offset, len);
        if let Err(corruption) = recovery.segment(id, 0, id == log.end.0, &mut read, &mut put) {
            return Ok(Done::Stuck(id, corruption.to_string()));
        }
        // A lost write looks like a torn tail. An entry that it overwrote must not be treated as
        // applied.
        if id == log.end.0 && !recovery.reaches(log.end) {
            let what = format!("segment {id} ends before offset {}", log.end.1);
            return Ok(Done::Stuck(id, what));
        }
        if recovery.makes_index() && first.is_some_and(|first| recovery.last() < first) {
            needed = SegmentId(id.0 + 1);
        }
    }
    let is_last = to >= log.end.0;
    if is_last && !recovery.commit(log.applied, &mut put) {
        return Ok(Done::Stuck(
            log.end.0,
            format!("the segments end before entry {}", log.applied),
        ));
    }
    // The index missed any purge or snapshot that the node reported during the rebuild.
    ops.extend(first.filter(|_| is_last).map(IndexOp::Forget));
    let store = store.into_inner();
    taken.and_then(|()| store.put(ops))?;
    if is_last {
        store.resume_index();
    }
    Ok(Done::Reindexed(
        (!is_last).then_some(Reindexed { last: to, needed }),
    ))
}
