//! Divides a node's memory and disk among its streams.

use std::collections::BTreeMap;

use kingbus_api::streams::CopyStatus;
use kingbus_base::types::StreamId;

/// All streams divide this much cache, and as much again for binlog that is not committed yet.
const BASE_POOL_BYTES: usize = 32 << 20;

/// The busy streams divide this much instead.
const BUSY_POOL_BYTES: usize = 64 << 20;

/// While commits are queueing, the busy streams still share this much uncommitted binlog. That keeps
/// their writes large, and the disk's scheduler keeps them out of the way.
const CONGESTED_POOL_BYTES: usize = 24 << 20;

/// If all logs grow by less than this in a round, the queue is probably in a slow link, where it delays
/// every stream. The pool is then much smaller.
const SLOW_GROWTH_BYTES: u64 = 24 << 20;
const SLOW_POOL_BYTES: usize = 256 << 10;

/// The smallest share of either pool.
const CONGESTED_BYTES_MIN: usize = 32 << 10;

/// More uncommitted binlog does not make one stream faster.
const STREAM_BYTES_MAX: usize = 16 << 20;

/// A stream is busy if its log has grown by this much in a round, and for this many rounds after it.
const BUSY_BYTES: u64 = 128 << 10;
const BUSY_ROUNDS: u8 = 4;

/// Segments are preallocated, so they grow with the log: each is at most this fraction of it.
const SEGMENT_DIVISOR: u64 = 16;

/// The segments that a purge may have to write before it can delete any.
const PURGE_SEGMENTS: u64 = 2;

/// The full-size segments that are left for the default stream, without which no stream can be deleted.
const DEFAULT_SEGMENTS: u64 = 4;

/// All streams divide this many open segments, whether they are busy or not.
const OPEN_SEGMENTS: usize = 32;

/// Together, the quiet streams check the free space at most this often.
const SPACE_CHECK_GAP_MS: u64 = 20;

/// What one stream may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    /// Whether the node runs no other stream.
    pub is_alone: bool,
    pub cache_bytes: usize,
    pub uncommitted_bytes: usize,
    /// What remains of that while commits are queueing.
    pub uncommitted_bytes_min: usize,
    pub segment_bytes: u64,
    pub open_segments: usize,
    /// The disk space that it must leave to the other streams.
    pub reserved_bytes: u64,
    /// The interval between its checks of the free space.
    pub space_check_ms: u64,
}

impl Share {
    /// The share of a stream that has just started.
    pub const MIN: Share = Share {
        is_alone: false,
        cache_bytes: 128 << 10,
        uncommitted_bytes: 128 << 10,
        uncommitted_bytes_min: 128 << 10,
        segment_bytes: 8 << 20,
        open_segments: 4,
        reserved_bytes: 0,
        // At most a segment or two is written in this time.
        space_check_ms: 500,
    };
}

/// For each stream, the size of its log in the last round and the rounds for which it stays busy.
#[derive(Debug, Default)]
pub(crate) struct Shares(BTreeMap<StreamId, (u64, u8)>);

impl Shares {
    /// Whether a stream has started or stopped since the last round.
    pub(crate) fn is_outdated(&self, running: &[(StreamId, &CopyStatus)]) -> bool {
        self.0.keys().ne(running.iter().map(|(id, _)| id))
    }

    pub(crate) fn divide(
        &mut self,
        running: &[(StreamId, &CopyStatus)],
        segment_bytes_max: u64,
    ) -> Vec<(StreamId, Share)> {
        let congested_pool = if self.observe(running) < SLOW_GROWTH_BYTES {
            SLOW_POOL_BYTES
        } else {
            CONGESTED_POOL_BYTES
        };
        let is_busy = |id: &StreamId| self.0[id].1 > 0;
        let busy = running.iter().filter(|(id, _)| is_busy(id)).count();
        let segment = |status: &CopyStatus| {
            let wanted =
                (status.summary.retained_bytes / SEGMENT_DIVISOR).max(Share::MIN.segment_bytes);
            segment_bytes_max.min(1 << wanted.ilog2())
        };
        let named = running.iter().filter(|(id, _)| *id != StreamId::DEFAULT);
        let segments: u64 = named.map(|(_, status)| segment(status)).sum();
        let reserve = PURGE_SEGMENTS * segments + DEFAULT_SEGMENTS * segment_bytes_max;
        let shares = running.iter().map(|(id, status)| {
            let mut share = even_share(running.len(), is_busy(id).then_some(busy));
            if is_busy(id) && !share.is_alone {
                share.uncommitted_bytes_min =
                    (congested_pool / busy).clamp(CONGESTED_BYTES_MIN, share.uncommitted_bytes);
            }
            if *id == StreamId::DEFAULT {
                share.segment_bytes = segment_bytes_max;
            } else {
                share.segment_bytes = segment(status);
                share.reserved_bytes = reserve - PURGE_SEGMENTS * share.segment_bytes;
            }
            (*id, share)
        });
        shares.collect()
    }

    /// Returns by how much the logs have grown.
    fn observe(&mut self, running: &[(StreamId, &CopyStatus)]) -> u64 {
        let mut growth = 0;
        let activity = running.iter().map(|(id, status)| {
            let (before, rounds) = *self.0.get(id).unwrap_or(&(status.log_bytes, 0));
            let grown = status.log_bytes.saturating_sub(before);
            growth += grown;
            let rounds = if grown >= BUSY_BYTES {
                BUSY_ROUNDS
            } else {
                rounds.saturating_sub(1)
            };
            (*id, (status.log_bytes, rounds))
        });
        self.0 = activity.collect();
        growth
    }
}

/// Returns the share of one of `streams`. `busy` counts the busy ones, if it is among them.
fn even_share(streams: usize, busy: Option<usize>) -> Share {
    let memory = (BASE_POOL_BYTES / streams).max(Share::MIN.cache_bytes);
    let mut share = Share {
        is_alone: streams == 1,
        cache_bytes: memory,
        open_segments: (OPEN_SEGMENTS / streams).max(Share::MIN.open_segments),
        ..Share::MIN
    };
    if let Some(busy) = busy {
        share.cache_bytes = memory.max((BUSY_POOL_BYTES / busy).min(BASE_POOL_BYTES));
    } else {
        share.space_check_ms = share
            .space_check_ms
            .max(streams as u64 * SPACE_CHECK_GAP_MS);
    }
    share.uncommitted_bytes = share.cache_bytes.min(STREAM_BYTES_MAX);
    share.uncommitted_bytes_min = share.uncommitted_bytes;
    share
}
