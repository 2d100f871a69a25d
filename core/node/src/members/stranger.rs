//! Two clusters must not become one.
//!
//! A new node that is not told to join begins a cluster of its own, and the terms and places of its entries
//! may well be those of the cluster that it is then added to: Raft would take the two logs for one. So each
//! message says what tells the sender's log from others, and what comes from another log is not heard. Each
//! side says in its status whom it met; an operator decides which of the two clusters is meant.

use kingbus_base::types::{DiskId, NodeId, Tick};
use kingbus_log::members::Role;
use serde::Serialize;

use crate::Node;
use crate::config::CONTACT_LOST_MS;
use crate::raft::peer::Envelope;
use crate::raft::ready::is_of_leader;

/// Long enough for an operator to look.
const IMPOSTOR_SHOWN_MS: u64 = 10 * 60 * 1000;

/// A node with another log, and when it was heard of last.
#[derive(Debug, Serialize)]
pub(crate) struct Stranger {
    id: NodeId,
    at: Tick,
}

impl Node {
    /// Whether a message comes from another log. A leader there takes this node for a member of its cluster,
    /// and is told that it is in another one.
    pub(crate) fn is_of_another_log(&mut self, envelope: &Envelope) -> bool {
        if !self.is_apart(envelope) {
            return false;
        }
        let (id, at) = (envelope.from, self.now);
        self.stranger = Some(Stranger { id, at });
        if is_of_leader(envelope.message.msg_type) {
            self.send(vec![self.note(id)]);
        }
        true
    }

    /// Whether the sender's log has nothing to do with this one.
    pub(crate) fn is_apart(&self, envelope: &Envelope) -> bool {
        let own = self.named_members().founder();
        let differ = own.is_some() && envelope.founder.is_some() && own != envelope.founder;
        differ && !self.reads_the_past(envelope)
    }

    /// Whether the sender is a learner that has not come to where a node went on without the others
    /// (`alone`).
    fn reads_the_past(&self, envelope: &Envelope) -> bool {
        let ancestors = &self.applied.ancestors;
        let is_past = envelope.founder.is_some_and(|its| ancestors.contains(&its));
        is_past && self.is_learner(envelope.from)
    }

    pub(crate) fn is_learner(&self, id: NodeId) -> bool {
        let member = self.members().get(id);
        member.is_some_and(|member| member.role == Role::Learner && !member.outgoing)
    }

    /// Notes what a node says of its log, where a log had more than one founder.
    pub(crate) fn note_founder(&mut self, envelope: &Envelope) {
        if !self.applied.ancestors.is_empty() && self.is_learner(envelope.from) {
            self.founders_heard.insert(envelope.from, envelope.founder);
        }
    }

    /// Whether a member has come to where a node went on without the others, if one did.
    pub(crate) fn is_in_the_present(&self, id: NodeId) -> bool {
        let heard = self.founders_heard.get(&id).copied().flatten();
        self.applied.ancestors.is_empty() || heard == self.named_members().founder()
    }

    /// What a message says of the log: to a learner in the past, what its log says.
    pub(crate) fn founder_for(&self, to: NodeId) -> Option<DiskId> {
        let heard = self.founders_heard.get(&to).filter(|_| self.is_learner(to));
        let heard = heard.copied().flatten();
        let past = heard.filter(|heard| self.applied.ancestors.contains(heard));
        past.or_else(|| self.named_members().founder())
    }

    /// The node with another log that was heard of just now, and what to do.
    pub(crate) fn stranger(&self) -> Option<(NodeId, String)> {
        let Stranger { id, at } = self.stranger.as_ref()?;
        let text = format!(
            "node {id} belongs to another cluster, with a log of its own, and one of the two was told to add \
             a node of the other. A node that is to join is started with `join = true` and an empty data \
             folder. If none is, remove the node where it was added"
        );
        (at.after_ms(CONTACT_LOST_MS) >= self.now).then_some((*id, text))
    }

    /// Who said lately to be another node than it is.
    pub(crate) fn impostor(&self) -> Option<String> {
        let (what, at) = self.impostor.as_ref()?;
        (at.after_ms(IMPOSTOR_SHOWN_MS) >= self.now).then(|| what.clone())
    }
}
