//! Handles low disk space. Ingest pauses while there is still space for a purge, which has to write
//! before it can delete.
//!
//! A single full disk does not pause ingest: the other nodes continue, and a leader whose disk
//! fills up transfers leadership. But if the nodes with free space are not a quorum, soon nothing
//! could be committed, and so nothing could be purged.

use std::collections::BTreeSet;

use kingbus_base::types::NodeId;
use kingbus_log::members::Members;

use crate::Node;
use crate::config::{SEGMENTS_FREE_MIN, SEGMENTS_RESERVED};
use crate::raft::peer::Envelope;

/// The members known to have nearly full disks, possibly including this node.
pub(crate) type NearlyFull = BTreeSet<NodeId>;

impl Node {
    /// Records the disk's free space.
    pub(crate) fn free_bytes(&mut self, bytes: u64) {
        self.disk.free_bytes = Some(bytes);
        let left = bytes.saturating_sub(self.index_needs_bytes());
        let is_short = left < self.config.segment_bytes.saturating_mul(SEGMENTS_FREE_MIN);
        self.note_space(self.config.id, is_short);
    }

    /// Records whether a member's disk is nearly full.
    pub(crate) fn space_of(&mut self, envelope: &Envelope) {
        self.note_space(envelope.from, envelope.nearly_full);
    }

    pub(crate) fn note_space(&mut self, node: NodeId, is_short: bool) {
        if is_short {
            self.disk.nearly_full.insert(node);
        } else {
            self.disk.nearly_full.remove(&node);
        }
    }

    /// Returns by how many bytes the fullest disk falls short of the free space target.
    pub(super) fn short_bytes(&self, free_bytes: u64) -> u64 {
        let others = self
            .reports_of_others()
            .filter_map(|(_, report)| report.free_bytes);
        let least = others.chain(self.disk.free_bytes).min();
        least.map_or(0, |least| free_bytes.saturating_sub(least))
    }

    /// Whether this node's disk is nearly full.
    pub(crate) fn is_nearly_full(&self) -> bool {
        self.disk.nearly_full.contains(&self.config.id)
    }

    /// Whether this node rejects entries because its disk is almost exhausted and the others can
    /// commit without it. The leader also purges entries that this node is missing; the resulting
    /// snapshot takes one segment and frees all the others.
    pub(crate) fn saves_space(&self) -> bool {
        self.disk_is_at_end() && !self.is_leader() && !self.is_short_of_space()
    }

    /// Whether this leader must step down to preserve its remaining space, and the others can
    /// continue without it.
    pub(crate) fn leaves_for_space(&self) -> bool {
        let able = self
            .raft
            .raft
            .prs()
            .iter()
            .filter(|(_, progress)| progress.recent_active);
        let able = able
            .map(|(id, _)| NodeId(*id))
            .filter(|id| !self.disk.nearly_full.contains(id));
        self.disk_is_at_end() && self.members().is_quorum(&able.collect::<Vec<_>>())
    }

    fn disk_is_at_end(&self) -> bool {
        let reserved = self.config.segment_bytes.saturating_mul(SEGMENTS_RESERVED);
        self.disk.free_bytes.is_some_and(|free| free < reserved)
    }

    /// Whether the cluster continues without this node because its disk is nearly full.
    pub(crate) fn does_without(&self, node: NodeId) -> bool {
        self.disk.nearly_full.contains(&node) && !self.is_short_of_space()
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
