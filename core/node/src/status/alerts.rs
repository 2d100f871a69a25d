//! Evaluates this node's alert conditions.

use kingbus_api::alert::Kind;
use kingbus_api::input::size;
use kingbus_api::retention::QUOTA_WARNING_PERCENT;
use kingbus_api::states::{NodeRole, SourceState};
use kingbus_base::checksum::crc32c;
use kingbus_base::version::Version;

use super::Reporter;
use crate::members::cluster_version::{older_members, overdue_upgrade};
use crate::members::expected;
use crate::retention::archive_gap;

/// Maximum number of alerts about replicas.
const REPLICA_ALERTS_MAX: usize = 8;

/// Maximum length of a GTID set in an alert.
const SET_CHARS_MAX: usize = 200;

impl Reporter<'_> {
    /// Returns the current alert conditions: the kind, the replica or candidate concerned (if any),
    /// and the text.
    pub(crate) fn alert_conditions(&self) -> Vec<(Kind, String, String)> {
        let mut all = Vec::new();
        let mut add = |kind, text: String| all.push((kind, String::new(), text));
        let id = self.node.config.id;
        let corrupt = self.node.disk.corrupt.as_ref();
        let has_leader = self.consensus.leader().is_some();
        if let Some(text) = corrupt {
            add(Kind::DiskCorrupt, format!("Node {id}: {text}"));
        } else if self.node.disk.full {
            add(Kind::DiskFull, format!("The disk of node {id} is full"));
        } else if self.node.is_nearly_full() {
            add(
                Kind::DiskNearlyFull,
                format!("Node {id}: {}", self.node.nearly_full_text()),
            );
        } else if self.node.is_filling_unchecked() {
            let text = format!(
                "Binlog fills over 80% of the space on node {id}, and no limit bounds its size"
            );
            add(Kind::DiskFilling, text);
        }
        for (kind, is_lost) in [(Kind::DataCorrupt, false), (Kind::DataLost, true)] {
            if let Some(text) = self.corruption(is_lost).filter(|_| corrupt.is_none()) {
                add(kind, format!("Node {id}: {text}"));
            }
        }
        let outside = self.membership.role(self.node, self.consensus) == NodeRole::Outside;
        if corrupt.is_none() && outside {
            let text = format!("Node {id} is not a member of the cluster");
            add(Kind::NotAMember, text);
        }
        if corrupt.is_none() && !has_leader && !outside {
            add(
                Kind::NoLeader,
                format!("No quorum: node {id} has no leader"),
            );
        }
        if corrupt.is_none()
            && !outside
            && let Some(text) = self.ingest.blocked_commits(self.node, self.consensus)
            // That has its own alert, and disabling semi-sync would only remove the fence.
            && !self.failover.is_source_stalled(self.node, self.ingest)
        {
            add(Kind::CommitsBlocked, text);
        }
        let catalog = &self.node.applied.catalog;
        if corrupt.is_none() && has_leader && !outside && catalog.stood_down.is_none() {
            let has_binlog = catalog.identity.is_some();
            if let Some(text) = self.freshness.refusal().filter(|_| has_binlog) {
                add(
                    Kind::NotServing,
                    format!("Node {id} is not serving replicas: {text}"),
                );
            }
        }
        if let Some(text) = self.ingest.missing_spares(self.node) {
            add(Kind::NoSpareConnection, text);
        }
        if let Some(text) = self.retention.blocked_reason() {
            add(Kind::PurgeBlocked, text);
        }
        if let Some(text) = self.health.panics.alert_text(self.node) {
            add(Kind::RepeatedPanics, text);
        }
        if let Some((_, text)) = self.peers.cluster_mismatch(self.node) {
            add(Kind::ClusterMismatch, text);
        }
        if let Some(text) = self.peers.identity_mismatch(self.node) {
            add(Kind::IdentityMismatch, text);
        }
        if let Some(text) = self.address_mismatch() {
            add(Kind::AddressMismatch, text);
        }
        if let Some(text) = self.peers.malformed_message(self.node) {
            add(Kind::MalformedMessage, text);
        }
        if let Some(text) = self.replication.links().alert_text(self.node) {
            add(Kind::SlowLink, text);
        }
        if let Some(text) = self.health.archive_corruption() {
            add(Kind::ArchiveCorrupt, text.to_owned());
        }
        if let Some(text) = self.insecure_config() {
            add(Kind::InsecureConfig, text);
        }
        let required = self.node.applied.cluster_version.max(Version::MINIMUM);
        let unsupported = older_members(self.node, self.peers, required);
        if let Some(older) = &unsupported {
            let text = if required == Version::MINIMUM {
                format!("{older} a version before 1.2, and cannot work with the upgraded nodes")
            } else {
                format!("{older} a version that is too old for this cluster, and cannot replicate")
            };
            add(Kind::OlderVersion, text);
        }
        if corrupt.is_none() && self.consensus.is_ready_leader(self.node) {
            for (kind, text) in self.source_alerts() {
                add(kind, text);
            }
            if let Some((kind, text)) = self.quota_alert() {
                add(kind, text);
            }
            if let Some(text) = expected::alert_text(self.node) {
                add(Kind::VotersMissing, text);
            }
            let version = self.node.config.supported_version;
            if let Some(older) = older_members(self.node, self.peers, version) {
                if unsupported.is_none() {
                    let text = format!("{older} an older version of kingbus");
                    add(Kind::OlderVersion, text);
                }
            } else if let Some(text) = overdue_upgrade(self.node) {
                add(Kind::UpgradePending, text);
            }
            if let Some(text) = self.health.settings_mismatch(self.node) {
                add(Kind::ConfigMismatch, text);
            }
            if let Some(text) = self.health.roster.alert_text() {
                add(Kind::ReplicaDisconnected, text);
            }
            if let Some(text) = self.health.archive_error() {
                add(Kind::NotArchived, text.to_owned());
            }
            if let Some(text) = archive_gap::alert_text(self.node, self.health) {
                add(Kind::ArchiveGap, text);
            }
            if let Some(text) = &self.health.schema_near_limit {
                add(Kind::SchemaHistoryFilling, text.clone());
            }
            if let Some(text) = &self.health.password_expiry {
                add(Kind::PasswordExpiring, text.clone());
            }
            for (kind, text) in &self.health.backup_alerts {
                add(*kind, text.clone());
            }
            for (server, text) in &self.health.certificate_problems {
                let text = format!("Server {server}: {text}");
                all.push((Kind::ServerUnverified, server.to_string(), text));
            }
            for (server, text) in &self.health.certificate_expiries {
                let text = format!("Server {server}: {text}.");
                all.push((Kind::CertificateExpiring, server.to_string(), text));
            }
            all.extend(self.failover.alerts(self.node, self.ingest));
            all.extend(self.failover.lag_alerts(self.node, self.ingest));
            all.extend(self.health.cdc.alerts(&self.node.applied));
        }
        all.extend(self.errant_gtid_alerts());
        all
    }

    /// Describes the corrupt ranges that have no intact copy if `is_lost`, and the other ones
    /// otherwise.
    fn corruption(&self, is_lost: bool) -> Option<String> {
        let mut all = self.maintenance.corrupt_ranges().status();
        all.retain(|corruption| corruption.lost == is_lost);
        let (first, others) = all.split_first()?;
        let (mut text, mut gtids) = (first.to_string(), first.gtids.clone());
        others.iter().for_each(|other| gtids.union(&other.gtids));
        if !others.is_empty() {
            text += &format!(", and {} more", others.len());
        }
        if !gtids.is_empty() {
            text += &format!(
                ". These transactions cannot be read: {}",
                truncate_gtids(gtids.to_string())
            );
        }
        Some(text)
    }

    /// The settings that concern all streams are reported by the default one.
    fn insecure_config(&self) -> Option<String> {
        let config = &self.node.config;
        let protection = config.options.protection;
        let source = self.node.applied.catalog.identity.as_ref();
        let exposure = source.and_then(|source| protection.exposure(&source.variables));
        let omissions = protection.omissions().filter(|_| !config.is_named_stream);
        let text = exposure.into_iter().chain(omissions).next()?;
        Some(format!("Node {}: {text}", config.id))
    }

    fn source_alerts(&self) -> Vec<(Kind, String)> {
        let status = self.ingest.status(self.node, self.consensus);
        let address = match (&status.host, status.port) {
            (Some(host), Some(port)) => format!("{host}:{port}"),
            _ => return vec![(Kind::NoSource, "No source is configured".to_owned())],
        };
        let error = status.error.as_deref().unwrap_or("no response yet");
        // Connection errors already start with the source's address.
        let own = error
            .strip_prefix(&address)
            .and_then(|rest| rest.strip_prefix(": "));
        let error = own.unwrap_or(error);
        let kind = match status.state {
            SourceState::Streaming | SourceState::Stalled => {
                return self.ingest.stream_alerts(self.node, &address);
            }
            _ if self.node.applied.catalog.stood_down.is_some() => {
                let text =
                    format!("This cluster has stood down from the source {address}: {error}");
                return vec![(Kind::StoodDown, text)];
            }
            SourceState::Paused => {
                let text = format!("Replication from the source {address} is paused");
                return vec![(Kind::SourcePaused, text)];
            }
            _ if status.refused => Kind::SourceRefused,
            _ => Kind::SourceLost,
        };
        let text = format!("Cannot replicate from the source {address}: {error}");
        vec![(kind, text)]
    }

    fn quota_alert(&self) -> Option<(Kind, String)> {
        let quota = self.node.quota_bytes()?;
        let (kind, used) = match self
            .node
            .retained_bytes()
            .saturating_mul(100)
            .checked_div(quota)?
        {
            ..QUOTA_WARNING_PERCENT => return None,
            100.. => (Kind::OverQuota, "has reached".to_owned()),
            percent => (Kind::QuotaNearlyFull, format!("is at {percent}% of")),
        };
        Some((
            kind,
            format!(
                "The retained binlog {used} the quota of {}",
                size::exact(quota)
            ),
        ))
    }

    /// Until an operator updates a member's address, the nodes' configuration files may override it.
    fn address_mismatch(&self) -> Option<String> {
        let config = &self.node.config;
        let own = self
            .node
            .members()
            .get(config.id)
            .filter(|own| own.has_moved)?;
        (config.options.address_crc? != crc32c(own.address.as_bytes())).then(|| {
            format!(
                "The stored address of node {} is {}, but its own cluster.nodes has another one",
                own.id, own.address
            )
        })
    }

    /// Returns alerts for replicas that have been sent everything and have errant GTIDs.
    fn errant_gtid_alerts(&self) -> Vec<(Kind, String, String)> {
        let errant = self
            .replicas
            .with_errant_gtids(self.node, self.consensus, self.ingest)
            .take(REPLICA_ALERTS_MAX);
        let found = errant.map(|(client, gtids)| {
            let gtids = truncate_gtids(gtids.to_string());
            let text = format!("Replica {client} has errant GTIDs: {gtids}");
            (Kind::ErrantGtids, client, text)
        });
        found.collect()
    }
}

/// Truncates a GTID set to fit into an alert.
fn truncate_gtids(mut gtids: String) -> String {
    if gtids.len() > SET_CHARS_MAX {
        gtids.truncate(SET_CHARS_MAX);
        gtids.push_str(" ... and more");
    }
    gtids
}
