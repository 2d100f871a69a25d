//! Defines the control messages that nodes exchange outside Raft, such as health reports and admin
//! requests forwarded to the leader.
//!
//! ```text
//! every second    every node ──Report──> all others
//! admin request   node 2     ──Forward─> the leader    handled as if it had received the request itself
//!                 node 2     <─Result─── the leader
//! ```
//!
//! A control message travels in the context of a message that Raft never sees. Even a node that has
//! withdrawn from the cluster because its disk is corrupt sends them. They can be lost, in which
//! case a forwarded request times out.

use bytes::Bytes;
use kingbus_api::cdc::CdcReport;
use kingbus_api::report::Report;
use kingbus_api::schema::SchemaReport;
use kingbus_api::timeline::TimelineMessage;
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_log::RepairCopy;
use serde::{Deserialize, Serialize};

use super::Peers;
use crate::admin::LeaderRequest;
use crate::consensus::envelope::Envelope;
use crate::consensus::{Consensus, EntryId};
use crate::health::replica_roster::RosterEntry;
use crate::health::round_trip::Ping;
use crate::health::settings::Settings;
use crate::io::Effect;
use crate::state::{Effects, NodeState};

/// A control message between two nodes.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum ControlMessage {
    /// The sender's health report. A [trailer](crate::health::trailer) follows it.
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
    /// The result of a forwarded request. An error code may follow it.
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
    /// Reply to `TryReach`: the source answered, but with an error.
    SourceAnswered,
    /// The replicas that the leader knows to be disconnected.
    DisconnectedReplicas(Vec<RosterEntry>),
    /// A message between the timelines, which the shells keep.
    Timeline(TimelineMessage),
    /// The report of the leader's schema tracker.
    Schema(Box<SchemaReport>),
    /// The sender follows the receiver, but cannot respond until the term is on its disk.
    AwaitingDisk,
    /// The leader's report on the query server or the sinks.
    Cdc(CdcReport),
    /// Asks where the receiver's log ends, for the read barrier with this number.
    RequestLogEnd(u64),
    /// Reply to `RequestLogEnd`.
    LogEnd(u64, EntryId),
    /// Reply to `TryReach`: a spare connection works, and the lease is free.
    HasSpare,
    /// The sender's settings that must be the same on all nodes.
    Settings(Settings),
}

impl ControlMessage {
    pub(crate) fn encode(&self) -> Bytes {
        Bytes::from(postcard::to_stdvec(self).expect("a control message can be encoded"))
    }

    /// Returns the message and the bytes after it, or `None` if it is from a newer binary or is
    /// garbage.
    pub(crate) fn decode(envelope: &Envelope) -> Option<(ControlMessage, &[u8])> {
        postcard::take_from_bytes(envelope.control_payload()).ok()
    }
}

/// Builds the health reports that a node repeatedly sends when it cannot open its log, to report
/// the corruption.
pub fn corrupt_node_reports(
    node: NodeId,
    text: &str,
    to: impl Iterator<Item = NodeId>,
) -> Vec<Envelope> {
    let report = Box::new(Report::for_corrupt_node(node, text));
    let payload = ControlMessage::Report(report, Ping::default()).encode();
    to.map(|to| Envelope::without_log(node, to, &payload))
        .collect()
}

impl Peers {
    /// Sends a control message to these nodes.
    pub(crate) fn send_control(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        out: &mut Effects,
        message: &ControlMessage,
        to: impl IntoIterator<Item = NodeId>,
    ) {
        self.send_encoded(node, consensus, out, message.encode(), to);
    }

    /// Sends an encoded control message to these nodes.
    pub(crate) fn send_encoded(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        out: &mut Effects,
        payload: Bytes,
        to: impl IntoIterator<Item = NodeId>,
    ) {
        for to in to {
            out.push_back(Effect::Peer(
                consensus.control_envelope(node, self, to, &payload),
            ));
        }
    }
}
