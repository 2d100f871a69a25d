//! Decides, before the first dump from a new source, whether kingbus acknowledges without being told to.
//!
//! MySQL accepts an acknowledgement from any replica. Beside a semi-sync standby, kingbus would release
//! commits that the standby does not have.

use kingbus_api::facts::SourceFacts;
use kingbus_log::state::catalog::{Command, SourceDefinition, SourceUpdate};

use super::connection::CANNOT_PROPOSE;
use super::{IngestHandler, State};
use crate::io::{Effect, Event};

/// A source counts a closed connection of kingbus itself as a semi-sync replica until its next heartbeats.
const STANDBY_MS_MIN: u64 = 3_000;
const RETRY_MS: u64 = 500;

impl IngestHandler<'_> {
    /// Writes the decision to the log. The connection waits until that is applied.
    pub(super) fn decide_semi_sync(&mut self, mut source: SourceDefinition, facts: &SourceFacts) {
        let catalog = &self.node.applied.catalog;
        let is_same_server =
            (catalog.identity.iter()).any(|one| one.server_uuid == facts.server_uuid);
        let has_acknowledged = is_same_server && catalog.safeguards.is_semi_sync_expected;
        let has_standby = facts.has_spare_acknowledgements && !has_acknowledged;
        if has_standby {
            let since = *self.ingest.standby_since.get_or_insert(self.node.now);
            if self.node.ms_since(since) < STANDBY_MS_MIN {
                return self.disconnect(State::Waiting(self.node.now.after_ms(RETRY_MS)));
            }
            let text = format!(
                "{} has a semi-sync replica, so kingbus does not acknowledge its commits. If kingbus is to \
                 replace that replica, run `kingbus source set --semi-sync`.",
                source.server()
            );
            let is_warning = true;
            self.out
                .push_back(Effect::Event(Event::Failover { is_warning, text }));
        }
        source.semi_sync = (!has_standby).into();
        let update = Box::new(SourceUpdate {
            definition: Some(source),
            resealed: Vec::new(),
        });
        let command = Command::UpdateSource {
            by: 0,
            number: 0,
            update,
        };
        if !self.consensus.propose_command(self.node, &command) {
            self.source_failed(CANNOT_PROPOSE.into());
        }
    }
}
