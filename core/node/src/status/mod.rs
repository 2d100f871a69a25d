//! Builds the node's status and its health report.

mod alerts;
mod copy;

use kingbus_api::failover::FailoverStatus;
use kingbus_api::report::Report;
use kingbus_api::schema::{NameOrigin, SchemaStatus};
use kingbus_api::states::{DiskState, SourceState};
use kingbus_api::status::{ConsumerStatus, DiskStatus, MemberStatus, SourceStatus, Status};
use kingbus_base::types::{Coordinate, NodeId, TICK_MS, Tick};
use kingbus_log::state::cdc::ConsumerState;
use kingbus_log::state::intents::Stage;
use kingbus_log::state::schemas::Tracking;

use crate::consensus::{Consensus, Replication};
use crate::failover::Failover;
use crate::health::Health;
use crate::ingest::Ingest;
use crate::maintenance::Maintenance;
use crate::members::Membership;
use crate::peers::Peers;
use crate::readers::dumps::Replicas;
use crate::readers::freshness::Freshness;
use crate::retention::Retention;
use crate::state::NodeState;

/// Maximum number of replicas in a report.
pub(crate) const REPLICAS_REPORTED_MAX: usize = 256;

/// Reads the components to build the status, the alerts and the health report.
pub(crate) struct Reporter<'a> {
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a Consensus,
    pub(crate) replication: &'a Replication,
    pub(crate) peers: &'a Peers,
    pub(crate) membership: &'a Membership,
    pub(crate) ingest: &'a Ingest,
    pub(crate) failover: &'a Failover,
    pub(crate) replicas: &'a Replicas,
    pub(crate) freshness: &'a Freshness,
    pub(crate) retention: &'a Retention,
    pub(crate) maintenance: &'a Maintenance,
    pub(crate) health: &'a Health,
}

impl Reporter<'_> {
    pub(crate) fn status(&self) -> Status {
        let leader = self.consensus.known_leader(self.node);
        let safeguards = &self.node.applied.catalog.safeguards;
        Status {
            node: self.node.config.id.0,
            role: self.membership.role(self.node, self.consensus),
            leader,
            term: self.consensus.term(),
            commit: self.consensus.commit().0,
            applied: self.node.applied.index.0,
            last: self.consensus.last_index().0,
            serving: self.freshness.serves(),
            not_serving_because: self.freshness.refusal().map(str::to_owned),
            executed: self.node.applied.executed.clone(),
            purged: self.node.applied.purged.clone(),
            abandonments: safeguards.abandonments.clone(),
            promoted_without: (safeguards.promoted_without.iter())
                .map(|(server, gtids)| (server.to_string(), gtids.clone()))
                .collect(),
            source_unchecked: safeguards.unchecked_gtid.is_some(),
            source_doubt: (self.node.applied.catalog.source.as_ref())
                .and_then(|source| safeguards.differing_tables.get(&source.server()))
                .map(|tables| Vec::from_iter(tables.iter().map(String::as_str)).join(", ")),
            differing_servers: (safeguards.differing_uuids.iter())
                .map(|(server, uuid)| (server.to_string(), *uuid))
                .collect(),
            scn: self.node.applied.scn(),
            first_scn: self.node.applied.first_scn(),
            first: self.node.applied.first().0,
            first_file: self.node.applied.first_file.clone(),
            resume_position: self.node.applied.resume_position(),
            binlog: Coordinate {
                file: self
                    .node
                    .applied
                    .file
                    .as_ref()
                    .map(|f| f.name.clone())
                    .unwrap_or_default(),
                position: self.node.applied.complete_position(),
            },
            last_commit_us: self
                .ingest
                .last_commit()
                .map(|(committed_us, _)| committed_us),
            quiet_ms: self
                .ingest
                .last_commit()
                .map_or(0, |(_, at)| (self.node.now.0 - at.0) * TICK_MS),
            source: self.source_status(),
            writer: self.writer(),
            failover_stats: self.failover.stats(self.node, self.ingest),
            stranger: self.peers.cluster_mismatch(self.node).map(|(_, text)| text),
            impostor: self.peers.identity_mismatch(self.node),
            members: self.member_status(),
            replicas: self.replicas.status(self.node, self.consensus, self.ingest),
            disconnected_replicas: self.health.roster.disconnected(),
            consumers: self.consumer_status(),
            schema: self.schema_status(),
            query_server: self
                .health
                .cdc
                .query_server(&self.node.applied, leader.is_some()),
            sinks: self.health.cdc.sinks(&self.node.applied, leader.is_some()),
            disk: self.disk_status(),
            retention: self.node.limits(),
            retention_agreed: self.node.applied.catalog.limits.is_some(),
            alerts: self
                .health
                .alerts(self.node, self.consensus)
                .into_iter()
                .map(Into::into)
                .collect(),
            nodes: self.health.node_reports(self.node, self.report()),
            cluster_version: self.node.applied.cluster_version.0,
            supported_version: self.node.config.supported_version.0,
        }
    }

    fn schema_status(&self) -> Option<SchemaStatus> {
        let applied = &self.node.applied;
        let variables = &applied.catalog.identity.as_ref()?.variables;
        let metadata = variables.get("binlog_row_metadata").map(String::as_str);
        let stopped = applied.schema_tracking == Tracking::Stopped;
        let report = self.health.schema.as_deref().filter(|_| !stopped);
        Some(SchemaStatus {
            names: match (metadata, applied.schemas) {
                (Some("FULL"), _) => NameOrigin::Binlog,
                (_, Some(kept)) if kept.needs >= applied.first() => NameOrigin::History,
                _ => NameOrigin::None,
            },
            stopped,
            report: report.cloned().unwrap_or_default(),
        })
    }

    /// Builds the health report that is sent to the other nodes.
    pub(crate) fn report(&self) -> Report {
        let log_bytes = self.node.applied.log_bytes;
        let corrupt = self.node.disk.corrupt.is_some();
        let kept_bytes = self.node.retained_bytes();
        let free_bytes = self.node.disk.free_bytes;
        let retain_bytes = self.node.limits().bytes.unwrap_or(u64::MAX);
        let retain_bytes = retain_bytes.min(self.node.quota_bytes().unwrap_or(u64::MAX));
        let full_in_s = free_bytes
            .filter(|free| retain_bytes.saturating_sub(kept_bytes) > *free)
            .and_then(|free| self.health.seconds_until_grown(self.node, free));
        let leads = !corrupt && self.consensus.is_leader();
        Report {
            role: self.membership.role(self.node, self.consensus),
            serving: self.freshness.serves(),
            term: self.consensus.term(),
            applied: self.node.applied.index.0,
            log_bytes,
            transactions: self.node.applied.executed.count(),
            behind_ms: match leads {
                true => 0,
                false => self
                    .node
                    .ms_since(self.freshness.caught_up().unwrap_or(Tick(0))),
            },
            disk: self.disk_status().state,
            checked: !corrupt && self.maintenance.is_verified(),
            kept_bytes,
            free_bytes,
            full_in_s,
            program: env!("CARGO_PKG_VERSION").to_owned(),
            unix_s: self.node.unix_s(),
            source: leads.then(|| self.source_status()),
            replicas: self.replicas.reports(
                self.node,
                self.consensus,
                self.ingest,
                REPLICAS_REPORTED_MAX,
            ),
            alerts: self.health.own_alerts(self.node),
            candidates: self.failover.stats(self.node, self.ingest).candidates,
        }
    }

    /// Returns the status of the source, including that of failover on the leader.
    fn source_status(&self) -> SourceStatus {
        let leads = self.consensus.is_leader() && self.node.disk.corrupt.is_none();
        let mut status = self.ingest.status(self.node, self.consensus);
        status.failover_state = leads.then(|| FailoverStatus {
            had_semi_sync: self.ingest.had_semi_sync_source(self.health),
            ..self.failover.status(self.node, self.ingest)
        });
        // Scripts send writes to the source that the status shows, so it changes once that works.
        let intents = &self.node.applied.catalog.failover_state.intents;
        let promotion = intents.promotion.as_ref();
        if let Some(origin) = promotion
            .filter(|one| one.stage < Stage::Finishing)
            .and_then(|one| one.origin.as_ref())
        {
            (status.host, status.port) = (Some(origin.host.clone()), Some(origin.port));
            if status.state.is_connected() {
                status.state = SourceState::Connecting;
            }
        }
        status
    }

    /// Returns the server that may take writes. The log decides that; `read_only` can only veto it.
    fn writer(&self) -> Option<String> {
        let catalog = &self.node.applied.catalog;
        let source = catalog.source.as_ref()?.server();
        let is_fresh = self.freshness.is_recent(self.node);
        // If the source returns, its writes would diverge from those of the promoted server.
        let has_rival =
            (catalog.safeguards.promoted_without.keys()).any(|server| *server != source);
        let is_blocked = has_rival
            || catalog.failover_state.blocks_writes()
            || catalog.distrusts_source()
            || catalog.stood_down.is_some()
            || self
                .node
                .applied
                .catalog
                .failover_state
                .intents
                .blocks_writes();
        if !is_fresh || is_blocked || self.node.disk.corrupt.is_some() {
            return None;
        }
        let is_ruled_out = match self
            .consensus
            .leader()
            .and_then(|leader| self.health.report_of(leader))
        {
            _ if self.consensus.is_leader() => {
                self.failover.status(self.node, self.ingest).blocks_writes()
            }
            report => report
                .and_then(|report| report.source.as_ref())
                .is_some_and(|reported| {
                    let is_same = reported.host.as_ref() == Some(&source.host)
                        && reported.port == Some(source.port);
                    is_same
                        && reported
                            .failover_state
                            .as_ref()
                            .is_some_and(|status| status.blocks_writes())
                }),
        };
        (!is_ruled_out).then(|| source.to_string())
    }

    fn member_status(&self) -> Vec<MemberStatus> {
        let leads = self.consensus.is_leader() && self.node.disk.corrupt.is_none();
        let last = self.consensus.log().last().0;
        let lacks = |id: NodeId| {
            let progress = self.consensus.progress(id).filter(|_| leads)?;
            Some(last.saturating_sub(progress.matched.0))
        };
        let members = self.node.members().iter();
        members
            .map(|member| MemberStatus {
                node: member.id.0,
                address: member.address.clone(),
                role: member.role.into(),
                outgoing: member.outgoing,
                becomes_voter: member.becomes_voter,
                lacks: lacks(member.id),
                supported_version: self
                    .peers
                    .supported_version(self.node, member.id)
                    .map(|supported_version| supported_version.0),
            })
            .collect()
    }

    fn consumer_status(&self) -> Vec<ConsumerStatus> {
        let last = self.node.applied.transactions();
        let consumers = self.node.applied.catalog.consumers.iter();
        let snapshots = &self.node.applied.catalog.cdc.consumers;
        let status = consumers.map(|consumer| ConsumerStatus {
            name: consumer.name.clone(),
            scn: consumer.scn,
            snapshot: snapshots
                .get(&consumer.name)
                .and_then(ConsumerState::snapshot_text),
            behind: last.saturating_sub(consumer.scn.number()),
            silent_s: self
                .node
                .unix_s()
                .map(|now| now.saturating_sub(consumer.reported_unix_s)),
        });
        status.collect()
    }

    fn disk_status(&self) -> DiskStatus {
        let (state, error) = self.disk_state();
        DiskStatus {
            state,
            error,
            segment: self.replication.writer().segment().0,
            corruption: self.maintenance.corrupt_ranges().status(),
            repaired: self.maintenance.corrupt_ranges().repaired,
            last_repaired: self.maintenance.corrupt_ranges().last_repaired.clone(),
            scrub: self.maintenance.scrub_status(self.node),
        }
    }

    /// Returns the state of the disk, and its problem if it has one.
    pub(crate) fn disk_state(&self) -> (DiskState, Option<String>) {
        match (&self.node.disk.corrupt, self.node.disk.full) {
            (Some(text), _) => (DiskState::Corrupt, Some(text.clone())),
            (None, true) => (
                DiskState::Full,
                Some("no space left. Writing resumes once space is freed".to_owned()),
            ),
            (None, false) if self.node.is_nearly_full() => {
                (DiskState::NearlyFull, Some(self.node.nearly_full_text()))
            }
            (None, false) => (DiskState::Ok, self.retention.blocked_reason()),
        }
    }
}
