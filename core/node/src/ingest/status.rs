//! Reports the state of the source connection.

use kingbus_api::states::SourceState;
use kingbus_api::status::SourceStatus;

use super::{Ingest, State};
use crate::config::STEADY_MS;
use crate::consensus::Consensus;
use crate::state::NodeState;

impl Ingest {
    /// Returns the status of the source, without that of failover.
    pub(crate) fn status(&self, node: &NodeState, consensus: &Consensus) -> SourceStatus {
        let catalog = &node.applied.catalog;
        let source = catalog.source.as_ref();
        SourceStatus {
            state: self.source_state(node, consensus),
            host: source.map(|s| s.host.clone()),
            port: source.map(|s| s.port),
            user: source.map(|s| s.user.clone()),
            version: catalog.identity.as_ref().map(|i| i.version.clone()),
            error: self.source_error(node, consensus),
            refused: self.refusal(node).is_some(),
            semi_sync: self.semi_sync,
            encrypted: self.encrypted,
            waits: self.waits,
            behind_ms: self.lag_ms(node),
            failover_state: None,
            commits: self.commits(node, consensus),
            semi_sync_enabled: self.watch.is_enabled,
            confirmed_ms: self.confirmed_at.map(|at| node.ms_since(at)),
        }
    }

    pub(crate) fn source_state(&self, node: &NodeState, consensus: &Consensus) -> SourceState {
        let catalog = &node.applied.catalog;
        let leads = consensus.is_leader() && node.disk.corrupt.is_none();
        match (&self.state, &catalog.source) {
            (_, None) => SourceState::Unconfigured,
            (_, Some(_)) if catalog.paused => SourceState::Paused,
            (_, Some(_)) if !leads => SourceState::OnLeader,
            (State::None | State::Confirming(_) | State::Confirmed(_), Some(_))
            | (State::Connecting | State::AwaitingApply(_), Some(_))
            | (State::UpdatingCatalog { .. }, Some(_)) => SourceState::Connecting,
            (State::Waiting(_) | State::Refused, Some(_)) => SourceState::Failed,
            (State::Streaming(_), Some(_)) if !self.is_sending => SourceState::Connecting,
            (State::Streaming(_), Some(_)) if node.stall_reason().is_some() => SourceState::Stalled,
            (State::Streaming(_), Some(_)) => SourceState::Streaming,
        }
    }

    pub(crate) fn source_error(&self, node: &NodeState, consensus: &Consensus) -> Option<String> {
        let leads = consensus.is_leader() && node.disk.corrupt.is_none();
        let stood_down = node.applied.catalog.stood_down;
        self.refusal_text(node)
            .or_else(|| stood_down.map(|reason| node.with_source_address(&reason.to_string())))
            .or_else(|| self.stall_text(node, consensus))
            .or_else(|| self.error.clone().filter(|_| leads))
            .or_else(|| self.slow_start_text(node))
            .or_else(|| self.lease_wait_text(node))
    }

    fn stall_text(&self, node: &NodeState, consensus: &Consensus) -> Option<String> {
        let reason = node.stall_reason()?;
        (self.source_state(node, consensus) == SourceState::Stalled)
            .then(|| node.with_source_address(reason))
    }

    /// Explains the delay if another session held the lease, and it cannot be requested again.
    fn lease_wait_text(&self, node: &NodeState) -> Option<String> {
        let (error, since) = (self.lease_error.as_ref()?, self.unreachable_since?);
        let waits =
            matches!(self.state, State::Connecting) && since.after_ms(STEADY_MS) <= node.now;
        waits.then(|| node.with_source_address(&format!("waiting for the lease: {error}")))
    }

    /// Explains the delay if the source has been asked for its binlog but has not started sending.
    fn slow_start_text(&self, node: &NodeState) -> Option<String> {
        let State::Streaming(since) = self.state else {
            return None;
        };
        let text = "waiting for the source to find the start position, which can take a minute if it has \
                    many or large binlog files";
        let waits = !self.is_sending && since.after_ms(STEADY_MS) <= node.now;
        waits.then(|| node.with_source_address(text))
    }
}
