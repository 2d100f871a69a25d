//! Forwards leader-only admin requests to the leader, and returns their results.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::NodeId;
use kingbus_binlog::gtid::GtidSet;
use kingbus_failover::Request;
use kingbus_log::members::MemberChange;
use kingbus_log::state::failover_state::Server;
use serde::{Deserialize, Serialize};

use super::{RequestHandler, respond};
use crate::config::REQUESTS_MAX;
use crate::peers::control_message::ControlMessage;

/// Tokens from this value on identify forwarded requests. The shell's tokens are lower.
const FORWARDED_TOKEN_BASE: u64 = 1 << 63;

/// A request that only the leader can execute.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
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
    /// Any other failover request.
    Failover(Request),
    /// Forget the disconnected replica with this server ID.
    ForgetReplica(u32),
    /// Transfer leadership to this voter.
    TransferLeadershipTo(NodeId),
    /// Raise the cluster version. Since version 7.
    FinalizeUpgrade,
    /// Abandon these transactions, and continue with this server. Since version 7.
    AcceptLoss(Server, GtidSet),
}

/// Admin requests that other nodes have forwarded to this one.
#[derive(Debug, Default, Serialize)]
pub(super) struct ForwardedRequests {
    last: u64,
    /// The requesting node and its request number, by token.
    waiting: BTreeMap<u64, (NodeId, u64)>,
    /// The last request number from each member, to detect duplicate messages.
    last_numbers: BTreeMap<NodeId, u64>,
}

impl ForwardedRequests {
    /// Returns the number of pending requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl RequestHandler<'_> {
    /// Forwards a leader-only request to the leader. Returns it if this node must handle it itself.
    pub(crate) fn forward(&mut self, token: u64, request: LeaderRequest) -> Option<LeaderRequest> {
        let is_other =
            |id: &NodeId| *id != self.node.config.id && self.node.members().get(*id).is_some();
        let can_forward = self.node.disk.corrupt.is_none();
        let Some(leader) = self
            .consensus
            .leader()
            .filter(|id| can_forward && is_other(id))
        else {
            return Some(request);
        };
        if self.requests.waiting() >= REQUESTS_MAX {
            let text = "too many requests are pending; try again later";
            self.refuse(token, ErrorCode::TooManyRequests, text);
            return None;
        }
        let number = self.requests.next_number(self.node);
        self.requests.register(self.node, number, token);
        self.peers.send_control(
            self.node,
            self.consensus,
            self.out,
            &ControlMessage::Forward { number, request },
            [leader],
        );
        None
    }

    /// Registers a request that another node has forwarded, and returns the token to execute it
    /// under. Returns `None` for a duplicate and for a request that was refused.
    pub(crate) fn accept_forwarded(&mut self, from: NodeId, number: u64) -> Option<u64> {
        let members = self.node.members();
        let forwarded = &mut self.requests.forwarded;
        forwarded
            .last_numbers
            .retain(|id, _| members.get(*id).is_some());
        if forwarded.last_numbers.insert(from, number) == Some(number) {
            return None;
        }
        if forwarded.waiting.len() >= REQUESTS_MAX {
            let text = "too many requests are pending on the leader; try again later";
            let refusal = Refusal::new(ErrorCode::TooManyRequests, text);
            self.peers.send_encoded(
                self.node,
                self.consensus,
                self.out,
                encode_result(number, Some(refusal)),
                [from],
            );
            return None;
        }
        forwarded.last += 1;
        let token = FORWARDED_TOKEN_BASE | forwarded.last;
        forwarded.waiting.insert(token, (from, number));
        Some(token)
    }

    /// Answers an admin request, locally or through the node that forwarded it.
    pub(crate) fn answer(&mut self, token: u64, refused: Option<Refusal>) {
        match self.requests.forwarded.waiting.remove(&token) {
            Some((from, number)) => self.peers.send_encoded(
                self.node,
                self.consensus,
                self.out,
                encode_result(number, refused),
                [from],
            ),
            None => respond(self.out, token, refused),
        }
    }

    /// Answers a request with the result that the leader sent. `trailer` may hold its error code.
    pub(crate) fn forward_result(&mut self, number: u64, refused: Option<String>, trailer: &[u8]) {
        if let Some(token) = self.requests.take(self.node, self.node.config.id.0, number) {
            let code = postcard::from_bytes(trailer).ok();
            self.answer(token, refused.map(|text| Refusal::received(code, text)));
        }
    }
}

/// Encodes the result of a forwarded request, followed by its error code if it has failed.
fn encode_result(number: u64, refusal: Option<Refusal>) -> Bytes {
    let code = refusal.as_ref().map(|refusal| refusal.code);
    let refused = refusal.map(|refusal| refusal.text);
    let result = ControlMessage::ForwardResult { number, refused };
    let encoded = match code {
        Some(code) => postcard::to_stdvec(&(result, code)),
        None => postcard::to_stdvec(&result),
    };
    encoded.expect("a result can be encoded").into()
}
