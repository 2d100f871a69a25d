//! What nodes say to each other beside Raft: how they are, and what only the leader can do for an operator.
//!
//! ```text
//! each second     every node ──Report──> all others              health/
//! asked of any    node 2     ──Ask─────> the leader              as if it had been asked itself
//!                 node 2     <─Told───── the leader
//! ```
//!
//! A word goes in the context of a message of which Raft knows nothing, also from a node that takes no part
//! in the cluster since it cannot trust its disk. It may be lost: a question is answered in time all the
//! same.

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

/// Tokens from here on stand for requests of other nodes. Those of a shell are below.
const OF_OTHERS: u64 = 1 << 63;

/// What a node says to another one.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Word {
    /// How it is.
    Report(Box<Report>, Pulse),
    /// An operator wants this of the leader.
    Ask {
        /// For the answer.
        number: u64,
        /// What.
        request: ForLeader,
    },
    /// The leader gets no connection to the source: does the other node?
    TryReach,
    /// Answer to `TryReach`: yes.
    Reached,
    /// The source is far from the leader: how long does it take to answer the other node?
    Measure,
    /// Answer to `Measure`, in milliseconds.
    Measured(u64),
    /// Answer to `Ask`.
    Told {
        /// Of the question.
        number: u64,
        /// Why it was not done; None: it is done.
        refused: Option<String>,
    },
    /// It cannot read these entries.
    Want { first: Index, last: Index },
    /// Answer to `Want`: all that it has of them.
    Spares { first: Index, spares: Vec<Spare> },
    /// The leader hears nothing of a member, which it knows by this disk.
    Missed {
        member: NodeId,
        disk: Option<DiskId>,
    },
    /// Answer to `Missed`: that member's disk was replaced.
    Emptied(NodeId),
}

/// What only the leader carries out.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ForLeader {
    /// Change the members.
    ChangeMembers(Vec<MemberChange>),
    /// Forget everything before this binlog file.
    Purge(String),
    /// Have another voter lead.
    HandOver,
    /// Forget the binlog files that were ended by then, in seconds since 1970.
    PurgeBefore(u64),
    /// Have this server, or the best one, take the source's place.
    SwitchSource(Option<Server>),
}

/// Requests that operators made of other nodes, and that this one carries out.
#[derive(Debug, Default, Serialize)]
pub(super) struct Errands {
    last: u64,
    /// By token: who asked, and by which number.
    waiting: BTreeMap<u64, (NodeId, u64)>,
    /// The last one of each member: a message may come twice.
    heard: BTreeMap<NodeId, u64>,
}

impl Errands {
    /// How many there are.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl Envelope {
    /// Whether it carries a word of one node to another, and nothing for Raft.
    pub fn is_word(&self) -> bool {
        self.message.msg_type == NOTE && !self.message.context.is_empty()
    }
}

/// What a node that cannot open its log says to the others, again and again: it is damaged.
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

/// A message that carries this beside Raft.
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
    /// Says this to these nodes.
    pub(super) fn say(&mut self, word: &Word, to: impl IntoIterator<Item = NodeId>) {
        let context = postcard::to_stdvec(word).expect("a word can be encoded");
        let context = Bytes::from(context);
        for to in to {
            let envelope = self.envelope(message(self.config.id, to, &context));
            self.out.push_back(Effect::Peer(envelope));
        }
    }

    /// Hears what another node says. What cannot be read is of a later program, or of nobody.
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
            // A leader that was removed says that this is done.
            Ok(Word::Told { number, refused }) => {
                if let Some(token) = self.take_request(self.config.id.0, number) {
                    self.answer(token, refused);
                }
            }
            Err(_) => {}
        }
    }

    /// Carries out a request, or has the leader do so.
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

    /// Carries out what an operator of another node wants.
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

    /// Answers an operator, here or at the node that passed the request on.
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
