//! Manages the cluster version. The leader raises it by one when all members support the next
//! version.
//!
//! No member is sent anything that it may be unable to read. This covers members that have not been
//! seen yet, and members whose binary is older than the cluster version, for example after a
//! mistake during an upgrade. Such a member receives no entries, reports why it is not serving, and
//! resumes once it is upgraded.

use std::collections::BTreeMap;

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{NodeId, Tick};
use kingbus_base::version::{Unreadable, Version};
use kingbus_log::state::catalog::Command;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use crate::Node;
use crate::config::{CONTACT_LOST_MS, REQUEST_MS_MAX};
use crate::port::Effect;
use crate::raft::peer::Envelope;

/// The versions that the members support.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Versions {
    /// The highest supported version that each other member last reported, and when.
    known: BTreeMap<NodeId, (Version, Tick)>,
    /// When this leader proposed the next cluster version.
    proposed: Option<Tick>,
    /// Describes data from a leader that this binary cannot read.
    pub(crate) outdated: Option<String>,
    /// The cluster version last reported to the shell.
    told: Option<Version>,
}

impl Node {
    /// Returns a member's highest supported version, if it has been seen.
    pub(crate) fn version_known_by(&self, id: NodeId) -> Option<Version> {
        match id == self.config.id {
            true => Some(self.config.supported_version),
            false => self
                .versions
                .known
                .get(&id)
                .map(|(supported_version, _)| *supported_version),
        }
    }

    pub(crate) fn hear_version(&mut self, envelope: &Envelope) {
        let says = (envelope.supported_version, self.now);
        let known = self.versions.known.insert(envelope.from, says);
        if known.is_none() {
            let members = self.members().clone();
            let known = &mut self.versions.known;
            known.retain(|id, _| members.get(*id).is_some());
        }
    }

    /// Records that a leader sent data that only a newer binary can read. None of it is accepted.
    pub(crate) fn cannot_read(&mut self, what: &Unreadable) {
        let text = format!("this program is too old for its cluster, which sends {what}");
        self.versions.outdated = Some(text);
    }

    /// Strips from a message anything that the receiver may be unable to read. Returns whether the
    /// rest should be sent.
    pub(crate) fn make_readable(&self, message: &mut Message) -> bool {
        let cluster_version = self.applied.cluster_version;
        let carries = matches!(
            message.msg_type,
            MessageType::MsgAppend | MessageType::MsgSnapshot
        );
        if !carries || cluster_version == Version::FIRST || injected(Bug::SentToOlderProgram) {
            return true;
        }
        match self.version_known_by(NodeId(message.to)) {
            Some(supported_version) => supported_version >= cluster_version,
            // The response to the empty message reveals the receiver's version.
            None => {
                message.entries.clear();
                message.msg_type != MessageType::MsgSnapshot
            }
        }
    }

    /// Allows the next version increase to be proposed.
    pub(crate) fn version_raised(&mut self) {
        self.versions.proposed = None;
    }

    /// Reports the cluster version to the shell if it has changed.
    pub(crate) fn tell_version(&mut self) {
        let cluster_version = self.applied.cluster_version;
        if self.versions.told.replace(cluster_version) != Some(cluster_version) {
            self.out.push_back(Effect::ClusterVersion(cluster_version));
        }
    }

    /// Proposes the next cluster version once all members support it.
    pub(crate) fn raise_version(&mut self) {
        let next = self.applied.cluster_version.next();
        if next > self.config.supported_version || !self.leads_with_all_applied() {
            self.versions.proposed = None;
            return;
        }
        let due = |at: Tick| at.after_ms(REQUEST_MS_MAX) < self.now;
        // A node that is being added may run an older binary.
        let is_settled = !self.applied.members.is_empty() && !self.raft.raft.has_pending_conf();
        if !self.versions.proposed.is_none_or(due) || !is_settled {
            return;
        }
        // A member that is offline now may come back with its previous binary.
        let known = &self.versions.known;
        let says_now = |id| {
            known.get(&id).is_some_and(|(supported_version, at)| {
                *supported_version >= next && at.after_ms(CONTACT_LOST_MS) >= self.now
            })
        };
        let is_ready = |id| id == self.config.id || says_now(id);
        let all = self.applied.members.iter().all(|one| is_ready(one.id));
        if (all || injected(Bug::VersionRaisedEarly))
            && self.propose_command(&Command::SetClusterVersion(next))
        {
            self.versions.proposed = Some(self.now);
        }
    }
}
