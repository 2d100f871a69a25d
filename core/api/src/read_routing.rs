//! Decides whether applications may read from a candidate.

use crate::failover_stats::CandidateLag;
use crate::report::Report;
use crate::states::{Commits, SourceState};
use crate::status::{SourceStatus, Status};

/// Why a server should get no reads. The check needs no token, so these reveal no details.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotReader {
    #[error("no leader is known")]
    NoLeader,
    #[error("not a candidate replica")]
    NotCandidate,
    #[error("not in service")]
    OutOfService,
    #[error("its lag is unknown")]
    UnknownLag,
    #[error("lagging")]
    Lagging,
}

impl Status {
    /// Returns the candidates other than the source, as the leader has last reported them.
    pub fn candidate_lags(&self) -> &[CandidateLag] {
        self.leader_report()
            .map_or(&[], |report| &report.candidates)
    }

    /// Checks that the candidate `HOST:PORT` replicates, and lags the source by at most `lag_ms_max`.
    pub fn check_reader(&self, server: &str, lag_ms_max: u64) -> Result<(), NotReader> {
        let source = self
            .leader_report()
            .and_then(|report| report.source.as_ref())
            .ok_or(NotReader::NoLeader)?;
        let mut candidates = self.candidate_lags().iter();
        let candidate = candidates
            .find(|candidate| candidate.server.eq_ignore_ascii_case(server))
            .ok_or(NotReader::NotCandidate)?;
        if candidate.problem.is_some() {
            return Err(NotReader::OutOfService);
        }
        let (apply_ms, ingest_ms) = candidate
            .lag_ms
            .zip(ingest_lag_ms(source))
            .ok_or(NotReader::UnknownLag)?;
        if apply_ms.saturating_add(ingest_ms) > lag_ms_max {
            return Err(NotReader::Lagging);
        }
        Ok(())
    }

    fn leader_report(&self) -> Option<&Report> {
        let leader = self.leader?;
        let node = self.nodes.iter().find(|node| node.node == leader)?;
        node.report.as_ref()
    }
}

/// Returns how long the source may have had commits that the cluster has not stored.
fn ingest_lag_ms(source: &SourceStatus) -> Option<u64> {
    if matches!(source.commits, Commits::Quorum | Commits::Blocked) {
        Some(0)
    } else if source.state == SourceState::Streaming {
        source.behind_ms.or(source.confirmed_ms)
    } else {
        source.confirmed_ms
    }
}
