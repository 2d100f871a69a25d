//! Divides a node's memory and disk among its streams. The default stream has its own budgets.

use std::collections::BTreeMap;

use kingbus_api::streams::CopyStatus;
use kingbus_base::types::StreamId;

/// The busy streams share this much cache, and as much again for binlog that is not committed yet.
const POOL_BYTES: usize = 64 << 20;

/// While commits are queueing, the busy streams share this much uncommitted binlog.
const CONGESTED_POOL_BYTES: usize = 256 << 10;

/// The smallest share of that pool.
const CONGESTED_BYTES_MIN: usize = 32 << 10;

/// More does not make one stream faster.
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

/// What one stream may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Share {
    pub cache_bytes: usize,
    pub uncommitted_bytes: usize,
    /// What remains of that while commits are queueing.
    pub uncommitted_bytes_min: usize,
    pub segment_bytes: u64,
    /// The free disk space, less what is reserved for the other streams.
    pub free_bytes: u64,
}

impl Share {
    /// The share of a small and quiet stream.
    pub const MIN: Share = Share {
        cache_bytes: 128 << 10,
        uncommitted_bytes: 128 << 10,
        uncommitted_bytes_min: 128 << 10,
        segment_bytes: 8 << 20,
        free_bytes: u64::MAX,
    };
}

/// For each stream, the size of its log in the last round and the rounds for which it stays busy.
#[derive(Debug, Default)]
pub(crate) struct Shares(BTreeMap<StreamId, (u64, u8)>);

impl Shares {
    pub(crate) fn divide(
        &mut self,
        running: &[(StreamId, &CopyStatus)],
        free_bytes: u64,
        segment_bytes_max: u64,
    ) -> Vec<(StreamId, Share)> {
        let activity = running.iter().map(|(id, status)| {
            let rounds = self.0.get(id).map_or(0, |(before, rounds)| {
                match status.log_bytes >= before + BUSY_BYTES {
                    true => BUSY_ROUNDS,
                    false => rounds.saturating_sub(1),
                }
            });
            (*id, (status.log_bytes, rounds))
        });
        self.0 = activity.collect();
        let is_busy = |id: &StreamId| self.0[id].1 > 0;
        let busy = running.iter().filter(|(id, _)| is_busy(id)).count();
        let memory = (POOL_BYTES / busy.max(1)).min(STREAM_BYTES_MAX);
        let segment = |status: &CopyStatus| {
            let wanted =
                (status.summary.retained_bytes / SEGMENT_DIVISOR).max(Share::MIN.segment_bytes);
            segment_bytes_max.min(1 << wanted.ilog2())
        };
        let segments: u64 = running.iter().map(|(_, status)| segment(status)).sum();
        let reserve = PURGE_SEGMENTS * segments + DEFAULT_SEGMENTS * segment_bytes_max;
        let shares = running.iter().map(|(id, status)| {
            let memory = if is_busy(id) { memory } else { 0 };
            let own_reserve = PURGE_SEGMENTS * segment(status);
            (
                *id,
                Share {
                    cache_bytes: memory.max(Share::MIN.cache_bytes),
                    uncommitted_bytes: memory.max(Share::MIN.uncommitted_bytes),
                    uncommitted_bytes_min: match is_busy(id) {
                        true => (CONGESTED_POOL_BYTES / busy).max(CONGESTED_BYTES_MIN),
                        false => Share::MIN.uncommitted_bytes_min,
                    },
                    segment_bytes: segment(status),
                    free_bytes: free_bytes.saturating_sub(reserve - own_reserve),
                },
            )
        });
        shares.collect()
    }
}
