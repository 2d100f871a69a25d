//! Defines the control messages that nodes exchange outside Raft, such as health reports and admin
//! requests forwarded to the leader.
//!
//! ```text
//! every second    every node ──Report──> all others
//! admin request   node 2     ──Ask─────> the leader    handled as if it had received the request itself
//!                 node 2     <─Told───── the leader
//! ```
//!
//! A control message travels in the context of a message that Raft never sees. Even a node that has
//! withdrawn from the cluster because its disk is corrupt sends them. They can be lost, in which
//! case a forwarded request times out.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_api::report::Report;
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::Spare;
use kingbus_log::members::MemberChange;
use kingbus_log::state::succession::Server;
use raft::eraftpb::Message;
use serde::{Deserialize, Serialize};

use super::Node;
use super::config::REQUESTS_MAX;
use super::health::pulse::Pulse;
use super::port::{AdminEffect, Effect};
use super::raft::peer::{Envelope, NOTE};

/// Tokens from this value on identify forwarded requests. The shell's tokens are lower.
const OF_OTHERS: u64 = 1 << 63;

/// A control message between two nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Word {
    /// The sender's health report.
    Report(Box<Report>, Pulse),
    /// An admin request forwarded to the leader.
    Ask {
        /// Echoed in the response.
        number: u64,
        request: ForLeader,
    },
    /// The leader cannot connect to the source, and asks the receiver to try.
    TryReach,
    /// Reply to `TryReach`: the source is reachable.
    Reached,
    /// The leader's latency to the source is high, and it asks the receiver to measure its own.
    Measure,
    /// Reply to `Measure`, in milliseconds.
    Measured(u64),
    /// The result of a forwarded request.
    Told {
        /// Copied from the request.
        number: u64,
        /// The reason for the failure, or `None` on success.
        refused: Option<String>,
    },
    /// The sender cannot read these entries, and requests repair copies.
    Want { first: Index, last: Index },
    /// Reply to `Want`: all the copies that the sender has.
    Spares { first: Index, spares: Vec<Spare> },
    /// The leader cannot reach a member, which it knows by this disk ID.
    Missed {
        member: NodeId,
        disk: Option<DiskId>,
    },
    /// Reply to `Missed`: that member's disk was replaced.
    Emptied(NodeId),
}

/// A request that only the leader can execute.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ForLeader {
    /// Change the membership.
    ChangeMembers(Vec<MemberChange>),
    /// Purge everything before this binlog file.
    Purge(String),
    /// Transfer leadership to another voter.
    HandOver,
    /// Purge the binlog files that were closed by this time, in Unix seconds.
    PurgeBefore(u64),
    /// Switch over to this server, or to the best candidate.
    SwitchSource(Option<Server>),
}

/// Admin requests that other nodes have forwarded to this one.
#[derive(Debug, Default, Serialize)]
pub(super) struct Errands {
    last: u64,
    /// The requesting node and its request number, by token.
    waiting: BTreeMap<u64, (NodeId, u64)>,
    /// The last request number from each member, to detect duplicate messages.
    heard: BTreeMap<NodeId, u64>,
}

impl Errands {
    /// Returns the number of pending requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl Envelope {
    /// Whether the envelope carries a control message instead of a Raft message.
    pub fn is_word(&self) -> bool {
        self.message.msg_type == NOTE && !self.message.context.is_empty()
    }
}

/// Builds the health reports that a node repeatedly sends when it cannot open its log, to report
/// the corruption.
pub fn of_damaged(node: NodeId, text: &str, to: impl Iterator<Item = NodeId>) -> Vec<Envelope> {
    let word = Word::Report(Box::new(Report::of_damaged(node, text)), Pulse::default());
    let context = Bytes::from(postcard::to_stdvec(&word).expect("a word can be encoded"));
    let each = to.map(|to| Envelope {
        from: node,
        to,
        leader_commit: Index(0),
        leader_has: Index(0),
        gone: false,
        nearly_full: false,
        needs: Index(u64::MAX),
        disk: None,
        disk_known: None,
        founder: None,
        knows: Version::LAST,
        message: message(node, to, &context),
    });
    each.collect()
}

/// Builds a message that carries `context` and is not passed to Raft.
fn message(from: NodeId, to: NodeId, context: &Bytes) -> Message {
    Message {
        msg_type: NOTE,
        from: from.0,
        to: to.0,
        context: context.clone(),
        ..Message::default()
    }
}

impl Node {
    /// Sends a control message to these nodes.
    pub(super) fn say(&mut self, word: &Word, to: impl IntoIterator<Item = NodeId>) {
        let context = postcard::to_stdvec(word).expect("a word can be encoded");
        let context = Bytes::from(context);
        for to in to {
            let envelope = self.envelope(message(self.config.id, to, &context));
            self.out.push_back(Effect::Peer(envelope));
        }
    }

    /// Handles a control message. One that cannot be decoded is from a newer binary or is garbage,
    /// and is ignored.
    pub(super) fn hear_word(&mut self, envelope: &Envelope) {
        if self.is_apart(envelope) {
            return;
        }
        let is_member = self.members().get(envelope.from).is_some();
        match postcard::from_bytes(&envelope.message.context) {
            Ok(Word::Report(report, pulse)) => {
                self.hear_report(envelope.from, *report, &pulse);
            }
            Ok(Word::Ask { number, request }) if is_member => {
                self.asked_by(envelope.from, number, request);
            }
            Ok(Word::TryReach) if is_member => self.try_reach(envelope.from, false),
            Ok(Word::Measure) if is_member => self.try_reach(envelope.from, true),
            Ok(Word::Measured(ms)) if is_member => {
                self.source_answered_voter(envelope.from, ms);
            }
            Ok(Word::Reached) if is_member => self.reached_by(envelope.from),
            Ok(Word::Want { first, last }) if is_member => {
                self.wanted_by(envelope.from, first, last)
            }
            Ok(Word::Spares { first, spares }) if is_member => {
                self.spares_came(Some(envelope.from), first, Some(spares))
            }
            Ok(Word::Missed { member, disk }) => self.hear_missed(envelope.from, member, disk),
            Ok(Word::Emptied(member)) => self.hear_emptied(envelope.from, member),
            Ok(
                Word::Ask { .. }
                | Word::Want { .. }
                | Word::Spares { .. }
                | Word::TryReach
                | Word::Reached
                | Word::Measure
                | Word::Measured(_),
            ) => {}
            // Accepted from non-members, because a leader that removed itself still reports the
            // result.
            Ok(Word::Told { number, refused }) => {
                if let Some(token) = self.take_request(self.config.id.0, number) {
                    self.answer(token, refused);
                }
            }
            Err(_) => {}
        }
    }

    /// Executes a leader-only request, or forwards it to the leader.
    pub(super) fn for_leader(&mut self, token: u64, request: ForLeader) {
        let leader = NodeId(self.raft.raft.leader_id);
        let is_other = leader != self.config.id && self.members().get(leader).is_some();
        let is_heard = self.applied.speaks >= Version::SECOND && self.disk.damaged.is_none();
        if !is_other || !is_heard {
            return self.lead_request(token, request);
        }
        if self.requests.waiting() >= REQUESTS_MAX {
            return self.refuse_request(token, "too many requests are waiting; try again later");
        }
        let number = self.next_request();
        self.await_request(number, token);
        self.say(&Word::Ask { number, request }, [leader]);
    }

    /// Executes an admin request forwarded by another node.
    fn asked_by(&mut self, from: NodeId, number: u64, request: ForLeader) {
        let members: Vec<NodeId> = self.members().iter().map(|member| member.id).collect();
        let errands = &mut self.errands;
        errands.heard.retain(|id, _| members.contains(id));
        if errands.heard.insert(from, number) == Some(number) {
            return;
        }
        if errands.waiting.len() >= REQUESTS_MAX {
            let refused = Some("the leader has too many requests; try again later".to_owned());
            return self.say(&Word::Told { number, refused }, [from]);
        }
        errands.last += 1;
        let token = OF_OTHERS | errands.last;
        errands.waiting.insert(token, (from, number));
        self.lead_request(token, request);
    }

    /// Answers an admin request, locally or through the node that forwarded it.
    pub(super) fn answer(&mut self, token: u64, refused: Option<String>) {
        if let Some((node, number)) = self.errands.waiting.remove(&token) {
            return self.say(&Word::Told { number, refused }, [node]);
        }
        self.out.push_back(Effect::Admin(match refused {
            None => AdminEffect::Done { token },
            Some(text) => AdminEffect::Refused { token, text },
        }));
    }
}
