//! Reports the state of the binlog dumps for the status and the health report.

use kingbus_api::report::ReplicaReport;
use kingbus_api::status::ReplicaStatus;
use kingbus_base::types::{Coordinate, TICK_MS};
use kingbus_binlog::gtid::GtidSet;

use super::cursor::View;
use super::dumps::Replicas;
use crate::consensus::Consensus;
use crate::ingest::Ingest;
use crate::state::NodeState;

impl Replicas {
    /// Returns the clients' state for the health report.
    pub(crate) fn reports(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        ingest: &Ingest,
        replicas_max: usize,
    ) -> Vec<ReplicaReport> {
        let view = View::new(node, consensus, ingest);
        let cursors = self.clients().take(replicas_max);
        let reports = cursors.map(|cursor| ReplicaReport {
            client: cursor.request.client.clone(),
            server_id: cursor.request.server_id,
            uuid: cursor.request.uuid.map(|uuid| uuid.to_string()),
            state: cursor.state(&view),
            behind_ms: (node.now.0 - cursor.caught_up_at.0) * TICK_MS,
            sent: cursor.announced.as_ref().map(|file| Coordinate {
                file: file.name.clone(),
                position: cursor.position,
            }),
            acknowledged: cursor.acknowledged.clone(),
            lacks: cursor.missing_gtids(&view),
            name: cursor.request.name.clone(),
        });
        reports.collect()
    }

    /// Returns the clients that have been sent everything and have errant GTIDs, with those GTIDs.
    pub(crate) fn with_errant_gtids<'a>(
        &'a self,
        node: &'a NodeState,
        consensus: &'a Consensus,
        ingest: &'a Ingest,
    ) -> impl Iterator<Item = (String, GtidSet)> {
        let view = View::new(node, consensus, ingest);
        let cursors = self.clients();
        cursors.filter_map(move |cursor| {
            if cursor.remaining.is_empty() || !cursor.at_end(&view) {
                return None;
            }
            let errant = cursor.request.executed.minus(&node.applied.executed);
            (!errant.is_empty()).then(|| (cursor.request.client.clone(), errant))
        })
    }

    pub(crate) fn status(
        &self,
        node: &NodeState,
        consensus: &Consensus,
        ingest: &Ingest,
    ) -> Vec<ReplicaStatus> {
        let view = View::new(node, consensus, ingest);
        let status = self.clients().map(|cursor| ReplicaStatus {
            client: cursor.request.client.clone(),
            server_id: cursor.request.server_id,
            uuid: cursor.request.uuid.map(|uuid| uuid.to_string()),
            state: cursor.state(&view),
            ahead: cursor.request.executed.minus(&node.applied.executed),
            sent_index: cursor.next.0 - 1,
            acknowledged: cursor.acknowledged.clone(),
        });
        status.collect()
    }
}
