//! Decides whether a node has everything that the source committed before some time. If it has no
//! later transaction, that is the difference between a quiet source and missing binlog.

use super::states::SourceState;
use super::status::{SourceStatus, Status};

/// A commit gets its timestamp before its GTID appears in the source's executed set.
const COMMIT_MS_MAX: u64 = 1_000;

/// The source is queried every 5 s, so a node that keeps up is never staler than this.
const STALENESS_MS_MAX: u64 = 12_000;

/// Whether a node's binlog is complete up to a time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Completeness {
    Complete,
    /// The node is keeping up with the source, and will know within seconds.
    Pending,
    /// Transactions may be missing, for this reason.
    Unknown(String),
}

impl Completeness {
    /// Judges a status for a time that is `ago_ms` in the past, or in the future if `None`.
    pub fn of(status: &Status, ago_ms: Option<u64>) -> Completeness {
        let Some(ago_ms) = ago_ms else {
            return Completeness::Unknown("the time is in the future".to_owned());
        };
        let source = leaders_view(status);
        let staleness_ms = source
            .and_then(|(source, age_ms)| Some(source.complete_ago_ms()?.saturating_add(age_ms)));
        if staleness_ms.is_some_and(|ms| ms <= ago_ms) {
            return Completeness::Complete;
        }
        let lag_ms = source.and_then(|(source, _)| source.behind_ms);
        let reason = match source.map(|(source, _)| source.state) {
            None => "this node has no leader or lags behind it",
            Some(SourceState::Streaming) if staleness_ms.max(lag_ms) <= Some(STALENESS_MS_MAX) => {
                return Completeness::Pending;
            }
            Some(SourceState::Streaming) => "the cluster lags behind the source",
            Some(SourceState::Stalled) => "ingest has stalled for lack of space",
            Some(SourceState::Paused) => "replication from the source is paused",
            Some(SourceState::Unconfigured) => "no source is configured",
            Some(
                SourceState::Connecting
                | SourceState::Failed
                | SourceState::OnLeader
                | SourceState::Unknown,
            ) => "the cluster is not connected to the source",
        };
        Completeness::Unknown(reason.to_owned())
    }
}

impl SourceStatus {
    /// Returns how long ago the source had committed nothing that the cluster is missing, if that is known.
    pub fn complete_ago_ms(&self) -> Option<u64> {
        Some(self.confirmed_ms?.saturating_add(COMMIT_MS_MAX))
    }

    /// Whether new transactions arrive, and no more than a few seconds late.
    pub fn is_current(&self) -> bool {
        self.state == SourceState::Streaming
            && self.complete_ago_ms().max(self.behind_ms) <= Some(STALENESS_MS_MAX)
    }
}

/// Returns the leader's status of the source and its age in milliseconds, if this node has applied
/// all that the leader had then.
fn leaders_view(status: &Status) -> Option<(&SourceStatus, u64)> {
    let leader = status.leader?;
    if leader == status.node {
        return Some((&status.source, 0));
    }
    let node = status.nodes.iter().find(|node| node.node == leader)?;
    let report = node.report.as_ref()?;
    let source = report.source.as_ref()?;
    (report.applied <= status.applied).then_some((source, node.silent_ms))
}
