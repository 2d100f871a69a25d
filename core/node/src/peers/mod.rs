//! Tracks what other nodes report about themselves in message envelopes, and rejects the messages
//! that Raft must not see.

mod cluster_id;
pub(crate) mod control_message;
mod disk_id;
mod versions;

use std::collections::BTreeMap;

use kingbus_base::types::{DiskId, Index, NodeId, Tick};
use serde::Serialize;

use self::cluster_id::ClusterMismatch;
use self::disk_id::Disks;
use self::versions::Versions;
use crate::config::CONTACT_LOST_MS;
use crate::consensus::Consensus;
use crate::consensus::envelope::Envelope;
use crate::state::NodeState;

/// How long the alert for a malformed message lasts.
const MALFORMED_SHOWN_MS: u64 = 600_000;

/// What this node knows about its peers, and what it reports to them.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Peers {
    disks: Disks,
    versions: Versions,
    /// The founder that each member last reported, if the log has had more than one.
    founders: BTreeMap<NodeId, Option<DiskId>>,
    cluster_mismatch: Option<ClusterMismatch>,
    /// The most recent identity mismatch, and when it occurred.
    identity_mismatch: Option<(String, Tick)>,
    /// The most recent malformed message, and when it arrived.
    malformed: Option<(String, Tick)>,
    /// On the leader, the first entry that each other node's replicas need, and when that was
    /// reported.
    needs: BTreeMap<NodeId, (Index, Tick)>,
    /// The first entry that this node's replicas needed at the last tick. Initially 0, which pins
    /// everything.
    own_needs: Index,
}

/// Why a message is not passed to Raft.
pub(crate) enum Rejection {
    /// The message is dropped, as if the network had lost it.
    Drop,
    /// The message shows that this node cannot continue, for this reason.
    Corrupt(String),
}

impl Peers {
    /// Returns the first entry that this node's replicas need, as reported to the leader.
    pub(crate) fn own_needs(&self) -> Index {
        self.own_needs
    }

    pub(crate) fn set_own_needs(&mut self, needs: Index) {
        self.own_needs = needs;
    }

    /// Drops what the other nodes reported to this node as their leader.
    pub(crate) fn forget_needs(&mut self) {
        self.needs.clear();
    }

    /// Checks a message's content and disk IDs before Raft may see it.
    pub(crate) fn admit(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        envelope: &Envelope,
    ) -> Result<(), Rejection> {
        if envelope.is_empty_proposal() {
            return Err(Rejection::Drop);
        }
        match envelope.check_readable(node.config.supported_version) {
            Err(what) if what.is_later() => {
                self.record_unreadable(&what);
                return Err(Rejection::Drop);
            }
            Err(what) => {
                let (from, id) = (envelope.from, node.config.id);
                let text =
                    format!("Node {id} discards messages from node {from}, which sends {what}");
                self.malformed = Some((text, node.now));
                return Err(Rejection::Drop);
            }
            Ok(()) => {}
        }
        if self.has_wrong_sender_disk(node, consensus, envelope) {
            return Err(Rejection::Drop);
        }
        self.check_receiver_disk(node, consensus, envelope)
    }

    /// Describes a malformed message that arrived recently.
    pub(crate) fn malformed_message(&self, node: &NodeState) -> Option<String> {
        let (text, at) = self.malformed.as_ref()?;
        (at.after_ms(MALFORMED_SHOWN_MS) >= node.now).then(|| text.clone())
    }

    /// Drops the state of nodes that are no longer members.
    pub(crate) fn forget_former_members(&mut self, node: &NodeState) {
        self.founders.retain(|id, _| node.is_self_or_member(*id));
    }

    /// Records the first entry that another node's replicas need.
    pub(crate) fn record_needs(&mut self, node: &NodeState, id: NodeId, needs: Index) {
        self.needs.insert(id, (needs, node.now));
    }

    /// Returns the first entry that another node's replicas need, if it has reported that recently.
    pub(crate) fn recent_needs(&self, node: &NodeState, id: NodeId) -> Option<Index> {
        let (needs, at) = self.needs.get(&id)?;
        (at.after_ms(CONTACT_LOST_MS) >= node.now).then_some(*needs)
    }

    /// Whether another node may have replicas, as far as this leader knows.
    pub(crate) fn may_have_replicas(&self, id: NodeId) -> bool {
        let reported = self.needs.get(&id);
        reported.is_none_or(|(needs, _)| *needs < Index(u64::MAX))
    }
}
