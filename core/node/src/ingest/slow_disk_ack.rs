//! Acknowledges committed chunks to the source before the leader's own disk has them, if that disk
//! is slower than a quorum's.
//!
//! A node applies only entries that are on its own disk, because the index and the readers refer to
//! positions in its log. An acknowledgement requires less: the entry must be committed, and the
//! state machine must accept its chunk. The latter is checked on a copy of the state that runs
//! ahead of the applied state.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::Content;
use kingbus_log::state::meta::Change;

use super::{Ingest, IngestHandler};
use crate::config::AHEAD_BYTES_MAX;
use crate::io::{Effect, SourceEffect};
use crate::state::NodeState;

impl Ingest {
    /// Returns the size in bytes of the entries that were applied to the copy and are still waiting
    /// for the disk.
    pub(crate) fn early_acked_bytes(&self, node: &NodeState) -> u64 {
        let ahead = self.ahead.as_ref();
        ahead.map_or(0, |ahead| {
            ahead.log_bytes.saturating_sub(node.applied.log_bytes)
        })
    }
}

impl IngestHandler<'_> {
    /// Acknowledges chunks that are committed but not yet applied, up to the first entry that has
    /// to be applied first.
    pub(crate) fn acknowledge_early(&mut self) {
        let applied = self.node.applied.index;
        self.ingest.ahead.take_if(|ahead| ahead.index <= applied);
        let commit = match injected(Bug::UncommittedAcknowledgedAhead) {
            true => Index(u64::MAX),
            false => self.consensus.commit(),
        };
        // The steps of a source switch wait until everything is applied, so acknowledgements must
        // wait too.
        let failover = &self.node.applied.catalog.failover_state;
        if failover.intents.operation.is_some() {
            return;
        }
        while let Some(&(index, _, seq)) = self.ingest.proposed.front() {
            assert!(
                self.consensus.is_leader(),
                "proposals are dropped when leadership is lost"
            );
            if index > commit || !self.apply_to_copy(index) {
                break;
            }
            let accepted = self.ingest.ahead.as_ref().unwrap_or(&self.node.applied);
            assert!(
                index <= accepted.index,
                "a chunk is acknowledged only once the state machine has accepted it"
            );
            self.ingest.proposed.pop_front();
            let epoch = self.ingest.epoch;
            self.out
                .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
        }
    }

    /// Advances the copy of the state to `last`, and returns whether it got there.
    fn apply_to_copy(&mut self, last: Index) -> bool {
        loop {
            let ahead = self.ingest.ahead.as_ref();
            let next = ahead
                .map_or(self.node.applied.index, |ahead| ahead.index)
                .next();
            if next > last {
                return true;
            }
            if self.ingest.early_acked_bytes(self.node) >= AHEAD_BYTES_MAX {
                return false;
            }
            let mut meta = self.consensus.unapplied_meta(self.node, next);
            let ahead = &mut self.ingest.ahead;
            let ahead = ahead.get_or_insert_with(|| self.node.applied.for_chunks());
            match (&meta.row.content, &meta.change) {
                (Content::Chunk(chunk), _) if !ahead.accepts(chunk) => return false,
                (_, Change::Members(_)) => return false,
                (_, Change::Command(command)) if affects_source_connection(command) => {
                    return false;
                }
                (_, Change::Command(_)) => meta.change = Change::None,
                (_, Change::None | Change::File { .. }) => {}
            }
            ahead.apply(&mut meta);
        }
    }
}

/// Whether a command can close the source connection or change which chunks are accepted.
fn affects_source_connection(command: &Command) -> bool {
    match command {
        Command::SetSource { .. }
        | Command::Begin { .. }
        | Command::Follow { .. }
        | Command::ChangeFailover { .. }
        | Command::SetIntents(_)
        | Command::StandDown(_)
        | Command::UpdateSource { .. }
        | Command::Refuse(_)
        | Command::Skip(_) => true,
        Command::Identify(_)
        | Command::Purge { .. }
        | Command::SetClusterVersion(_)
        | Command::Account { .. }
        | Command::Consume { .. }
        | Command::Cdc { .. }
        | Command::Registry { .. }
        | Command::Place(_)
        | Command::Safeguard { .. }
        | Command::Schemas { .. }
        | Command::SetRetention { .. } => false,
    }
}
