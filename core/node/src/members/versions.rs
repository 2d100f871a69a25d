//! Which version the cluster speaks. The leader raises it by one when all members know the next.
//!
//! Nobody is sent what it cannot read: neither a member of which nothing was heard yet, nor one whose program
//! is older than the cluster, as after a mistake in an upgrade. Such a one gets no entries, says why it does
//! not serve, and goes on with a later program.

use std::collections::BTreeMap;

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{NodeId, Tick};
use kingbus_base::version::{Unreadable, Version};
use kingbus_log::state::catalog::Command;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use crate::Node;
use crate::config::{CONTACT_LOST_MS, REQUEST_MS_MAX};
use crate::port::Effect;
use crate::raft::peer::Envelope;

/// What programs the members run.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Versions {
    /// The newest version that each other member knows, as it said last, and when.
    known: BTreeMap<NodeId, (Version, Tick)>,
    /// When this leader proposed to speak the next one.
    proposed: Option<Tick>,
    /// What a leader sent and this program cannot read.
    pub(crate) outdated: Option<String>,
    /// What the shell was told that the cluster speaks.
    told: Option<Version>,
}

impl Node {
    /// The newest version that a member knows, once it was heard of.
    pub(crate) fn version_known_by(&self, id: NodeId) -> Option<Version> {
        match id == self.config.id {
            true => Some(self.config.knows),
            false => self.versions.known.get(&id).map(|(knows, _)| *knows),
        }
    }

    pub(crate) fn hear_version(&mut self, envelope: &Envelope) {
        let says = (envelope.knows, self.now);
        let known = self.versions.known.insert(envelope.from, says);
        if known.is_none() {
            let members = self.members().clone();
            let known = &mut self.versions.known;
            known.retain(|id, _| members.get(*id).is_some());
        }
    }

    /// A leader sent what only a later program understands: nothing of it is taken.
    pub(crate) fn cannot_read(&mut self, what: &Unreadable) {
        let text = format!("this program is too old for its cluster, which sends {what}");
        self.versions.outdated = Some(text);
    }

    /// Takes out of a message what its receiver may not be able to read; whether the rest is to be sent.
    pub(crate) fn make_readable(&self, message: &mut Message) -> bool {
        let speaks = self.applied.speaks;
        let carries = matches!(
            message.msg_type,
            MessageType::MsgAppend | MessageType::MsgSnapshot
        );
        if !carries || speaks == Version::FIRST || planted(Bug::SentToOlderProgram) {
            return true;
        }
        match self.version_known_by(NodeId(message.to)) {
            Some(knows) => knows >= speaks,
            // Its answer to the rest says what it knows.
            None => {
                message.entries.clear();
                message.msg_type != MessageType::MsgSnapshot
            }
        }
    }

    /// The next raise may be proposed.
    pub(crate) fn version_raised(&mut self) {
        self.versions.proposed = None;
    }

    /// Tells the shell which version the cluster speaks.
    pub(crate) fn tell_version(&mut self) {
        let speaks = self.applied.speaks;
        if self.versions.told.replace(speaks) != Some(speaks) {
            self.out.push_back(Effect::Speaks(speaks));
        }
    }

    /// Proposes the next version, once all members know it.
    pub(crate) fn raise_version(&mut self) {
        let next = self.applied.speaks.next();
        if next > self.config.knows || !self.leads_with_all_applied() {
            self.versions.proposed = None;
            return;
        }
        let due = |at: Tick| at.after_ms(REQUEST_MS_MAX) < self.now;
        // A node that is being added may run an older program.
        let is_settled = !self.applied.members.is_empty() && !self.raft.raft.has_pending_conf();
        if !self.versions.proposed.is_none_or(due) || !is_settled {
            return;
        }
        // Who is not there now may come back with the program that it ran before.
        let known = &self.versions.known;
        let says_now = |id| {
            known.get(&id).is_some_and(|(knows, at)| {
                *knows >= next && at.after_ms(CONTACT_LOST_MS) >= self.now
            })
        };
        let is_ready = |id| id == self.config.id || says_now(id);
        let all = self.applied.members.iter().all(|one| is_ready(one.id));
        if (all || planted(Bug::VersionRaisedEarly)) && self.propose_command(&Command::Speak(next))
        {
            self.versions.proposed = Some(self.now);
        }
    }
}
