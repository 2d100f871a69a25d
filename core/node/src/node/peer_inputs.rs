//! Routes Raft messages and control messages from other nodes.

use kingbus_api::states::{DiskState, NodeRole};
use kingbus_api::timeline::TimelineMessage;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;

use super::Node;
use crate::consensus::envelope::Envelope;
use crate::health::trailer;
use crate::io::{Effect, Event};
use crate::peers::Rejection;
use crate::peers::control_message::ControlMessage;

impl Node {
    pub(super) fn peer_message(&mut self, envelope: Envelope) {
        if envelope.to != self.state.config.id {
            return;
        }
        if envelope.supported_version < Version::MINIMUM {
            // Its vote must not elect a leader, which raises the version without asking.
            return self.peers.record_version(&self.state, &envelope);
        }
        self.peers.record_founder(&self.state, &envelope);
        if envelope.is_control_message() {
            return self.control_message(&envelope);
        }
        match self.screen(&envelope) {
            Ok(()) => {}
            Err(Rejection::Drop) => return,
            Err(Rejection::Corrupt(text)) => return self.state.disk.corrupt = Some(text),
        }
        self.state
            .set_nearly_full(envelope.from, envelope.nearly_full);
        self.peers.record_version(&self.state, &envelope);
        if self.consensus.is_leader() {
            self.peers
                .record_needs(&self.state, envelope.from, envelope.needs);
        }
        let (is_from_leader, term) = (envelope.is_from_leader(), envelope.term());
        self.replication_handler()
            .receive(envelope.from, envelope.message);
        // Raft has adopted the sender's term by now, if it is the newer one.
        if is_from_leader && term == self.consensus.term() {
            self.membership
                .confirm(&self.state, envelope.from, envelope.leader_commit);
            self.readers
                .freshness
                .record_leader_contact(&self.state, envelope.leader_commit);
            self.replication
                .record_leader_durable(&self.consensus, envelope.leader_has);
        }
    }

    /// Decides whether Raft may see a message.
    fn screen(&mut self, envelope: &Envelope) -> Result<(), Rejection> {
        if self.state.is_withdrawn() {
            return Err(Rejection::Drop);
        }
        if self
            .peers
            .detect_cluster_mismatch(&self.state, &self.consensus, envelope)
        {
            // A leader considers this node one of its members, so it is shown the mismatch.
            if envelope.has_leader_message() {
                self.replication_handler().send_envelope_only(envelope.from);
            }
            return Err(Rejection::Drop);
        }
        if self.health.is_duplicate(&self.state, envelope.from) {
            return Err(Rejection::Drop);
        }
        self.peers.admit(&self.state, &self.consensus, envelope)?;
        if self.reject_removed_node(envelope) {
            return Err(Rejection::Drop);
        }
        self.consensus.check_same_history(envelope)?;
        self.membership.record_removal(&self.state, envelope);
        self.peers
            .check_acknowledged_entries(&self.consensus, envelope)
    }

    fn reject_removed_node(&mut self, envelope: &Envelope) -> bool {
        !self.state.is_withdrawn()
            && !self.replication.is_term_pending()
            && self
                .consensus
                .reject_removed_node(&self.state, &self.peers, &mut self.out, envelope)
    }

    pub(super) fn send_to_timeline(&mut self, to: Option<NodeId>, message: TimelineMessage) {
        let members = self.state.members().iter().map(|member| member.id);
        let to = members.filter(|id| *id != self.state.config.id && to.is_none_or(|to| to == *id));
        let message = ControlMessage::Timeline(message);
        self.peers
            .send_control(&self.state, &self.consensus, &mut self.out, &message, to);
    }

    fn control_message(&mut self, envelope: &Envelope) {
        if self
            .peers
            .is_from_other_cluster(&self.state, &self.consensus, envelope)
        {
            return;
        }
        self.peers.record_version(&self.state, envelope);
        let Some((message, rest)) = ControlMessage::decode(envelope) else {
            return;
        };
        let from = envelope.from;
        match message {
            ControlMessage::Report(mut report, ping) => {
                if report.role == NodeRole::Learner && self.reject_removed_node(envelope) {
                    return;
                }
                trailer::apply(&mut report, rest);
                if let Some(source) = &report.source
                    && self.consensus.leader() == Some(from)
                    && report.term == self.consensus.term()
                {
                    if self.replication.links().is_slow(from) {
                        self.readers
                            .freshness
                            .record_leader_transactions(&self.state, report.transactions);
                    }
                    self.ingest.leader_reported(source);
                    self.failover
                        .leader_reported(&self.state, &self.ingest, source);
                }
                let is_short = report.disk != DiskState::Ok;
                if self.health.record_report(&self.state, from, *report, &ping) {
                    self.state.set_nearly_full(from, is_short);
                }
            }
            ControlMessage::MemberUnreachable { member, disk } => self
                .membership_handler()
                .handle_member_unreachable(from, member, disk),
            ControlMessage::DiskReplaced(member) => {
                self.membership_handler().handle_disk_replaced(from, member)
            }
            // A leader that has removed itself still reports the result.
            ControlMessage::ForwardResult { number, refused } => {
                self.request_handler().forward_result(number, refused, rest)
            }
            // The remaining kinds are accepted only from members.
            _ if self.state.members().get(from).is_none() => {}
            ControlMessage::Forward { number, request } => {
                if let Some(token) = self.request_handler().accept_forwarded(from, number) {
                    self.execute_on_leader(token, request);
                }
            }
            ControlMessage::DisconnectedReplicas(entries) => {
                if self.consensus.leader() == Some(from) {
                    self.health.roster.adopt(entries);
                }
            }
            ControlMessage::Settings(settings) => self.health.record_settings(from, settings),
            ControlMessage::Cdc(report) => {
                if self.consensus.leader() == Some(from) {
                    self.health.cdc.record(report);
                }
            }
            ControlMessage::Schema(report) => {
                if self.consensus.leader() == Some(from) {
                    self.health.schema = Some(report);
                }
            }
            ControlMessage::Timeline(message) => self
                .out
                .push_back(Effect::Event(Event::Timeline { from, message })),
            ControlMessage::AwaitingDisk => {
                if self.consensus.is_leader() {
                    self.peers.record_needs(&self.state, from, envelope.needs);
                }
            }
            ControlMessage::RequestLogEnd(number) => {
                self.barrier_handler().report_log_end(from, number)
            }
            ControlMessage::LogEnd(number, end) => {
                self.readers.barriers.record_log_end(from, number, end)
            }
            ControlMessage::TryReach => self.ingest_handler().probe_for_leader(from, false),
            ControlMessage::Measure => self.ingest_handler().probe_for_leader(from, true),
            ControlMessage::Measured(ms) => {
                self.transfer_handler().voter_logged_in(from);
                if self.ingest.accepts_offer(&self.state, from, ms) {
                    self.transfer_handler().rebalance(from);
                } else {
                    self.ingest_handler().voter_reported_latency(from, ms);
                }
            }
            ControlMessage::Reached => self.ingest_handler().voter_reached_source(from),
            ControlMessage::HasSpare => self.ingest_handler().voter_offered_spare(from),
            ControlMessage::SourceAnswered => self.ingest_handler().voter_heard_source(),
            ControlMessage::RequestRepairCopies { first, last } => {
                self.maintenance.queue_copy_request(from, first, last)
            }
            ControlMessage::RepairCopies {
                first,
                repair_copies,
            } => {
                self.maintenance
                    .receive_repair_copies(Some(from), first, Some(repair_copies));
            }
        }
    }
}
