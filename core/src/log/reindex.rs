//! Makes the index anew while the log grows: a recovery, a few segments at a time. Each part goes on from the
//! last checkpoint of the part before it.

use std::cell::RefCell;

use super::beginning::beginning;
use super::chore::{CHORE_ROWS_MAX, Done, Place, Settled, Store};
use super::recovery::Recovery;
use crate::planted::{Bug, planted};
use crate::types::{Index, SegmentId};
use crate::version::Version;

/// Segments that one part reads for the first time. The node's puts wait meanwhile.
const SEGMENTS_MAX: u64 = 4;

/// Makes the next part. Error: the new index fails, too.
pub(super) fn reindex(
    log: &Settled,
    store: &mut dyn Store,
    before: Option<SegmentId>,
    durable: Place,
    checkpoint_bytes: u64,
) -> Result<Done, String> {
    if before.is_none() {
        store.clear_index()?;
    }
    let (mut ids, checkpoint) = (store.segments()?, store.checkpoint(Index(u64::MAX))?);
    // The segment that tells of the last purge may lie behind entries that are not applied.
    let durable = if planted(Bug::NewIndexMissesPurge) {
        log.end
    } else {
        durable
    };
    ids.retain(|id| (*id, 0) < durable);
    let begins = beginning(log.cluster, &ids, &mut |id, offset, len| {
        store.read((id, offset), len)
    });
    ids.retain(|id| (*id, 0) < log.end);
    let store = RefCell::new(store);
    let read = |id, offset, len: usize| {
        let len = if id == log.end.0 {
            len.min(log.end.1.saturating_sub(offset) as usize)
        } else {
            len
        };
        store.borrow_mut().read((id, offset), len)
    };
    let mut recovery = Recovery::new(
        log.cluster,
        checkpoint_bytes,
        begins,
        checkpoint,
        Version::LAST,
    );
    let from = recovery.from_segment();
    let to = SegmentId(from.max(before.unwrap_or(from)).0 + SEGMENTS_MAX);
    let (mut ops, mut taken) = (Vec::new(), Ok(()));
    let mut put = |more| {
        ops.extend(more);
        if ops.len() >= CHORE_ROWS_MAX {
            let ops = std::mem::take(&mut ops);
            taken = taken.clone().and_then(|()| store.borrow_mut().put(ops));
        }
    };
    for &id in ids.iter().filter(|id| (from..=to).contains(id)) {
        let mut read = |offset, len| read(id, offset, len);
        if let Err(damage) = recovery.segment(id, 0, id == log.end.0, &mut read, &mut put) {
            return Ok(Done::Stuck(id, damage.to_string()));
        }
    }
    let is_last = to >= log.end.0;
    if is_last && !planted(Bug::NewIndexEndsEarly) && !recovery.commit(log.applied, &mut put) {
        return Ok(Done::Stuck(
            log.end.0,
            format!("the segments end before entry {}", log.applied),
        ));
    }
    let store = store.into_inner();
    taken.and_then(|()| store.put(ops))?;
    if is_last {
        store.resume_index();
    }
    Ok(Done::Reindexed((!is_last).then_some(to)))
}
