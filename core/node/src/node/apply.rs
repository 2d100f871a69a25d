//! Applies committed entries and snapshots, and notifies the components that they concern.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::apply::{CheckpointContext, count};
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::cdc::CdcChange;
use kingbus_log::state::meta::Change;
use kingbus_log::state::safeguards::SafeguardChange;

use super::Node;
use crate::consensus::Confirmation;
use crate::io::{DiskEffect, Effect, Event};
use crate::retention::archive_gap;

impl Node {
    /// Processes Raft's ready states for as long as the disk can accept them.
    pub(super) fn replicate(&mut self) {
        while let Some(batch) = self.replication_handler().next_batch() {
            if let Some(base) = batch.restored() {
                self.snapshot_restored(base);
            }
            let submitted = self.replication_handler().write_batch(batch);
            if submitted.has_written && injected(Bug::AppliedWhenWritten) {
                self.apply_to(self.consensus.log().last());
            }
            if let Some(last) = submitted.committed {
                self.apply_to(last);
            }
            self.replication_handler().finish_batch(&submitted);
            for confirmation in submitted.confirmations() {
                match confirmation {
                    Confirmation::Connect(asked) => {
                        self.ingest.leadership_confirmed(&self.state, asked)
                    }
                    Confirmation::Task(number) => self.failover_handler().answer_permit(number),
                }
            }
        }
    }

    /// Replaces the applied state with that of a snapshot.
    fn snapshot_restored(&mut self, base: &Base) {
        self.state.applied = base.state();
        if injected(Bug::SnapshotForgetsFile) {
            self.state.applied.file = None;
        }
        if injected(Bug::SnapshotForgetsPurged) {
            self.state.applied.purged = GtidSet::new();
        }
        self.out.push_back(Effect::Event(Event::CdcChanged));
        self.ingest.forget_refusal();
        self.membership.changed_at(self.state.applied.index);
        self.dump_handler().end_purged_cursors();
        self.readers
            .freshness
            .caught_up_to(self.state.applied.index);
    }

    fn apply_to(&mut self, last: Index) {
        while self.state.applied.index < last {
            let index = self.state.applied.index.next();
            let (meta, terms) = self.consensus.being_applied(index);
            let context = CheckpointContext {
                terms,
                checkpoint_bytes: self.state.config.checkpoint_bytes,
            };
            let before = &self.state.applied.members;
            let (is_first, founder) = (before.is_empty(), before.founder());
            let ops = count(&mut self.state.applied, meta, context);
            let meta = meta.clone();
            if let Change::Members(entry) = &meta.change {
                // After a new cluster was forced, no configuration change leads from the old
                // membership to the new one.
                let rebuild = is_first || founder.is_some() && founder != entry.members.founder();
                self.membership.changed_at(index);
                self.consensus
                    .apply_conf_change(&self.state, index, entry, rebuild);
            }
            self.out.push_back(Effect::Disk(DiskEffect::Index(ops)));
            if let Change::Command(command) = &meta.change {
                self.command_applied(command);
            }
            self.ingest_handler().entry_applied(&meta);
        }
        let applied = self.state.applied.index;
        let keep = self.state.config.recent_rows_max;
        self.consensus.evict_applied(applied, keep);
        self.readers.freshness.caught_up_to(applied);
    }

    /// Answers the request that proposed a command, and notifies the components that it concerns.
    fn command_applied(&mut self, command: &Command) {
        let is_configured = match command {
            Command::Cdc { change, .. } => matches!(**change, CdcChange::SetQueryServer(_)),
            // A named stream's first source comes from the registry, after its login has been checked.
            Command::SetSource { .. } if self.state.applied.catalog.identity.is_none() => true,
            _ => matches!(
                command,
                Command::SetSource { by: 1.., .. }
                    | Command::UpdateSource { by: 1.., .. }
                    | Command::Follow { by: 1.., .. }
                    | Command::ChangeFailover { by: 1.., .. }
            ),
        };
        archive_gap::command_applied(&self.state, &mut self.health, command);
        if is_configured {
            self.out.push_back(Effect::Event(Event::ServerConfigured));
        }
        match command {
            Command::Safeguard {
                by,
                number,
                change: SafeguardChange::Maintenance(server, true),
            } => self
                .request_handler()
                .maintenance_started(*by, *number, server),
            Command::SetSource { by, number, .. }
            | Command::Follow { by, number, .. }
            | Command::SetRetention { by, number, .. }
            | Command::Consume { by, number, .. }
            | Command::Safeguard { by, number, .. }
            | Command::ChangeFailover { by, number, .. } => {
                self.request_handler().complete(*by, *number)
            }
            Command::Schemas { by, number, .. } => {
                self.out
                    .push_back(Effect::Event(Event::SchemaHistoryChanged));
                self.request_handler().complete(*by, *number);
            }
            Command::UpdateSource { by, number, update } => {
                self.request_handler().source_updated(*by, *number, update)
            }
            Command::Cdc { by, number, change } => {
                self.request_handler().cdc_changed(*by, *number, change)
            }
            Command::Registry { by, number, .. } => {
                self.request_handler().registry_changed(*by, *number)
            }
            Command::Place(_) => self.out.push_back(Effect::Event(Event::StreamsChanged)),
            Command::Purge { by, number, .. } => {
                self.request_handler().complete(*by, *number);
                self.purge_applied();
            }
            Command::Account { by, number, change } => self.accounts.change_applied(
                &self.state,
                &mut self.requests,
                &mut self.out,
                *by,
                *number,
                change,
            ),
            Command::SetClusterVersion(_) => self.membership_handler().version_raised(),
            Command::Refuse(_)
            | Command::SetIntents(_)
            | Command::StandDown(_)
            | Command::Begin { .. }
            | Command::Identify(_) => {}
            Command::Skip(_) => self.dump_handler().end_cursors_at_gap(),
        }
    }

    /// Handles an applied purge. Nothing may continue to read the purged entries.
    pub(super) fn purge_applied(&mut self) {
        self.retention.record_purge(&self.state);
        self.consensus.compact(&self.state);
        self.dump_handler().end_purged_cursors();
    }
}
