//! Handles admin requests and builds the node's status.

use std::collections::BTreeMap;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::retention::Limits;
use kingbus_api::states::{DiskState, NodeRole, SourceState};
use kingbus_api::status::{ConsumerStatus, DiskStatus, MemberStatus, SourceStatus, Status};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Coordinate, TICK_MS, Tick};
use kingbus_base::version::Version;
use kingbus_log::members::Role;
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::consumers::ConsumerChange;
use kingbus_protocol::encryption::Encryption;
use serde::Serialize;

use super::Node;
use super::config::{REQUEST_MS_MAX, REQUESTS_MAX, SEGMENTS_FREE_MIN, STEADY_MS};
use super::ingest::State;
use super::port::{AdminEffect, AdminInput, Effect};
use super::words::LeaderRequest;

/// Admin requests waiting for their entry to be applied: the shell's token and the deadline, by
/// request number.
#[derive(Debug, Default, Serialize)]
pub(super) struct Requests {
    last: u64,
    waiting: BTreeMap<u64, (u64, Tick)>,
}

impl Requests {
    /// Returns the number of pending requests.
    pub(super) fn waiting(&self) -> usize {
        self.waiting.len()
    }
}

impl Node {
    pub(super) fn admin_input(&mut self, input: AdminInput) {
        match input {
            AdminInput::Status { token } => {
                let status = Box::new(self.status());
                self.out
                    .push_back(Effect::Admin(AdminEffect::Status { token, status }));
            }
            AdminInput::SetSource { token, definition } => self.set_source(token, definition),
            AdminInput::Follow { token, follow } => self.follow_asked(token, follow),
            AdminInput::ChangeAccount { token, change } => self.change_account(token, change),
            AdminInput::Files { token, from } => self.list_files(token, from),
            AdminInput::Find { token, search_key } => self.find(token, search_key),
            AdminInput::ChangeMembers { token, changes } => {
                self.for_leader(token, LeaderRequest::ChangeMembers(changes));
            }
            AdminInput::Purge { token, to } => self.for_leader(token, LeaderRequest::Purge(to)),
            AdminInput::TransferLeadership { token } => {
                self.for_leader(token, LeaderRequest::TransferLeadership)
            }
            AdminInput::StepDown { token } => {
                // Recovery at the next start tolerates corruption that precedes a checkpoint and a
                // hard state.
                self.checkpoint_now();
                self.note_commit_when_idle();
                self.transfer_leadership_asked(token);
            }
            AdminInput::RepairCopies {
                first,
                repair_copies,
            } => self.repair_copies_came(None, first, repair_copies),
            AdminInput::Rejoin { token } => self.rejoin_asked(token),
            AdminInput::Configured { limits, options } => {
                (self.config.limits, self.config.options) = (limits, options);
            }
            AdminInput::Archive { trouble } => self.archive_error = trouble,
            AdminInput::PurgeBefore { token, unix_s } => {
                self.for_leader(token, LeaderRequest::PurgeBefore(unix_s));
            }
            AdminInput::SetLimits { token, limits } => self.set_limits(token, limits),
            AdminInput::Consume { token, change } => self.consume(token, change),
            AdminInput::Schemas { token } => self.tell_schemas(token),
            AdminInput::SetSchemas { token, new } => self.set_schemas(token, new),
            AdminInput::ChangeFailover { token, change } => {
                self.change_failover(token, change);
            }
            AdminInput::SwitchSource { token, to } => {
                self.for_leader(token, LeaderRequest::SwitchSource(to));
            }
        }
    }

    /// Executes a leader-only request, or refuses it with a reason.
    pub(super) fn lead_request(&mut self, token: u64, request: LeaderRequest) {
        match request {
            LeaderRequest::ChangeMembers(changes) => self.change_members(token, &changes),
            LeaderRequest::Purge(to) => self.purge_asked(token, to),
            LeaderRequest::PurgeBefore(unix_s) => self.purge_before_asked(token, unix_s),
            LeaderRequest::SwitchSource(to) => self.switch_asked(token, to),
            LeaderRequest::TransferLeadership => self.transfer_leadership_asked(token),
        }
    }

    fn set_source(&mut self, token: u64, mut definition: Option<SourceDefinition>) {
        if let Some(definition) = &mut definition
            && self.applied.cluster_version == Version::FIRST
            && definition.encryption == Encryption::default()
        {
            // The first cluster version cannot store any other setting.
            definition.encryption = Encryption::v1_default();
        }
        if definition.as_ref().map(SourceDefinition::version) > Some(self.applied.cluster_version) {
            let text = "a compressed connection to the source needs that all members run this version of \
                        kingbus: upgrade those that `kingbus status` names, or try again in a moment";
            return self.refuse_request(token, ErrorCode::UpgradeRequired, text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        let command = Command::SetSource {
            by,
            number,
            definition,
        };
        self.request_command(token, number, &command);
    }

    fn follow_asked(&mut self, token: u64, follow: bool) {
        if self.applied.cluster_version < Version::SECOND {
            let text =
                "a node of the cluster runs an older version, which cannot pause: upgrade it first";
            return self.refuse_request(token, ErrorCode::UpgradeRequired, text);
        }
        if self.applied.catalog.source.is_none() {
            let text = "no source is named: kingbus source set names one";
            return self.refuse_request(token, ErrorCode::Rejected, text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        self.request_command(token, number, &Command::Follow { by, number, follow });
    }

    fn set_limits(&mut self, token: u64, limits: Option<Limits>) {
        if self.applied.cluster_version < Version::SECOND {
            let text = "a node of the cluster runs an older version, which keeps binlog as its own \
                        configuration says: upgrade it first";
            return self.refuse_request(token, ErrorCode::UpgradeRequired, text);
        }
        let (by, number) = (self.config.id.0, self.next_request());
        let command = Command::SetRetention { by, number, limits };
        self.request_command(token, number, &command);
    }

    fn consume(&mut self, token: u64, change: ConsumerChange) {
        let consumers = &self.applied.catalog.consumers;
        let (code, text) = match &change {
            _ if self.applied.cluster_version < Version::SECOND => (
                ErrorCode::UpgradeRequired,
                "a node of the cluster runs an older version, which knows no consumers: upgrade it first",
            ),
            ConsumerChange::Is(one) if !consumers.has_capacity_for(&one.name) => (
                ErrorCode::Rejected,
                "there are 256 consumers, and no more can be: remove those that are gone",
            ),
            ConsumerChange::Remove(name) if consumers.get(name).is_none() => {
                (ErrorCode::NotFound, "there is no consumer of this name")
            }
            ConsumerChange::Is(_) | ConsumerChange::Remove(_) => {
                let (by, number) = (self.config.id.0, self.next_request());
                let command = Command::Consume { by, number, change };
                return self.request_command(token, number, &command);
            }
        };
        self.refuse_request(token, code, text);
    }

    fn consumer_status(&self) -> Vec<ConsumerStatus> {
        let last = self.applied.transactions();
        let consumers = self.applied.catalog.consumers.iter();
        let status = consumers.map(|consumer| ConsumerStatus {
            name: consumer.name.clone(),
            scn: consumer.scn,
            behind: last.saturating_sub(consumer.scn.number()),
            silent_s: self
                .own_unix_s()
                .map(|now| now.saturating_sub(consumer.reported_unix_s)),
        });
        status.collect()
    }

    /// Proposes a command for an admin request, which is answered when the command is applied.
    pub(super) fn request_command(&mut self, token: u64, number: u64, command: &Command) {
        if self.requests.waiting.len() >= REQUESTS_MAX {
            return self.refuse_request(
                token,
                ErrorCode::TooManyRequests,
                "too many requests are waiting; try again later",
            );
        }
        if !command.fits() {
            let text = "too long for an entry of the log: names, password and GTID set together";
            return self.refuse_request(token, ErrorCode::InvalidRequest, text);
        }
        if self.propose_command(command) {
            self.await_request(number, token);
        } else {
            self.refuse_request(
                token,
                ErrorCode::NoLeader,
                "no leader is known to this node; try again, or ask another node",
            );
        }
    }

    /// Returns a new request number. It includes the random value drawn at startup, so numbers from
    /// before a restart are not reused.
    pub(super) fn next_request(&mut self) -> u64 {
        self.requests.last += 1;
        (u64::from(self.config.opening) << 32) | self.requests.last
    }

    /// Registers a request, which is answered when its entry is applied or when it times out.
    pub(super) fn await_request(&mut self, number: u64, token: u64) {
        let deadline = self.now.after_ms(REQUEST_MS_MAX);
        self.requests.waiting.insert(number, (token, deadline));
    }

    pub(super) fn refuse_request(&mut self, token: u64, code: ErrorCode, text: &str) {
        self.answer(token, Some(Refusal::new(code, text)));
    }

    pub(super) fn request_done(&mut self, by: u64, number: u64) {
        if let Some(token) = self.take_request(by, number) {
            self.answer_done(token);
        }
    }

    /// Removes a request and returns its token, if it was made on this node and is still pending.
    pub(super) fn take_request(&mut self, by: u64, number: u64) -> Option<u64> {
        let asked = (by == self.config.id.0).then(|| self.requests.waiting.remove(&number));
        asked.flatten().map(|(token, _)| token)
    }

    pub(super) fn answer_done(&mut self, token: u64) {
        self.answer(token, None);
    }

    pub(super) fn expire_requests(&mut self) {
        let now = self.now;
        let late = self.requests.waiting.extract_if(.., |_, (_, deadline)| {
            *deadline < now && !injected(Bug::RequestKept)
        });
        let late: Vec<u64> = late.map(|(_, (token, _))| token).collect();
        for token in late {
            self.refuse_request(
                token, ErrorCode::Timeout,
                "a majority did not confirm it in time; it may still take effect: look at the status",
            );
        }
    }

    pub(super) fn role(&self) -> NodeRole {
        match self.raft.raft.state {
            // A corrupt node neither votes nor leads, whatever its Raft role was.
            _ if self.disk.corrupt.is_some() => NodeRole::Corrupt,
            _ if self.reconfiguring.gone => NodeRole::Outside,
            raft::StateRole::Leader => NodeRole::Leader,
            raft::StateRole::Follower => match self.members().get(self.config.id) {
                None => NodeRole::Outside,
                Some(member) if member.role == Role::Learner && !member.outgoing => {
                    NodeRole::Learner
                }
                Some(_) => NodeRole::Follower,
            },
            raft::StateRole::Candidate | raft::StateRole::PreCandidate => NodeRole::Candidate,
        }
    }

    /// Returns the leader, unless none is known or this node has withdrawn from the cluster.
    pub(super) fn known_leader(&self) -> Option<u64> {
        Some(self.raft.raft.leader_id).filter(|id| *id != 0 && self.disk.corrupt.is_none())
    }

    fn status(&self) -> Status {
        let raft = &self.raft.raft;
        Status {
            node: self.config.id.0,
            role: self.role(),
            leader: self.known_leader(),
            term: raft.term,
            commit: raft.raft_log.committed,
            applied: self.applied.index.0,
            last: raft.raft_log.last_index(),
            serving: self.freshness.serves(),
            not_serving_because: self.freshness.refusal().map(str::to_owned),
            executed: self.applied.executed.clone(),
            purged: self.applied.purged.clone(),
            scn: self.applied.scn(),
            first_scn: self.applied.first_scn(),
            first: self.applied.first().0,
            first_file: self.applied.first_file.clone(),
            binlog: Coordinate {
                file: self
                    .applied
                    .file
                    .as_ref()
                    .map(|f| f.name.clone())
                    .unwrap_or_default(),
                position: self.applied.complete_position(),
            },
            last_commit_us: self
                .ingest
                .last_commit
                .map(|(committed_us, _)| committed_us),
            quiet_ms: self
                .ingest
                .last_commit
                .map_or(0, |(_, at)| (self.now.0 - at.0) * TICK_MS),
            source: self.source_status(),
            stranger: self.stranger().map(|(_, text)| text),
            impostor: self.impostor(),
            members: self.member_status(),
            replicas: self.replica_status(),
            consumers: self.consumer_status(),
            disk: self.disk_status(),
            retention: self.limits(),
            retention_agreed: self.applied.catalog.limits.is_some(),
            alerts: self.alerts(),
            nodes: self.node_reports(),
            cluster_version: self.applied.cluster_version.0,
            supported_version: self.config.supported_version.0,
        }
    }

    fn member_status(&self) -> Vec<MemberStatus> {
        let leads = self.is_leader() && self.disk.corrupt.is_none();
        let last = self.log().last().0;
        let lacks = |id: u64| {
            let progress = self.raft.raft.prs().get(id).filter(|_| leads)?;
            Some(last.saturating_sub(progress.matched))
        };
        let members = self.members().iter();
        members
            .map(|member| MemberStatus {
                node: member.id.0,
                address: member.address.clone(),
                role: member.role.into(),
                outgoing: member.outgoing,
                becomes_voter: member.becomes_voter,
                lacks: lacks(member.id.0),
                supported_version: self
                    .version_known_by(member.id)
                    .map(|supported_version| supported_version.0),
            })
            .collect()
    }

    pub(super) fn source_status(&self) -> SourceStatus {
        let catalog = &self.applied.catalog;
        let source = catalog.source.as_ref();
        let leads = self.is_leader() && self.disk.corrupt.is_none();
        SourceStatus {
            state: self.source_state(),
            host: source.map(|s| s.host.clone()),
            port: source.map(|s| s.port),
            user: source.map(|s| s.user.clone()),
            version: catalog.identity.as_ref().map(|i| i.version.clone()),
            error: self.source_error(),
            refused: self.refused().is_some(),
            semi_sync: self.ingest.semi_sync,
            encrypted: self.ingest.encrypted,
            waits: self.ingest.waits,
            behind_ms: self.behind_source(),
            failover_state: leads.then(|| self.failover_status()),
        }
    }

    pub(super) fn source_state(&self) -> SourceState {
        let catalog = &self.applied.catalog;
        let leads = self.is_leader() && self.disk.corrupt.is_none();
        match (&self.ingest.state, &catalog.source) {
            (_, None) => SourceState::Unconfigured,
            (_, Some(_)) if catalog.paused => SourceState::Paused,
            (_, Some(_)) if !leads => SourceState::OnLeader,
            (State::None | State::Confirming(_) | State::Confirmed(_), Some(_))
            | (State::Connecting | State::AwaitingApply(_), Some(_))
            | (State::UpdatingCatalog { .. }, Some(_)) => SourceState::Connecting,
            (State::Waiting(_) | State::Refused, Some(_)) => SourceState::Failed,
            (State::Streaming(_), Some(_)) if !self.ingest.begun => SourceState::Connecting,
            (State::Streaming(_), Some(_)) => SourceState::Streaming,
        }
    }

    pub(super) fn source_error(&self) -> Option<String> {
        let leads = self.is_leader() && self.disk.corrupt.is_none();
        self.refused_text()
            .or_else(|| self.ingest.error.clone().filter(|_| leads))
            .or_else(|| self.waits_for_source())
    }

    /// Explains the delay if the source has been asked for its binlog but has not started sending.
    fn waits_for_source(&self) -> Option<String> {
        let State::Streaming(since) = self.ingest.state else {
            return None;
        };
        let text = "the source was asked for its binlog and looks for the place to begin at: with many or \
                    large binlog files that takes it up to a minute";
        let waits = !self.ingest.begun && since.after_ms(STEADY_MS) <= self.now;
        waits.then(|| self.with_place(text))
    }

    pub(super) fn nearly_full(&self) -> String {
        let mib = (SEGMENTS_FREE_MIN * self.config.segment_bytes) >> 20;
        let waits = match self.is_short_of_space() {
            true => "binlog waits at the source",
            false => "where a majority has no more, binlog waits at the source",
        };
        format!("less than {mib} MiB of space are left, and {waits}: purge, or make room")
    }

    /// Returns the state of the disk, and its problem if it has one.
    pub(super) fn disk_state(&self) -> (DiskState, Option<String>) {
        match (&self.disk.corrupt, self.disk.full) {
            (Some(text), _) => (DiskState::Corrupt, Some(text.clone())),
            (None, true) => (
                DiskState::Full,
                Some("no space: make room, writing goes on by itself".to_owned()),
            ),
            (None, false) if self.is_nearly_full() => {
                (DiskState::NearlyFull, Some(self.nearly_full()))
            }
            (None, false) => (DiskState::Ok, self.kept_beyond_limits()),
        }
    }

    pub(super) fn disk_status(&self) -> DiskStatus {
        let (state, error) = self.disk_state();
        DiskStatus {
            state,
            error,
            segment: self.writer.segment().0,
            corruption: self.maintenance.flaws.status(),
            repaired: self.maintenance.flaws.repaired,
            last_repaired: self.maintenance.flaws.last_repaired.clone(),
            scrub: self.scrub_status(),
        }
    }
}
