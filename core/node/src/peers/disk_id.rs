//! Detects wiped or replaced disks. Such a node has lost its Raft state, both acknowledged entries
//! and votes, and must not continue under its node ID.
//!
//! A member is therefore identified by its node ID together with its disk ID. The log records the
//! disk ID of every voter, and each message carries the disk IDs of both ends: the sender's, and
//! the receiver's as the sender knows it. Messages from a different disk are dropped. A node that
//! others know by a different disk ID has been wiped; it reports this, and rejoins under a new node
//! ID.
//!
//! The configuration file that bootstraps a cluster cannot contain disk IDs. Until the log has
//! them, a leader needs the votes of all voters, which guarantees that any node with a longer log
//! takes part. The leader then writes the voters' disk IDs to the log.

use std::collections::BTreeMap;

use kingbus_base::types::{DiskId, NodeId};
use kingbus_log::members::Members;
use serde::Serialize;

use super::{Peers, Rejection};
use crate::consensus::Consensus;
use crate::consensus::envelope::Envelope;
use crate::state::NodeState;

/// Advice for the operator.
const REJOIN_ADVICE: &str = "Run `kingbus members rejoin` on it, after a restart with an empty data \
    directory if it has any data";

/// The disk IDs and votes that members reported in one term.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Disks {
    term: u64,
    /// Each member's disk ID. What a node acknowledged to this leader does not count for a
    /// different disk.
    reported: BTreeMap<NodeId, DiskId>,

    /// Whether another node has shown that this node's disk was wiped.
    is_wiped: bool,
}

impl Peers {
    /// Whether another node has shown that this node's disk was wiped.
    pub(crate) fn is_own_disk_wiped(&self) -> bool {
        self.disks.is_wiped
    }

    /// Returns a node's disk ID, if known.
    pub(crate) fn disk_id(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        id: NodeId,
    ) -> Option<DiskId> {
        let named = consensus.latest_members(node).get(id);
        let named = named.and_then(|member| member.disk);
        let is_now = self.disks.term == consensus.term();
        let reported = self.disks.reported.get(&id).filter(|_| is_now);
        named.or(reported.copied())
    }

    /// Returns `members` with the voters' disk IDs filled in.
    pub(crate) fn with_disk_ids(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        members: &Members,
    ) -> Members {
        members.with_disks(|id| match id == node.config.id {
            true => node.disk.id,
            false => self.disk_id(node, consensus, id),
        })
    }

    /// Whether a message carries a different disk ID than the one known for its sender.
    pub(super) fn has_wrong_sender_disk(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        envelope: &Envelope,
    ) -> bool {
        let (from, term) = (envelope.from, consensus.term());
        let known = self.disk_id(node, consensus, from);
        if known.is_some() {
            return known != envelope.disk;
        }
        if self.disks.term != term {
            (self.disks.term, self.disks.reported) = (term, BTreeMap::new());
        }
        if let (Some(disk), Some(_)) = (envelope.disk, node.members().get(from)) {
            self.disks.reported.insert(from, disk);
        }
        false
    }

    /// Checks that the sender does not know this node by a different disk ID. If it does, this node
    /// was wiped, unless the message is from an earlier term.
    pub(super) fn check_receiver_disk(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        envelope: &Envelope,
    ) -> Result<(), Rejection> {
        let known = envelope.receiver_disk;
        let Some(known) = known.filter(|known| node.disk.id != Some(*known)) else {
            return Ok(());
        };
        // A learner's disk ID is remembered for one term only, so a late message may carry the
        // previous one.
        if envelope.term() < consensus.term() {
            return Err(Rejection::Drop);
        }
        self.disks.is_wiped = true;
        Err(Rejection::Corrupt(format!(
            "this node's data directory was wiped or replaced (node {} expects disk ID {known}). \
             {REJOIN_ADVICE}",
            envelope.from
        )))
    }

    /// Checks that the disk has not lost acknowledged entries. The commit index in a heartbeat never
    /// exceeds what this node acknowledged in the leader's term, so the log must reach at least
    /// that far.
    pub(crate) fn check_acknowledged_entries(
        &mut self,
        consensus: &Consensus,
        envelope: &Envelope,
    ) -> Result<(), Rejection> {
        let Some(commit) = envelope.heartbeat_commit() else {
            return Ok(());
        };
        let last = consensus.last_index();
        if envelope.term() < consensus.term() || commit <= last {
            return Ok(());
        }
        self.disks.is_wiped = true;
        Err(Rejection::Corrupt(format!(
            "this node has lost data: node {} saw it acknowledge entry {}, but its Raft log ends at entry \
             {last}. {REJOIN_ADVICE}",
            envelope.from, commit
        )))
    }
}
