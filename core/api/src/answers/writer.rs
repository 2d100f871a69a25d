//! Says which server takes writes.

use super::{Evidence, Level, StatusAnswer};
use crate::alert::Kind;
use crate::input::duration::span;
use crate::states::SourceState;

const ALERTS: &[Kind] = &[
    Kind::NoWritable,
    Kind::SourceLeftGroup,
    Kind::SourceLost,
    Kind::SourceLag,
];

pub(super) fn answer(evidence: &Evidence<'_>) -> StatusAnswer {
    let (status, source) = (evidence.status, evidence.source);
    if !evidence.has_leader {
        let last = evidence.address();
        return StatusAnswer::new(Level::Critical, "Unknown")
            .detail("This node has no leader.")
            .detail_if_any(last.map(|name| format!("The last source was {name}.")));
    }
    let Some(name) = evidence.address() else {
        return StatusAnswer::new(Level::Notice, "No source")
            .detail("Configure one with `kingbus source set`.");
    };
    if evidence.alert(&[Kind::MultipleWritable]).is_some() {
        return StatusAnswer::new(Level::Critical, "Several servers").detail(format!(
            "The source is {name}, but another server is writable."
        ));
    }
    let failover = source.failover_state.as_ref();
    if let Some(operation) = failover.and_then(|state| state.operation.as_ref()) {
        return StatusAnswer::new(Level::Active, status.writer.as_deref().unwrap_or("None"))
            .detail(format!("The source is changing to {}.", operation.to));
    }
    if matches!(source.state, SourceState::Failed | SourceState::Connecting) {
        return StatusAnswer::new(Level::Critical, "Unknown")
            .detail(format!("kingbus is not connected to the source, {name}."));
    }
    let Some(writer) = &status.writer else {
        let reason = if failover.is_some_and(|state| state.source_read_only) {
            "is read-only"
        } else {
            "is not confirmed as the writer"
        };
        return StatusAnswer::new(Level::Warning, "None")
            .detail(format!("The source, {name}, {reason}."))
            .with_alert(evidence.alert(&[Kind::NoWritable]));
    };
    if source.refused {
        return StatusAnswer::new(Level::Critical, writer)
            .detail("kingbus refuses to replicate from it.");
    }
    if source.state != SourceState::Streaming {
        let level = if source.state == SourceState::Stalled {
            Level::Critical
        } else {
            Level::Warning
        };
        return StatusAnswer::new(level, writer)
            .detail(format!("Replication is {}.", source.state));
    }
    if let Some(text) = evidence.unconfirmed() {
        return StatusAnswer::new(Level::Warning, writer).detail(text);
    }
    StatusAnswer::new(Level::Ok, writer)
        .detail("kingbus replicates from it.")
        .detail_if_any(source.behind_ms.map(lag))
        .with_alert(evidence.alert(ALERTS))
}

fn lag(ms: u64) -> String {
    if ms < 1_000 {
        format!("The lag is {ms} ms.")
    } else {
        format!("The lag is {}.", span(ms / 1_000))
    }
}
