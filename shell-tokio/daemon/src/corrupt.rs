//! Stands in for a default stream whose log cannot be opened. Other streams keep running.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::alert::{Alert, Kind};
use kingbus_api::retention::Limits;
use kingbus_api::states::{DiskState, NodeRole, SourceState};
use kingbus_api::status::{DiskStatus, SourceStatus, Status};
use kingbus_api::streams::CopyStatus;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_log::Corruption;
use kingbus_node::corrupt_node_reports;
use kingbus_platform::config::Config;
use kingbus_store::disk::{Cache, Files, Reader, log_directory};
use kingbus_store::peers::StreamPeers;
use tokio::sync::mpsc::unbounded_channel;
use tokio::time::sleep;
use tracing::error;

use super::{Process, node_config};

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Reports the corruption on all ports forever, without voting or serving.
pub(crate) async fn report(
    process: &Process,
    config: &Config,
    corruption: &Corruption,
) -> Infallible {
    let text = format!(
        "{corruption}. This node neither votes nor serves; the cluster keeps running if the other \
         nodes have quorum. Restore an intact copy of that file and restart. If the others have \
         quorum, you can instead move the data directory aside, start the node, and run `kingbus \
         members rejoin`. With several streams, move only log/ and index/, and keep streams/"
    );
    error!("{text}");
    let status = corrupt_status(config.node(), corruption, &text);
    process.ports.node_is_corrupt(
        &format!("this node's data is corrupt: {corruption}"),
        status,
    );
    let Ok(files) = Files::open(&log_directory(&config.data)) else {
        return std::future::pending().await;
    };
    // Nothing is read from the log in this state.
    let reader = Reader::new(
        Arc::new(files),
        Arc::new(Cache::new(0)),
        unbounded_channel().0,
    );
    let (node, members) = (
        NodeId(config.node()),
        node_config(config, &process.identity).members,
    );
    let mut peers = StreamPeers::new(
        config.stream_id(),
        process.switchboard.clone(),
        reader,
        process.ports.mysql.tasks().clone(),
    );
    peers.set_members(&members);
    loop {
        let others = members
            .iter()
            .map(|member| member.id)
            .filter(|other| *other != node);
        for report in corrupt_node_reports(node, &corruption.to_string(), others) {
            peers.send(report);
        }
        sleep(REPORT_INTERVAL).await;
    }
}

pub(crate) fn copy_status(corrupt: &Status) -> CopyStatus {
    let mut status = CopyStatus::default();
    status.summary.alerts.extend(
        corrupt
            .disk
            .error
            .iter()
            .map(|text| corruption_found(corrupt.node, text)),
    );
    status
}

fn corruption_found(node: u64, text: &str) -> Alert {
    let kind = Kind::DiskCorrupt;
    let text = format!("Node {node}: {text}");
    Alert {
        kind,
        node,
        for_ms: 0,
        text,
    }
}

fn corrupt_status(node: u64, corruption: &Corruption, text: &str) -> Status {
    Status {
        writer: None,
        failover_stats: Default::default(),
        node,
        role: NodeRole::Corrupt,
        leader: None,
        term: 0,
        commit: 0,
        applied: 0,
        last: 0,
        serving: false,
        not_serving_because: Some(text.to_owned()),
        retention: Limits::default(),
        retention_agreed: false,
        schema: None,
        query_server: None,
        sinks: Vec::new(),
        alerts: vec![corruption_found(node, text).into()],
        nodes: Vec::new(),
        executed: Default::default(),
        purged: Default::default(),
        abandonments: Vec::new(),
        promoted_without: Default::default(),
        source_unchecked: false,
        source_doubt: None,
        differing_servers: Default::default(),
        scn: Default::default(),
        first_scn: Default::default(),
        first: 0,
        first_file: None,
        resume_position: None,
        binlog: Default::default(),
        last_commit_us: None,
        quiet_ms: 0,
        source: SourceStatus {
            commits: Default::default(),
            semi_sync_enabled: None,
            confirmed_ms: None,
            state: SourceState::Unconfigured,
            host: None,
            port: None,
            user: None,
            version: None,
            error: None,
            refused: false,
            semi_sync: false,
            encrypted: false,
            waits: None,
            behind_ms: None,
            failover_state: None,
        },
        stranger: None,
        impostor: None,
        members: Vec::new(),
        replicas: Vec::new(),
        disconnected_replicas: Vec::new(),
        consumers: Vec::new(),
        cluster_version: Version::default().0,
        supported_version: Version::LAST.0,
        disk: DiskStatus {
            state: DiskState::Corrupt,
            error: Some(text.to_owned()),
            segment: corruption.segment.0,
            ..DiskStatus::default()
        },
    }
}
