//! Ends the grace of lagging readers early, before the binlog that they pin stalls ingest.

use kingbus_log::state::index::BinlogFile;

use super::{RetentionHandler, SETTLED_MS};
use crate::config::{SEGMENT_BYTES_DEFAULT, SEGMENTS_FREE_MIN};

/// The grace ends at this share of the quota. The rest takes what arrives during the purge.
const QUOTA_GRACE_PERCENT: u64 = 90;

/// The grace ends unless a quorum has this many segments free.
const GRACE_SEGMENTS_FREE_MIN: u64 = 2 * SEGMENTS_FREE_MIN;

impl RetentionHandler<'_> {
    /// Returns how many bytes must be purged even if they are pinned.
    pub(super) fn pressure_bytes(&self) -> u64 {
        let allowed = self
            .node
            .quota_bytes()
            .map_or(u64::MAX, |quota| quota / 100 * QUOTA_GRACE_PERCENT);
        let over_quota = self.node.retained_bytes().saturating_sub(allowed);
        over_quota.max(self.disk_pressure_bytes())
    }

    /// Whether a purge of fewer files than those before `files[at]` would not relieve the pressure.
    pub(super) fn is_space_needed(
        &self,
        files: &[BinlogFile],
        at: usize,
        pressure_bytes: u64,
    ) -> bool {
        let freed = files[..at].last().map_or(0, |file| self.freed_bytes(file));
        pressure_bytes > 0 && freed < pressure_bytes.max(self.node.config.segment_bytes)
    }

    fn disk_pressure_bytes(&self) -> u64 {
        let node = self.node;
        if self.retention.purged.after_ms(SETTLED_MS) > node.now {
            return 0;
        }
        let free_bytes = |id| {
            if id == node.config.id {
                return node.disk.free_bytes;
            }
            self.health
                .report_of(id)?
                .free_bytes
                .filter(|_| self.health.is_reachable(node, id))
        };
        let mut free: Vec<u64> = node.members().voters().filter_map(free_bytes).collect();
        free.sort_unstable();
        // A stream with small segments shares its disk with others that stall sooner.
        let catalog = &node.applied.catalog;
        let mut segment_bytes = node.config.segment_bytes;
        if catalog.placement.version > 0 || !catalog.registry.streams.is_empty() {
            segment_bytes = segment_bytes.max(SEGMENT_BYTES_DEFAULT);
        }
        let wanted = segment_bytes.saturating_mul(GRACE_SEGMENTS_FREE_MIN);
        let of_quorum = free.iter().nth_back(node.members().voters().count() / 2);
        of_quorum.map_or(0, |free| wanted.saturating_sub(*free))
    }
}
