//! Routes admin requests to the components that execute them.

use kingbus_api::cdc::CdcReport;
use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_failover::{Request, Switchover};
use kingbus_log::state::catalog::SemiSync;
use kingbus_log::state::streams::RegistryChange;

use super::Node;
use crate::admin::LeaderRequest;
use crate::io::{AdminEffect, AdminInput, Effect};
use crate::peers::control_message::ControlMessage;

impl Node {
    pub(super) fn admin_input(&mut self, mut input: AdminInput) {
        if self.state.applied.cluster_version == Version::MINIMUM {
            decide_semi_sync_now(&mut input);
        }
        match input {
            AdminInput::Status { token } => {
                let status = Box::new(self.reporter().status());
                self.out
                    .push_back(Effect::Admin(AdminEffect::Status { token, status }));
            }
            AdminInput::Served { token } => {
                let number = self.requests.next_number(&self.state);
                self.barrier_handler().start(token, number);
            }
            AdminInput::SetSource { token, definition } => {
                self.request_handler().set_source(token, definition)
            }
            AdminInput::Catalog { token } => {
                let catalog = Box::new(self.state.applied.catalog.clone());
                self.out
                    .push_back(Effect::Admin(AdminEffect::Catalog { token, catalog }));
            }
            AdminInput::UpdateSource { token, update } => {
                self.request_handler().update_source(token, update)
            }
            AdminInput::Follow { token, follow } => {
                self.request_handler().set_following(token, follow)
            }
            AdminInput::ChangeAccount { token, change } => {
                self.request_handler().change_account(token, change)
            }
            AdminInput::Files { token, from } => {
                if self.require_index(token) {
                    self.listing_handler().start(token, from);
                }
            }
            AdminInput::Find { token, search_key } => {
                if self.require_index(token) {
                    self.search_handler().start(token, search_key);
                }
            }
            AdminInput::ChangeMembers { token, changes } => {
                self.execute_or_forward(token, LeaderRequest::ChangeMembers(changes))
            }
            AdminInput::ExpectVoters { token, count } => {
                self.membership_handler().expect_voters(token, count)
            }
            AdminInput::FinalizeUpgrade { token, is_dry_run } => {
                // A leader with the previous binary would not understand the request.
                match self.membership_handler().check_finalize() {
                    Ok(()) if is_dry_run => self.request_handler().answer_done(token),
                    Ok(()) => self.execute_or_forward(token, LeaderRequest::FinalizeUpgrade),
                    Err(refusal) => self.request_handler().answer(token, Some(refusal)),
                }
            }
            AdminInput::AdoptVersion(version) => self.membership_handler().adopt_version(version),
            AdminInput::Purge { token, to } => {
                self.execute_or_forward(token, LeaderRequest::Purge(to))
            }
            AdminInput::TransferLeadership { token } => {
                self.execute_or_forward(token, LeaderRequest::TransferLeadership)
            }
            AdminInput::TransferLeadershipTo { token, to } => {
                self.execute_or_forward(token, LeaderRequest::TransferLeadershipTo(to))
            }
            AdminInput::StepDown { token } => {
                // Recovery at the next start tolerates corruption that precedes a checkpoint and a
                // hard state.
                self.maintenance
                    .checkpoint_now(&self.state, &self.consensus, &mut self.out);
                self.replication_handler().write_commit_if_idle();
                self.transfer_handler().request(token, None, false);
            }
            AdminInput::RepairCopies {
                first,
                repair_copies,
            } => self
                .maintenance
                .receive_repair_copies(None, first, repair_copies),
            AdminInput::Rejoin { token } => self.membership_handler().request_rejoin(token),
            AdminInput::AcknowledgeArchiveGap { token } => {
                self.retention_handler().acknowledge_archive_gap(token)
            }
            AdminInput::AcceptLoss { token, .. }
                if !self.state.applied.stores_promotion_facts() =>
            {
                let text = "Upgrade all nodes and run `kingbus upgrade finalize` first.";
                self.request_handler()
                    .refuse(token, ErrorCode::UpgradeRequired, text)
            }
            AdminInput::AcceptLoss {
                token,
                server,
                gtids,
            } => self.execute_or_forward(token, LeaderRequest::AcceptLoss(server, gtids)),
            AdminInput::ForgetReplica { token, server_id } => {
                self.execute_or_forward(token, LeaderRequest::ForgetReplica(server_id))
            }
            AdminInput::Configured { limits, options } => {
                (self.state.config.limits, self.state.config.options) = (limits, options);
            }
            AdminInput::Archive { error } => self.health.set_archive_error(error),
            AdminInput::ArchiveCorruption(text) => self.health.set_archive_corruption(text),
            AdminInput::BackupAlerts(alerts) => self.health.backup_alerts = alerts,
            AdminInput::PasswordExpiry(text) => self.health.password_expiry = text,
            AdminInput::Panics(total) => self.health.panics.record(&self.state, total),
            AdminInput::ArchiveVerified { before, error } => {
                self.retention_handler().archive_verified(before, error);
            }
            AdminInput::Timeline { to, message } => self.send_to_timeline(to, message),
            AdminInput::PurgeBefore { token, unix_s } => {
                self.execute_or_forward(token, LeaderRequest::PurgeBefore(unix_s));
            }
            AdminInput::SetLimits { token, limits } => {
                self.request_handler().set_limits(token, limits)
            }
            AdminInput::Consume { token, change } => {
                self.request_handler().change_consumer(token, change)
            }
            AdminInput::Schemas { token } => self.request_handler().get_schemas(token),
            AdminInput::SchemaReport(report, near_limit) => {
                self.health.schema_near_limit = near_limit;
                self.announce(&ControlMessage::Schema(report.clone()));
                self.health.schema = Some(report);
            }
            AdminInput::CdcReport(report) => {
                // Cluster version 6 cannot decode that one, and the others get its alerts anyway.
                if !matches!(report, CdcReport::Unsafe(_)) {
                    self.announce(&ControlMessage::Cdc(report.clone()));
                }
                self.health.cdc.record(report);
            }
            AdminInput::ChangeCdc { token, change } => {
                self.request_handler().change_cdc(token, change)
            }
            AdminInput::ChangeRegistry { token, change } => {
                self.request_handler().change_registry(token, change)
            }
            AdminInput::Place(placement, source) => {
                self.membership_handler().adopt(placement, source)
            }
            AdminInput::OfferLeadership(to) => match self.state.applied.catalog.source {
                Some(_) => self.ingest_handler().ask_for_latency(to),
                None => self.transfer_handler().rebalance(to),
            },
            AdminInput::SetSchemas { token, new } => self.request_handler().set_schemas(token, new),
            AdminInput::ChangeFailover { token, change } => {
                self.failover_handler().change_failover(token, change);
            }
            AdminInput::SetMaintenance {
                token,
                server,
                is_on,
            } => self
                .failover_handler()
                .set_maintenance(token, server, is_on),
            AdminInput::AcceptCa { token, server, key } => {
                self.request_handler().accept_ca(token, server, key)
            }
            AdminInput::Restore(saved) => {
                self.health.roster.restore(saved.replicas);
                self.health.archive_gap = self.health.archive_gap.take().or(saved.archive_gap);
            }
            AdminInput::CaReport(report) => {
                self.health.certificate_problems = report.problems;
                self.health.certificate_expiries = report.expiries;
                self.request_handler().record_cas(report.unrecorded);
            }
            AdminInput::RecordComparison {
                token,
                server,
                seen,
                result,
            } => self
                .failover_handler()
                .record_comparison(token, server, seen, result),
            AdminInput::Failover { token, request } => match request {
                Request::Switchover(Switchover {
                    to,
                    force: false,
                    attaches: false,
                    is_dry_run: false,
                }) => {
                    self.execute_or_forward(token, LeaderRequest::SwitchSource(to));
                }
                request => self.execute_or_forward(token, LeaderRequest::Failover(request)),
            },
        }
    }

    fn announce(&mut self, message: &ControlMessage) {
        self.health.announce(
            &self.state,
            &self.consensus,
            &self.peers,
            &mut self.out,
            message,
        );
    }

    /// A working connection to the source can outlast the certificate or the password that it was made with.
    fn transfer_leadership(&mut self, token: u64, to: Option<NodeId>) {
        let needs_login = self.ingest.is_streaming_now();
        self.transfer_handler().request(token, to, needs_login);
    }

    /// Executes a leader-only request, or forwards it to the leader.
    fn execute_or_forward(&mut self, token: u64, request: LeaderRequest) {
        if let Some(request) = self.request_handler().forward(token, request) {
            self.execute_on_leader(token, request);
        }
    }

    /// Executes a leader-only request, or refuses it with a reason.
    pub(super) fn execute_on_leader(&mut self, token: u64, request: LeaderRequest) {
        match request {
            LeaderRequest::ChangeMembers(changes) => {
                self.membership_handler().request_change(token, &changes)
            }
            LeaderRequest::FinalizeUpgrade => self.membership_handler().finalize(token),
            LeaderRequest::AcceptLoss(server, gtids) => {
                self.failover_handler().accept_loss(token, server, gtids)
            }
            LeaderRequest::ForgetReplica(server_id) => self.forget_replica(token, server_id),
            LeaderRequest::Purge(to) => {
                let index_error = self.maintenance.index_error(&self.replication);
                self.retention_handler()
                    .request_purge_to(token, to, index_error);
            }
            LeaderRequest::PurgeBefore(unix_s) => {
                let index_error = self.maintenance.index_error(&self.replication);
                self.retention_handler()
                    .request_purge_before(token, unix_s, index_error);
            }
            LeaderRequest::SwitchSource(to) => {
                let switchover = Switchover {
                    to,
                    ..Switchover::default()
                };
                self.failover_handler()
                    .request(token, Request::Switchover(switchover));
            }
            LeaderRequest::Failover(request) => self.failover_handler().request(token, request),
            LeaderRequest::TransferLeadership => self.transfer_leadership(token, None),
            LeaderRequest::TransferLeadershipTo(to) => self.transfer_leadership(token, Some(to)),
        }
    }

    fn forget_replica(&mut self, token: u64, server_id: u32) {
        if !self.consensus.is_leader() {
            let text = "No leader is available to forget the replica. Try again.";
            return self
                .request_handler()
                .refuse(token, ErrorCode::NoLeader, text);
        }
        if !self.health.roster.forget(server_id) {
            let text = format!(
                "No disconnected replica has server ID {server_id}. `kingbus replicas` lists them."
            );
            return self
                .request_handler()
                .refuse(token, ErrorCode::NotFound, &text);
        }
        self.health
            .announce_roster(&self.state, &self.consensus, &self.peers, &mut self.out);
        self.request_handler().answer_done(token);
    }

    /// Refuses a request if the index is unavailable, and returns whether it is available.
    fn require_index(&mut self, token: u64) -> bool {
        let error = self.maintenance.index_error(&self.replication);
        if let Some(text) = &error {
            self.request_handler()
                .refuse(token, ErrorCode::Unavailable, text);
        }
        error.is_none()
    }
}

/// Version 6 can neither store nor forward [`SemiSync::UnlessStandby`]. There, a standby raises an alert.
fn decide_semi_sync_now(input: &mut AdminInput) {
    let source = match input {
        AdminInput::SetSource { definition, .. } => definition.as_mut(),
        AdminInput::UpdateSource { update, .. } => update.definition.as_mut(),
        AdminInput::Failover {
            request: Request::Test(source) | Request::Admit(source, _),
            ..
        } => Some(&mut **source),
        AdminInput::ChangeRegistry { change, .. } => match &mut **change {
            RegistryChange::Create(stream) => stream.source.as_deref_mut(),
            _ => None,
        },
        _ => None,
    };
    if let Some(source) = source.filter(|source| source.defers_to_standby()) {
        source.semi_sync = SemiSync::On;
    }
}
