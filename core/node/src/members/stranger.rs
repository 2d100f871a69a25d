//! Detects cluster ID mismatches, so that two clusters never merge.
//!
//! A new node that is not configured to join bootstraps its own cluster. The terms and indexes of
//! its entries can match those of the cluster that it is then added to, and Raft would treat the
//! two logs as one. Each message therefore carries the founder of the sender's log, and messages
//! from a different log are dropped. Both sides report the mismatch in their status, and an
//! operator decides which cluster is the intended one.

use kingbus_base::types::{DiskId, NodeId, Tick};
use kingbus_log::members::Role;
use serde::Serialize;

use crate::Node;
use crate::config::CONTACT_LOST_MS;
use crate::raft::peer::Envelope;
use crate::raft::ready::is_leader_message;

/// How long an identity mismatch stays in the status, so that an operator can see it.
const IDENTITY_MISMATCH_SHOWN_MS: u64 = 10 * 60 * 1000;

/// A node of another cluster, and when it was last seen.
#[derive(Debug, Serialize)]
pub(crate) struct ClusterMismatch {
    id: NodeId,
    at: Tick,
}

impl Node {
    /// Whether a message comes from a different cluster. If the sender is a leader, it considers
    /// this node one of its members, and gets a reply that reveals the mismatch.
    pub(crate) fn is_of_another_log(&mut self, envelope: &Envelope) -> bool {
        if !self.is_apart(envelope) {
            return false;
        }
        let (id, at) = (envelope.from, self.now);
        self.stranger = Some(ClusterMismatch { id, at });
        if is_leader_message(envelope.message.msg_type) {
            self.send(vec![self.note(id)]);
        }
        true
    }

    /// Whether the sender's log is unrelated to this node's.
    pub(crate) fn is_apart(&self, envelope: &Envelope) -> bool {
        let own = self.named_members().founder();
        let differ = own.is_some() && envelope.founder.is_some() && own != envelope.founder;
        differ && !self.reads_the_past(envelope)
    }

    /// Whether the sender is a learner that has not yet replicated up to the entry that forced a
    /// new cluster.
    fn reads_the_past(&self, envelope: &Envelope) -> bool {
        let ancestors = &self.applied.ancestors;
        let is_past = envelope.founder.is_some_and(|its| ancestors.contains(&its));
        is_past && self.is_learner(envelope.from)
    }

    pub(crate) fn is_learner(&self, id: NodeId) -> bool {
        let member = self.members().get(id);
        member.is_some_and(|member| member.role == Role::Learner && !member.outgoing)
    }

    /// Records the founder that a learner reports, if this log has had more than one.
    pub(crate) fn note_founder(&mut self, envelope: &Envelope) {
        if !self.applied.ancestors.is_empty() && self.is_learner(envelope.from) {
            self.founders_heard.insert(envelope.from, envelope.founder);
        }
    }

    /// Whether a member has replicated up to the entry that forced a new cluster, if there is one.
    pub(crate) fn is_in_the_present(&self, id: NodeId) -> bool {
        let heard = self.founders_heard.get(&id).copied().flatten();
        self.applied.ancestors.is_empty() || heard == self.named_members().founder()
    }

    /// Returns the founder to put in a message. A learner that still has an earlier founder is sent
    /// that one.
    pub(crate) fn founder_for(&self, to: NodeId) -> Option<DiskId> {
        let heard = self.founders_heard.get(&to).filter(|_| self.is_learner(to));
        let heard = heard.copied().flatten();
        let past = heard.filter(|heard| self.applied.ancestors.contains(heard));
        past.or_else(|| self.named_members().founder())
    }

    /// Returns the recently seen node of another cluster, with advice for the operator.
    pub(crate) fn stranger(&self) -> Option<(NodeId, String)> {
        let ClusterMismatch { id, at } = self.stranger.as_ref()?;
        let text = format!(
            "node {id} belongs to another cluster, with a log of its own, and one of the two was told to add \
             a node of the other. A node that is to join is started with `join = true` and an empty data \
             folder. If none is, remove the node where it was added"
        );
        (at.after_ms(CONTACT_LOST_MS) >= self.now).then_some((*id, text))
    }

    /// Describes the most recent identity mismatch, unless it has expired.
    pub(crate) fn impostor(&self) -> Option<String> {
        let (what, at) = self.impostor.as_ref()?;
        (at.after_ms(IDENTITY_MISMATCH_SHOWN_MS) >= self.now).then(|| what.clone())
    }
}
