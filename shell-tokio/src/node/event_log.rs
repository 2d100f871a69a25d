//! Watches the status and writes a server log line for each change that matters to a DBA.

use std::sync::Arc;
use std::time::Duration;

use kingbus_core::api::states::{DiskState, SourceState};
use kingbus_core::api::status::{DiskStatus, Status};
use tokio::time::sleep;
use tracing::{error, info, warn};

use crate::node::handle::NodeHandle;

/// Polling interval.
const PAUSE: Duration = Duration::from_millis(250);

/// Polls the status until the node stops.
pub async fn write(requests: Arc<NodeHandle>) {
    let mut last: Option<Arc<Status>> = None;
    while let Some(now) = requests.status().await {
        let now = Arc::from(now);
        compare(last.as_deref(), &now);
        requests.history.note(&now);
        last = Some(now);
        sleep(PAUSE).await;
    }
}

fn compare(last: Option<&Status>, now: &Status) {
    if last.is_none_or(|last| (last.role, last.leader) != (now.role, now.leader)) {
        match now.leader {
            Some(leader) => {
                info!(
                    "node {} is {} in term {}, the leader is node {leader}",
                    now.node, now.role, now.term
                );
            }
            None => info!(
                "node {} is {} in term {}, no leader is known",
                now.node, now.role, now.term
            ),
        }
    }
    if last.is_none_or(|last| last.not_serving_because != now.not_serving_because) {
        match &now.not_serving_because {
            Some(because) => warn!("replicas are not served: {because}"),
            None if now.serving => info!("replicas are served"),
            None => {}
        }
    }
    if let Some(text) = &now.stranger
        && last.is_none_or(|last| last.stranger.is_none())
    {
        warn!("{text}");
    }
    if let Some(text) = &now.impostor
        && last.is_none_or(|last| last.impostor != now.impostor)
    {
        warn!("{text}");
    }
    if let (Some(last), Some(first)) = (last, &now.first_file)
        && last
            .first_file
            .as_ref()
            .is_some_and(|before| before != first)
    {
        info!("binlog before {first} is purged");
    }
    source(last, now);
    corruption(last.map(|last| &last.disk), &now.disk);
    if last.is_none_or(|last| last.disk.state != now.disk.state) {
        match (now.disk.state, &now.disk.error) {
            (DiskState::Corrupt, text) => error!("disk: {}", text.as_deref().unwrap_or("damaged")),
            (state @ (DiskState::Full | DiskState::NearlyFull), text) => {
                warn!("disk: {}", text.as_deref().unwrap_or(state.as_str()));
            }
            (_, _) if last.is_some() => info!("disk: there is space again"),
            (_, _) => {}
        }
    } else if let (DiskState::Ok, Some(text)) = (now.disk.state, &now.disk.error)
        && last.is_some_and(|last| last.disk.error.is_none())
    {
        warn!("disk: {text}");
    }
}

fn corruption(last: Option<&DiskStatus>, now: &DiskStatus) {
    match now
        .corruption
        .iter()
        .find(|corruption| last.is_none_or(|last| !last.corruption.contains(corruption)))
    {
        Some(corruption) if corruption.lost => error!(
            "disk: no copy is left of {corruption}; lost: '{}'",
            corruption.gtids
        ),
        Some(corruption) => warn!("disk: damage in {corruption}"),
        None => {}
    }
    if let Some(corruption) = &now.last_repaired
        && last.is_none_or(|last| last.repaired != now.repaired)
    {
        warn!("disk: repaired {corruption}");
    }
}

fn source(last: Option<&Status>, now: &Status) {
    let (source, before) = (&now.source, last.map(|last| &last.source));
    let place = match (&source.host, source.port) {
        (Some(host), Some(port)) => format!("{host}:{port}"),
        (_, _) => String::new(),
    };
    // Log each reason once, not on every retry.
    if let Some(error) = &source.error
        && before.is_none_or(|before| before.error.as_ref() != Some(error))
    {
        warn!("source {error}");
    }
    if before.is_none_or(|before| before.state != source.state) {
        match source.state {
            SourceState::Streaming => {
                let version = source.version.as_deref().unwrap_or("?");
                let semi_sync = if source.semi_sync {
                    ", semi-synchronous"
                } else {
                    ""
                };
                info!("source {place} is streaming (version {version}{semi_sync})");
            }
            SourceState::Unconfigured => info!("no source is named"),
            _ => {}
        }
    }
}
