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
use kingbus_api::refusal::{ErrorCode, Refusal, released_code};
use kingbus_api::report::Report;
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::RepairCopy;
use kingbus_log::members::MemberChange;
use kingbus_log::state::failover_state::Server;
use raft::eraftpb::Message;
use serde::{Deserialize, Serialize};

use super::Node;
use super::config::REQUESTS_MAX;
use super::health::pulse::Ping;
use super::port::{AdminEffect, Effect};
use super::raft::peer::{ENVELOPE_ONLY, Envelope};

/// Tokens from this value on identify forwarded requests. The shell's tokens are lower.
const FORWARDED_TOKEN_BASE: u64 = 1 << 63;

/// A control message between two nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ControlMessage {
    /// The sender's health report.
    Report(Box<Report>, Ping),
    /// An admin request forwarded to the leader.
    Forward {
        /// Echoed in the response.
        number: u64,
        request: LeaderRequest,
    },
    /// The leader cannot connect to the source, and asks the receiver to try.
    TryReach,
    /// Reply to `TryReach`: the source is reachable.
    Reached,
    /// The leader's latency to the source is high, and it asks the receiver to measure its own.
    Measure,
    /// Reply to `Measure`, in milliseconds.
    Measured(u64),
    /// The result of a forwarded request. An error code may follow it; see [`encode_result`].
    ForwardResult {
        /// Copied from the request.
        number: u64,
        /// The reason for the failure, or `None` on success.
        refused: Option<String>,
    },
    /// The sender cannot read these entries, and requests repair copies.
    RequestRepairCopies { first: Index, last: Index },
    /// Reply to `RequestRepairCopies`: all the copies that the sender has.
    RepairCopies {
        first: Index,
        repair_copies: Vec<RepairCopy>,
    },
    /// The leader cannot reach a member, which it knows by this disk ID.
    MemberUnreachable {
        member: NodeId,
        disk: Option<DiskId>,
    },
    /// Reply to `MemberUnreachable`: that member's disk was replaced.
    DiskReplaced(NodeId),
}

/// A request that only the leader can execute.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum LeaderRequest {
    /// Change the membership.
    ChangeMembers(Vec<MemberChange>),
    /// Purge everything before this binlog file.
    Purge(String),
    /// Transfer leadership to another voter.
    TransferLeadership,
    /// Purge the binlog files that were closed by this time, in Unix seconds.
    PurgeBefore(u64),
    /// Switch over to this server, or to the best candidate.
    SwitchSource(Option<Server>),
}

/// Admin requests that other nodes have forwarded to this one.
#[derive(Debug, Default, Serialize)]
pub(super) struct ForwardedRequests {
    last: u64,
    /// The requesting node and its request number, by token.
    waiting: BTreeMap<u64, (NodeId, u64)>,
    /// The last request number from each member, to detect duplicate messages.
    heard: BTreeMap<NodeId, u64>,
}

impl ForwardedRequests {
    /// Returns the number of pending requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl Envelope {
    /// Whether the envelope carries a control message instead of a Raft message.
    pub fn is_control_message(&self) -> bool {
        self.message.msg_type == ENVELOPE_ONLY && !self.message.context.is_empty()
    }
}

/// Builds the health reports that a node repeatedly sends when it cannot open its log, to report
/// the corruption.
pub fn for_corrupt_node(
    node: NodeId,
    text: &str,
    to: impl Iterator<Item = NodeId>,
) -> Vec<Envelope> {
    let word = ControlMessage::Report(
        Box::new(Report::for_corrupt_node(node, text)),
        Ping::default(),
    );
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
        receiver_disk: None,
        founder: None,
        supported_version: Version::LAST,
        message: message(node, to, &context),
    });
    each.collect()
}

/// Encodes the result of a forwarded request. The error code is appended to the message, where
/// releases that predate codes ignore it. It is omitted if the receiver recovers the same code from
/// the text, so that a released message keeps its released bytes.
fn encode_result(number: u64, refusal: Option<Refusal>) -> Vec<u8> {
    let code = refusal
        .as_ref()
        .filter(|refusal| refusal.code != released_code(&refusal.text))
        .map(|refusal| refusal.code);
    let refused = refusal.map(|refusal| refusal.text);
    let result = ControlMessage::ForwardResult { number, refused };
    let encoded = match code {
        Some(code) => postcard::to_stdvec(&(result, code)),
        None => postcard::to_stdvec(&result),
    };
    encoded.expect("a result can be encoded")
}

/// Builds a message that carries `context` and is not passed to Raft.
fn message(from: NodeId, to: NodeId, context: &Bytes) -> Message {
    Message {
        msg_type: ENVELOPE_ONLY,
        from: from.0,
        to: to.0,
        context: context.clone(),
        ..Message::default()
    }
}

impl Node {
    /// Sends a control message to these nodes.
    pub(super) fn say(&mut self, word: &ControlMessage, to: impl IntoIterator<Item = NodeId>) {
        let context = postcard::to_stdvec(word).expect("a word can be encoded");
        self.send_encoded(context, to);
    }

    fn send_encoded(&mut self, context: Vec<u8>, to: impl IntoIterator<Item = NodeId>) {
        let context = Bytes::from(context);
        for to in to {
            let envelope = self.envelope(message(self.config.id, to, &context));
            self.out.push_back(Effect::Peer(envelope));
        }
    }

    /// Handles a control message. One that cannot be decoded is from a newer binary or is garbage,
    /// and is ignored.
    pub(super) fn receive_control_message(&mut self, envelope: &Envelope) {
        if self.is_apart(envelope) {
            return;
        }
        let is_member = self.members().get(envelope.from).is_some();
        let decoded = postcard::take_from_bytes(&envelope.message.context);
        let trailer = decoded.as_ref().map_or(&[][..], |(_, trailer)| *trailer);
        match decoded.map(|(message, _)| message) {
            Ok(ControlMessage::Report(report, ping)) => {
                self.hear_report(envelope.from, *report, &ping);
            }
            Ok(ControlMessage::Forward { number, request }) if is_member => {
                self.asked_by(envelope.from, number, request);
            }
            Ok(ControlMessage::TryReach) if is_member => self.try_reach(envelope.from, false),
            Ok(ControlMessage::Measure) if is_member => self.try_reach(envelope.from, true),
            Ok(ControlMessage::Measured(ms)) if is_member => {
                self.source_answered_voter(envelope.from, ms);
            }
            Ok(ControlMessage::Reached) if is_member => self.reached_by(envelope.from),
            Ok(ControlMessage::RequestRepairCopies { first, last }) if is_member => {
                self.wanted_by(envelope.from, first, last)
            }
            Ok(ControlMessage::RepairCopies {
                first,
                repair_copies,
            }) if is_member => {
                self.repair_copies_came(Some(envelope.from), first, Some(repair_copies))
            }
            Ok(ControlMessage::MemberUnreachable { member, disk }) => {
                self.hear_missed(envelope.from, member, disk)
            }
            Ok(ControlMessage::DiskReplaced(member)) => self.hear_emptied(envelope.from, member),
            Ok(
                ControlMessage::Forward { .. }
                | ControlMessage::RequestRepairCopies { .. }
                | ControlMessage::RepairCopies { .. }
                | ControlMessage::TryReach
                | ControlMessage::Reached
                | ControlMessage::Measure
                | ControlMessage::Measured(_),
            ) => {}
            // Accepted from non-members, because a leader that removed itself still reports the
            // result.
            Ok(ControlMessage::ForwardResult { number, refused }) => {
                if let Some(token) = self.take_request(self.config.id.0, number) {
                    let code = postcard::from_bytes(trailer).ok();
                    self.answer(token, refused.map(|text| Refusal::received(code, text)));
                }
            }
            Err(_) => {}
        }
    }

    /// Executes a leader-only request, or forwards it to the leader.
    pub(super) fn for_leader(&mut self, token: u64, request: LeaderRequest) {
        let leader = NodeId(self.raft.raft.leader_id);
        let is_other = leader != self.config.id && self.members().get(leader).is_some();
        let is_heard =
            self.applied.cluster_version >= Version::SECOND && self.disk.corrupt.is_none();
        if !is_other || !is_heard {
            return self.lead_request(token, request);
        }
        if self.requests.waiting() >= REQUESTS_MAX {
            return self.refuse_request(
                token,
                ErrorCode::TooManyRequests,
                "too many requests are waiting; try again later",
            );
        }
        let number = self.next_request();
        self.await_request(number, token);
        self.say(&ControlMessage::Forward { number, request }, [leader]);
    }

    /// Executes an admin request forwarded by another node.
    fn asked_by(&mut self, from: NodeId, number: u64, request: LeaderRequest) {
        let members: Vec<NodeId> = self.members().iter().map(|member| member.id).collect();
        let forwarded = &mut self.forwarded;
        forwarded.heard.retain(|id, _| members.contains(id));
        if forwarded.heard.insert(from, number) == Some(number) {
            return;
        }
        if forwarded.waiting.len() >= REQUESTS_MAX {
            let text = "the leader has too many requests; try again later";
            let refusal = Refusal::new(ErrorCode::TooManyRequests, text);
            return self.send_encoded(encode_result(number, Some(refusal)), [from]);
        }
        forwarded.last += 1;
        let token = FORWARDED_TOKEN_BASE | forwarded.last;
        forwarded.waiting.insert(token, (from, number));
        self.lead_request(token, request);
    }

    /// Answers an admin request, locally or through the node that forwarded it.
    pub(super) fn answer(&mut self, token: u64, refused: Option<Refusal>) {
        if let Some((node, number)) = self.forwarded.waiting.remove(&token) {
            return self.send_encoded(encode_result(number, refused), [node]);
        }
        self.out.push_back(Effect::Admin(match refused {
            None => AdminEffect::Done { token },
            Some(refusal) => AdminEffect::Refused { token, refusal },
        }));
    }
}
