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

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{DiskId, NodeId};
use kingbus_log::members::{Members, Role};
use kingbus_log::state::meta::Change;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use crate::raft::peer::Envelope;
use crate::{Node, fingerprint};

/// Advice for the operator.
const REJOIN_ADVICE: &str = "With an empty data folder, `kingbus members rejoin` on this node brings it back \
                         under a new number";

/// The disk IDs and votes that members reported in one term.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Disks {
    term: u64,
    /// Each member's disk ID. What a node acknowledged to this leader does not count for a
    /// different disk.
    heard: BTreeMap<NodeId, DiskId>,
    votes: Votes,
    /// Whether another node has shown that this node's disk was wiped.
    pub(super) is_wiped: bool,
}

/// Votes for this node, of one kind and term, that are withheld from Raft until all have arrived.
#[derive(Debug, Default, Serialize)]
struct Votes {
    kind: i32,
    term: u64,
    /// At most one per member.
    #[serde(serialize_with = "fingerprint::messages")]
    held: Vec<Message>,
}

impl Votes {
    fn hold(&mut self, vote: Message) {
        let (kind, term) = (vote.msg_type as i32, vote.term);
        if (self.kind, self.term) != (kind, term) {
            let held = Vec::new();
            *self = Votes { kind, term, held };
        }
        if !self.is_of(NodeId(vote.from)) {
            self.held.push(vote);
        }
    }

    fn is_of(&self, id: NodeId) -> bool {
        self.held.iter().any(|vote| vote.from == id.0)
    }
}

fn is_vote(message: &Message) -> bool {
    let kind = message.msg_type;
    let answers = matches!(
        kind,
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
    );
    answers && !message.reject
}

impl Node {
    /// Returns the membership from the log, even if it is not applied yet. The first leader writes
    /// it before any other significant entry.
    pub(crate) fn named_members(&self) -> &Members {
        if !self.applied.members.is_empty() {
            return &self.applied.members;
        }
        let mut changes = self.unapplied().filter_map(|meta| match &meta.change {
            Change::Members(entry) => Some(&entry.members),
            Change::None | Change::Command(_) | Change::File { .. } => None,
        });
        changes.next().unwrap_or(&self.config.members)
    }

    /// Returns a node's disk ID, if known.
    pub(crate) fn disk_of(&self, id: NodeId) -> Option<DiskId> {
        let named = self.named_members().get(id);
        let named = named.and_then(|member| member.disk);
        let is_now = self.disks.term == self.term();
        let heard = self.disks.heard.get(&id).filter(|_| is_now);
        named.or(heard.copied())
    }

    /// Returns `members` with the voters' disk IDs filled in.
    pub(crate) fn with_disks(&self, members: &Members) -> Members {
        members.with_disks(|id| match id == self.config.id {
            true => self.writer.disk(),
            false => self.disk_of(id),
        })
    }

    /// Whether a message carries a different disk ID than the one known for its sender.
    pub(crate) fn is_of_another_disk(&mut self, envelope: &Envelope) -> bool {
        if injected(Bug::EmptiedDiskCounts) {
            return false;
        }
        let (from, term) = (envelope.from, self.term());
        let known = self.disk_of(from);
        if known.is_some() {
            return known != envelope.disk;
        }
        if self.disks.term != term {
            (self.disks.term, self.disks.heard) = (term, BTreeMap::new());
        }
        if let (Some(disk), Some(_)) = (envelope.disk, self.members().get(from)) {
            self.disks.heard.insert(from, disk);
        }
        false
    }

    /// Whether the sender knows this node by a different disk ID, in which case the message is
    /// dropped. Unless the message is from an earlier term, this node was wiped and is marked as
    /// corrupt.
    pub(crate) fn was_emptied(&mut self, envelope: &Envelope) -> bool {
        let known = envelope
            .receiver_disk
            .filter(|_| !injected(Bug::EmptiedDiskCounts));
        let Some(known) = known.filter(|known| self.writer.disk() != Some(*known)) else {
            return false;
        };
        // A learner's disk ID is remembered for one term only, so a late message may carry the
        // previous one.
        if envelope.message.term < self.term() {
            return true;
        }
        self.disks.is_wiped = true;
        self.disk.corrupt = Some(format!(
            "node {} knows this node by data that began as {known}, and it has other data now: they were \
             lost or emptied. {REJOIN_ADVICE}",
            envelope.from
        ));
        true
    }

    /// Whether the disk has lost acknowledged entries, in which case it is marked as corrupt. The
    /// commit index in a heartbeat never exceeds what this node acknowledged in the leader's term,
    /// so the log must reach at least that far.
    pub(crate) fn lost_what_it_acknowledged(&mut self, message: &Message) -> bool {
        let last = self.raft.raft.raft_log.last_index();
        let counts = message.msg_type == MessageType::MsgHeartbeat && message.term >= self.term();
        if !counts || message.commit <= last {
            return false;
        }
        self.disks.is_wiped = true;
        self.disk.corrupt = Some(format!(
            "node {} knows that this node acknowledged entry {}, and its log ends with entry {last}: its \
             data was lost or emptied. {REJOIN_ADVICE}",
            message.from, message.commit
        ));
        true
    }

    /// Passes a message to Raft. While a unanimous vote is required, votes are withheld until all
    /// have arrived.
    pub(crate) fn step_raft(&mut self, message: Message) {
        if !is_vote(&message) || !self.needs_all_votes() {
            // Raft rejects messages from unknown peers and old terms without changing state.
            let _ = self.raft.step(message);
            return;
        }
        self.disks.votes.hold(message);
        let members = self.members();
        let is_there = |id| id == self.config.id || self.disks.votes.is_of(id);
        let all = members.voters().all(is_there);
        if all {
            for vote in std::mem::take(&mut self.disks.votes.held) {
                let _ = self.raft.step(vote);
            }
        }
    }

    /// Whether the log lacks the disk ID of any voter, so that an election needs every vote.
    pub(crate) fn needs_all_votes(&self) -> bool {
        let mut members = self.named_members().iter();
        let nameless = members.any(|member| member.role == Role::Voter && member.disk.is_none());
        nameless && !injected(Bug::FoundedByQuorum)
    }
}
