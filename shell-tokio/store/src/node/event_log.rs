//! Writes a server log line for each of the node's events that matters to a DBA.

use kingbus_api::states::{DiskState, SourceState};
use kingbus_node::io::Event;
use tracing::{error, info, warn};

/// Returns the span that names a stream in its log lines, at every log level.
pub fn stream_span(name: &str) -> tracing::Span {
    tracing::error_span!("stream", name)
}

/// Logs an event. It never blocks, so the node's thread may call it.
pub fn write(event: &Event) {
    match event {
        Event::RoleChanged {
            node,
            role,
            term,
            leader,
        } => match leader {
            Some(leader) => {
                info!("node {node} is {role} in term {term}, the leader is node {leader}")
            }
            None => info!("node {node} is {role} in term {term}, with no leader"),
        },
        Event::ReadersPaced(paced) => tracing::debug!(?paced, "the pacing of readers has changed"),
        Event::Serving => info!("serving replicas"),
        Event::NotServing(because) => warn!("not serving replicas: {because}"),
        Event::ClusterMismatch(text) | Event::IdentityMismatch(text) => warn!("{text}"),
        Event::Purged(before) => info!("purged the binlog before {before}"),
        Event::SourceError(error) => warn!("source {error}"),
        Event::SourceChanged {
            state,
            address,
            version,
            semi_sync,
        } => match state {
            SourceState::Streaming => {
                let address = address.as_deref().unwrap_or_default();
                let version = version.as_deref().unwrap_or("?");
                let semi_sync = if *semi_sync {
                    ", with the semi-sync plugin"
                } else {
                    ""
                };
                info!("source {address} is streaming (version {version}{semi_sync})");
            }
            SourceState::Unconfigured => info!("no source is configured"),
            SourceState::Connecting
            | SourceState::Stalled
            | SourceState::Failed
            | SourceState::Paused
            | SourceState::OnLeader
            | SourceState::Unknown => {}
        },
        Event::DiskChanged { state, error } => {
            let text = error.as_deref().unwrap_or(state.as_str());
            match state {
                DiskState::Corrupt => error!("disk: {text}"),
                DiskState::Full | DiskState::NearlyFull | DiskState::Unknown => {
                    warn!("disk: {text}")
                }
                DiskState::Ok => info!("disk: space is available again"),
            }
        }
        Event::Failover {
            is_warning: true,
            text,
        } => warn!("failover: {text}"),
        Event::Failover { text, .. } => info!("failover: {text}"),
        Event::FailoverSummary {
            is_warning: true,
            text,
        } => warn!("failover summary: {text}"),
        Event::FailoverSummary { text, .. } => info!("failover summary: {text}"),
        Event::PurgeBlocked(text) => warn!("disk: {text}"),
        Event::Corrupt(range) if range.lost => {
            error!(
                "disk: no intact copy of {range}; lost GTIDs: '{}'",
                range.gtids
            );
        }
        Event::GapAnnounced { client, end } => warn!(
            "client {client} is reading {}, which has a gap before position {}. If the client came from \
             a MySQL server and needs those transactions, restart it by GTID or reload it",
            end.file, end.position
        ),
        Event::Corrupt(range) => warn!("disk: corruption in {range}"),
        Event::Repaired(range) => warn!("disk: repaired {range}"),
        Event::CaughtUp
        | Event::Applied(_)
        | Event::FileStarted(_)
        | Event::ArchivePosition(_)
        | Event::Timeline { .. }
        | Event::SchemaHistoryChanged
        | Event::CdcChanged
        | Event::ServerConfigured
        | Event::StreamsChanged
        | Event::SchemaHistoryDue => {}
    }
}
