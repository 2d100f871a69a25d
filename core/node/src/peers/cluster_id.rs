//! Detects cluster ID mismatches, so that two clusters never merge.
//!
//! A new node that is not configured to join bootstraps its own cluster. The terms and indexes of
//! its entries can match those of the cluster that it is then added to, and Raft would treat the
//! two logs as one. Each message therefore carries the founder of the sender's log, and messages
//! from a different log are dropped. Both sides report the mismatch in their status, and an
//! operator decides which cluster is the intended one.

use kingbus_base::types::{DiskId, NodeId, Tick};
use serde::Serialize;

use super::Peers;
use crate::config::CONTACT_LOST_MS;
use crate::consensus::Consensus;
use crate::consensus::envelope::Envelope;
use crate::state::NodeState;

/// How long an identity mismatch stays in the status, so that an operator can see it.
const IDENTITY_MISMATCH_SHOWN_MS: u64 = 10 * 60 * 1000;

/// A node of another cluster, and when it was last seen.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterMismatch {
    id: NodeId,
    at: Tick,
}

impl Peers {
    /// Records that a peer claimed to be a different node.
    pub(crate) fn record_identity_mismatch(&mut self, node: &NodeState, what: String) {
        self.identity_mismatch = Some((what, node.now));
    }

    /// Whether a message comes from a different cluster. The mismatch is recorded for the status.
    pub(crate) fn detect_cluster_mismatch(
        &mut self,
        node: &NodeState,
        consensus: &Consensus,
        envelope: &Envelope,
    ) -> bool {
        if !self.is_from_other_cluster(node, consensus, envelope) {
            return false;
        }
        let (id, at) = (envelope.from, node.now);
        self.cluster_mismatch = Some(ClusterMismatch { id, at });
        true
    }

    /// Whether the sender's log is unrelated to this node's.
    pub(crate) fn is_from_other_cluster(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        envelope: &Envelope,
    ) -> bool {
        let own = consensus.latest_members(node).founder();
        let differ = own.is_some() && envelope.founder.is_some() && own != envelope.founder;
        differ && !self.is_replaying_old_cluster(node, envelope)
    }

    /// Whether the sender is a learner that has not yet replicated up to the entry that forced a
    /// new cluster.
    fn is_replaying_old_cluster(&self, node: &NodeState, envelope: &Envelope) -> bool {
        let ancestors = &node.applied.ancestors;
        let is_past = envelope.founder.is_some_and(|its| ancestors.contains(&its));
        is_past && node.is_learner(envelope.from)
    }

    /// Records the founder that a learner reports, if this log has had more than one.
    pub(crate) fn record_founder(&mut self, node: &NodeState, envelope: &Envelope) {
        if !node.applied.ancestors.is_empty() && node.is_learner(envelope.from) {
            self.founders.insert(envelope.from, envelope.founder);
        }
    }

    /// Whether a member has replicated up to the entry that forced a new cluster, if there is one.
    pub(crate) fn has_current_founder(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        id: NodeId,
    ) -> bool {
        let reported = self.founders.get(&id).copied().flatten();
        node.applied.ancestors.is_empty() || reported == consensus.latest_members(node).founder()
    }

    /// Returns the founder to put in a message. A learner that still has an earlier founder is sent
    /// that one.
    pub(crate) fn founder_for(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        to: NodeId,
    ) -> Option<DiskId> {
        let reported = self.founders.get(&to).filter(|_| node.is_learner(to));
        let reported = reported.copied().flatten();
        let past = reported.filter(|reported| node.applied.ancestors.contains(reported));
        past.or_else(|| consensus.latest_members(node).founder())
    }

    /// Returns the recently seen node of another cluster, with advice for the operator.
    pub(crate) fn cluster_mismatch(&self, node: &NodeState) -> Option<(NodeId, String)> {
        let ClusterMismatch { id, at } = self.cluster_mismatch.as_ref()?;
        if at.after_ms(CONTACT_LOST_MS) < node.now {
            return None;
        }
        let text = format!(
            "Cluster ID mismatch: node {id} belongs to another cluster, according to node {}. It was \
             probably started without `join = true`, or with an old data directory",
            node.config.id
        );
        Some((*id, text))
    }

    /// Describes the most recent identity mismatch, unless it has expired.
    pub(crate) fn identity_mismatch(&self, node: &NodeState) -> Option<String> {
        let (what, at) = self.identity_mismatch.as_ref()?;
        (at.after_ms(IDENTITY_MISMATCH_SHOWN_MS) >= node.now).then(|| what.clone())
    }
}
