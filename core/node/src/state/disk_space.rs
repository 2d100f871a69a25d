//! Handles low disk space. Ingest pauses while there is still space for a purge, which has to write
//! before it can delete.
//!
//! A single full disk does not pause ingest: the other nodes continue, and a leader whose disk
//! fills up transfers leadership. But if the nodes with free space are not a quorum, soon nothing
//! could be committed, and so nothing could be purged.

use std::collections::BTreeSet;

use kingbus_base::types::NodeId;
use kingbus_log::members::Members;

use super::NodeState;
use crate::config::{SEGMENTS_FREE_MIN, SEGMENTS_RESERVED};

/// The members known to have nearly full disks, possibly including this node.
pub(crate) type NearlyFull = BTreeSet<NodeId>;

impl NodeState {
    /// Records the disk's free space, of which an index rebuild still needs `reserved_bytes`.
    pub(crate) fn set_free_bytes(&mut self, bytes: u64, reserved_bytes: u64) {
        self.disk.free_bytes = Some(bytes);
        let left = bytes.saturating_sub(reserved_bytes);
        let is_short = left < self.config.segment_bytes.saturating_mul(SEGMENTS_FREE_MIN);
        self.set_nearly_full(self.config.id, is_short);
    }

    /// Drops the disk state of nodes that are no longer members.
    pub(crate) fn forget_former_disks(&mut self) {
        let mut nearly_full = std::mem::take(&mut self.disk.nearly_full);
        nearly_full.retain(|id| self.is_self_or_member(*id));
        self.disk.nearly_full = nearly_full;
    }

    pub(crate) fn nearly_full_text(&self) -> String {
        let mib = (SEGMENTS_FREE_MIN * self.config.segment_bytes) >> 20;
        let waits = match self.is_short_of_space() {
            true => "ingest is paused",
            false => "ingest pauses if too few nodes have space to form a quorum",
        };
        format!("less than {mib} MiB of disk space is left, and {waits}")
    }

    pub(crate) fn set_nearly_full(&mut self, id: NodeId, is_short: bool) {
        if is_short {
            self.disk.nearly_full.insert(id);
        } else {
            self.disk.nearly_full.remove(&id);
        }
    }

    /// Whether this node's disk is nearly full.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.disk.nearly_full.contains(&self.config.id)
    }

    /// Whether the binlog takes over four fifths of the space that it could, and no limit will stop it.
    pub(crate) fn is_filling_unchecked(&self) -> bool {
        let limits = self.limits();
        let retained = self.retained_bytes();
        self.disk.free_bytes.is_some_and(|free| {
            let is_bounded = limits.free_bytes.is_some()
                || limits
                    .bytes
                    .is_some_and(|bytes| bytes < retained.saturating_add(free));
            !is_bounded && retained / 4 > free
        })
    }

    /// Whether this node rejects entries because its disk is almost exhausted and the others can
    /// commit without it. The leader also purges entries that this node is missing; the resulting
    /// snapshot takes one segment and frees all the others.
    pub(crate) fn must_reserve_space(&self, is_leader: bool) -> bool {
        self.is_disk_exhausted() && !is_leader && !self.is_short_of_space()
    }

    /// Whether this leader must step down to preserve its remaining space, and the `active` nodes
    /// can continue without it.
    pub(crate) fn must_step_down_for_space(&self, active: impl Iterator<Item = NodeId>) -> bool {
        let able = active.filter(|id| !self.disk.nearly_full.contains(id));
        self.is_disk_exhausted() && self.members().is_quorum(&able.collect::<Vec<_>>())
    }

    fn is_disk_exhausted(&self) -> bool {
        let reserved = self.config.segment_bytes.saturating_mul(SEGMENTS_RESERVED);
        self.disk.free_bytes.is_some_and(|free| free < reserved)
    }

    /// Whether the cluster continues without this node because its disk is nearly full.
    pub(crate) fn is_excluded_for_space(&self, id: NodeId) -> bool {
        self.disk.nearly_full.contains(&id) && !self.is_short_of_space()
    }

    /// Whether the nodes with free space are not a quorum.
    pub(crate) fn is_short_of_space(&self) -> bool {
        let nearly_full = &self.disk.nearly_full;
        !nearly_full.is_empty() && !is_quorum_without(self.members(), nearly_full)
    }
}

fn is_quorum_without(members: &Members, nearly_full: &NearlyFull) -> bool {
    let ids = members.iter().map(|member| member.id);
    let others = ids.filter(|id| !nearly_full.contains(id));
    members.is_quorum(&others.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use kingbus_log::members::Member;

    #[test]
    fn one_disk_of_three_may_be_full_and_one_of_one_may_not() {
        let voters = |count| {
            Members::new(
                (1..=count)
                    .map(|id| Member::voter(NodeId(id), "n"))
                    .collect(),
            )
        };
        let full = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
        assert!(is_quorum_without(&voters(3), &full(&[2])));
        assert!(is_quorum_without(&voters(3), &full(&[2, 7])));
        assert!(!is_quorum_without(&voters(3), &full(&[2, 3])));
        assert!(!is_quorum_without(&voters(1), &full(&[1])));
    }
}
