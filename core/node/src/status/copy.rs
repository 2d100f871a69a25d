//! Summarizes the node for the host that runs it beside other streams.

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::states::NodeRole;
use kingbus_api::streams::{
    CopyDetails, CopyStatus, CopySummary, FailoverReadiness, SourceSummary,
};

use super::Reporter;
use crate::config::CONTACT_LOST_MS;

impl Reporter<'_> {
    pub(crate) fn copy_status(&self) -> CopyStatus {
        let (node, consensus) = (self.node, self.consensus);
        let (catalog, members) = (&node.applied.catalog, node.members());
        let is_leader = self.membership.role(node, consensus) == NodeRole::Leader;
        let source = catalog.source.as_ref().map(|source| {
            let status = self.ingest.status(node, consensus);
            SourceSummary {
                address: source.server().to_string(),
                identity: catalog
                    .identity
                    .as_ref()
                    .map(|one| (one.server_uuid, one.version.clone())),
                state: status.state,
                lag_ms: status.behind_ms,
            }
        });
        let alerts = self.health.alerts(node, consensus);
        let ingests = is_leader && source.is_some();
        let details = CopyDetails {
            free_bytes: node.disk.free_bytes,
            commits: ingests.then(|| self.ingest.commits(node, consensus)),
            failover: ingests.then(|| self.failover_readiness(&alerts)),
        };
        CopyStatus {
            summary: CopySummary {
                is_leader,
                term: consensus.term(),
                serving: self.freshness.serves(),
                voters: members.voters().collect(),
                source,
                replicas: self.replicas.clients().count() as u64,
                retained_bytes: node.retained_bytes(),
                alerts,
                details,
            },
            members: members
                .iter()
                .map(|one| (one.id, one.address.clone()))
                .collect(),
            log_bytes: node.applied.log_bytes,
            is_current: self
                .freshness
                .caught_up()
                .is_some_and(|at| node.ms_since(at) <= CONTACT_LOST_MS),
            is_wiped: self.peers.is_own_disk_wiped(),
            is_stable_leader: is_leader
                && consensus.is_ready_leader(node)
                && !consensus.has_pending_conf_change()
                && !members.is_joint()
                && self.membership.is_change_known_to_quorum(node, consensus),
            placement_version: catalog.placement.version,
            registry_version: catalog.registry.version,
            cluster_version: node.applied.cluster_version,
        }
    }

    /// Relies on the alerts, because checking the candidates again for each summary would be costly.
    fn failover_readiness(&self, alerts: &[Alert]) -> FailoverReadiness {
        let catalog = &self.node.applied.catalog;
        let blocks =
            |alert: &Alert| matches!(alert.kind, Kind::NoUsableCandidate | Kind::FailoverBlocked);
        let mut servers = catalog
            .failover_state
            .candidates
            .iter()
            .map(|candidate| candidate.definition.server());
        let source = || catalog.source.as_ref().map(|source| source.server());
        if alerts.iter().any(blocks) {
            FailoverReadiness::Blocked
        } else if servers.all(|server| server.is_service() || Some(server) == source()) {
            FailoverReadiness::Unconfigured
        } else if catalog.failover_state.policy.after_ms.is_none() {
            FailoverReadiness::Manual
        } else {
            FailoverReadiness::Ready
        }
    }
}
