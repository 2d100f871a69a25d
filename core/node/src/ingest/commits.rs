//! Tracks whether the source's commits wait for an acknowledgement, and whether they get it.

use kingbus_api::facts::SourceFacts;
use kingbus_api::states::{Commits, SourceState};
use kingbus_api::status::SourceStatus;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::safeguards::SafeguardChange;
use serde::Serialize;

use super::source_reachability::PROBE;
use super::{Ingest, IngestHandler};
use crate::config::PROBE_INTERVAL_MS;
use crate::consensus::Consensus;
use crate::io::{Effect, SourceEffect};
use crate::state::NodeState;

/// The latest knowledge about semi-sync on the source, first-hand or from the leader.
#[derive(Debug, Default, Serialize)]
pub(super) struct SemiSyncWatch {
    pub(super) is_enabled: Option<bool>,
    /// Whether the source has shown this node that it is disabled.
    is_disabled: bool,
    /// Whether [`SafeguardChange::ExpectSemiSync`] has been proposed on the current connection.
    has_proposed_expectation: bool,
    /// Whether the source had the plugin when the current connection was made.
    had_plugin: bool,
    /// The source's own transactions that were committing at the latest probe.
    committing: GtidSet,
    /// Whether one of them was also committing at the probe before.
    is_stuck: bool,
    /// Whether the other semi-sync replicas are enough for a commit.
    pub(super) has_rivals: bool,
    /// What the leader last reported.
    reported: Commits,
    /// When the source was last probed while replication is paused.
    probed_at: Tick,
}

/// A node cannot tell whether the others are down or only it is cut off, so it must not suggest a recovery.
const REGAIN_QUORUM: &str = "Check the other nodes, which may still have a quorum";

impl SemiSyncWatch {
    pub(super) fn connected(&mut self, facts: &SourceFacts) {
        *self = SemiSyncWatch {
            had_plugin: facts.semi_sync_enabled.is_some(),
            ..SemiSyncWatch::default()
        };
        self.record_setting(facts);
    }

    pub(super) fn probed(&mut self, facts: &SourceFacts) {
        let is_enabled = facts.semi_sync_enabled == Some(true);
        let committing = facts.owned.of_uuid(facts.server_uuid);
        self.has_rivals = facts.has_spare_acknowledgements;
        self.is_stuck = is_enabled && committing.intersects(&self.committing);
        self.committing = committing;
        self.record_setting(facts);
    }

    /// Records that a commit has waited for an acknowledgement.
    pub(super) fn commit_waited(&mut self) {
        if self.is_enabled.is_some() {
            self.is_enabled = Some(true);
            self.is_disabled = false;
        }
    }

    fn record_setting(&mut self, facts: &SourceFacts) {
        // A missing setting means a missing plugin, unless the source has accepted a semi-sync replica.
        self.is_disabled = !facts.semi_sync_enabled.unwrap_or(facts.semi_sync);
        self.is_enabled = Some(facts.semi_sync_enabled == Some(true));
    }

    /// Whether the plugin was loaded after the connection was made, which it then does not cover.
    pub(super) fn has_new_plugin(&self, facts: &SourceFacts) -> bool {
        !self.had_plugin && facts.semi_sync_enabled.is_some()
    }
}

impl Ingest {
    /// Adopts what the leader knows, for the status and for when there is no leader.
    pub(crate) fn leader_reported(&mut self, source: &SourceStatus) {
        self.watch.reported = source.commits;
        self.watch.is_enabled = source.semi_sync_enabled;
    }

    /// Whether semi-sync has been disabled although kingbus is meant to acknowledge, for example by a
    /// restart of the source. If it was enabled while there were candidates, the reconciler reports that.
    pub(super) fn is_semi_sync_turned_off(&self, node: &NodeState) -> bool {
        let catalog = &node.applied.catalog;
        let is_reconciled =
            catalog.can_fail_over() && catalog.failover_state.intents.source.semi_sync.is_some();
        self.watch.is_disabled && catalog.safeguards.is_semi_sync_expected && !is_reconciled
    }

    pub(crate) fn commits(&self, node: &NodeState, consensus: &Consensus) -> Commits {
        let (catalog, watch) = (&node.applied.catalog, &self.watch);
        let Some(source) = catalog
            .source
            .as_ref()
            .filter(|_| catalog.stood_down.is_none())
        else {
            return Commits::Unknown;
        };
        if consensus.leader().is_some() && !consensus.is_leader() {
            return watch.reported;
        }
        if self.source_state(node, consensus).is_connected() {
            return match watch.is_enabled == Some(true) {
                _ if watch.is_stuck => Commits::Blocked,
                true if !self.semi_sync || watch.has_rivals => Commits::OtherReplicas,
                true if node.stall_reason().is_some() => Commits::Blocked,
                true if self.not_waiting_since.is_none() => Commits::Quorum,
                true | false => Commits::Asynchronous,
            };
        }
        match watch.is_enabled {
            // The source may be down, or its other replicas may acknowledge.
            Some(true) if !source.semi_sync.is_on() || self.is_unreachable_from_all(node) => {
                Commits::MayBeBlocked
            }
            // An emptied server may have lost its semi-sync settings too.
            Some(true) if catalog.is_source_possibly_empty() => Commits::MayBeBlocked,
            Some(true) => Commits::Blocked,
            None if source.semi_sync.is_on() => Commits::MayBeBlocked,
            Some(false) if catalog.paused && consensus.is_leader() => Commits::Asynchronous,
            Some(false) | None => Commits::Unknown,
        }
    }

    /// Describes blocked commits, if this node is the one to raise the alert.
    pub(crate) fn blocked_commits(
        &self,
        node: &NodeState,
        consensus: &Consensus,
    ) -> Option<String> {
        let address = node.applied.catalog.source.as_ref()?.server();
        let (id, has_leader) = (node.config.id, consensus.leader().is_some());
        let commits = self.commits(node, consensus);
        if let Some(cause) = self.attempts.lockout_text(node.applied.catalog.flavor())
            && matches!(commits, Commits::Blocked | Commits::MayBeBlocked)
            && node.applied.catalog.source.as_ref()?.semi_sync.is_on()
        {
            let condition = if self.watch.is_enabled.is_none() {
                " if it uses semi-sync"
            } else {
                ""
            };
            return Some(format!(
                "Commits on the source {address} are blocked{condition}: {cause}"
            ));
        }
        let cause = match (commits, self.source_state(node, consensus)) {
            (Commits::MayBeBlocked, _) if !has_leader => {
                return Some(format!(
                    "Commits on the source {address} are blocked if it uses semi-sync: node {id} has \
                     no quorum. {REGAIN_QUORUM}"
                ));
            }
            (Commits::Blocked, _) if !has_leader => format!(
                "node {id} has no quorum, and cannot see whether semi-sync has been disabled since. \
                 {REGAIN_QUORUM}"
            ),
            (Commits::Blocked, _) if !consensus.is_leader() => return None,
            (Commits::Blocked, SourceState::Paused) => "replication is paused. Run `kingbus source \
                resume`".to_owned(),
            (Commits::Blocked, state) if state.is_connected() && !self.semi_sync => {
                "semi-sync is enabled there, but kingbus is configured not to acknowledge. \
                 Reconnect its semi-sync standby, or run `kingbus source set --semi-sync`"
                    .to_owned()
            }
            (Commits::Blocked, SourceState::Stalled) => node.stall_reason()?.to_owned(),
            (Commits::Blocked, SourceState::Streaming) => {
                "a commit has been waiting for several seconds. A quorum has not stored it, the source's \
                 disk is full, or the source requires more than one acknowledgement"
                    .to_owned()
            }
            (Commits::Blocked, _) => "kingbus is not replicating from it".to_owned(),
            _ => return None,
        };
        Some(format!(
            "Commits on the source {address} are blocked: {cause}"
        ))
    }
}

impl IngestHandler<'_> {
    /// Records in the log that commits wait for kingbus, so that any later leader reports it if they stop.
    pub(super) fn expect_semi_sync(&mut self) {
        let (applied, watch) = (&self.node.applied, &self.ingest.watch);
        let is_in_use = self.ingest.semi_sync && watch.had_plugin && watch.is_enabled == Some(true);
        if is_in_use
            && !applied.catalog.safeguards.is_semi_sync_expected
            && !watch.has_proposed_expectation
        {
            let command = Command::Safeguard {
                by: 0,
                number: 0,
                change: SafeguardChange::ExpectSemiSync,
            };
            self.ingest.watch.has_proposed_expectation =
                self.consensus.propose_command(self.node, &command);
        }
    }

    /// Keeps track of semi-sync while replication is paused, since that is when commits block.
    pub(super) fn probe_while_paused(&mut self) {
        let (catalog, now) = (&self.node.applied.catalog, self.node.now);
        if !catalog.paused
            || catalog.stood_down.is_some()
            || !self.consensus.is_leader()
            || self.ingest.watch.probed_at.after_ms(PROBE_INTERVAL_MS) > now
        {
            return;
        }
        if let Some(definition) = catalog.source.clone() {
            self.ingest.watch.probed_at = now;
            let epoch = PROBE;
            self.out
                .push_back(Effect::Source(SourceEffect::Probe { epoch, definition }));
        }
    }
}
