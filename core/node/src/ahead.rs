//! Acknowledges committed chunks to the source before the leader's own disk has them, if that disk
//! is slower than a quorum's.
//!
//! A node applies only entries that are on its own disk, because the index and the readers refer to
//! positions in its log. An acknowledgement requires less: the entry must be committed, and the
//! state machine must accept its chunk. The latter is checked on a copy of the state that runs
//! ahead of the applied state.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, SegmentId, Span};
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::Content;
use kingbus_log::state::meta::{Change, Meta};

use super::Node;
use super::config::AHEAD_BYTES_MAX;
use super::port::{Effect, SourceEffect};

impl Node {
    /// Acknowledges chunks that are committed but not yet applied, up to the first entry that has
    /// to be applied first.
    pub(super) fn acknowledge_ahead(&mut self) {
        let applied = self.applied.index;
        self.ingest.ahead.take_if(|ahead| ahead.index <= applied);
        let commit = match injected(Bug::UncommittedAcknowledgedAhead) {
            true => Index(u64::MAX),
            false => self.commit(),
        };
        // The steps of a source switch wait until everything is applied, so acknowledgements must
        // wait too.
        if self.applied.catalog.failover_state.switch.is_some() || injected(Bug::OwnDiskAwaited) {
            return;
        }
        while let Some(&(index, _, seq)) = self.ingest.proposed.front() {
            assert!(self.is_leader(), "proposals are forgotten with the lead");
            if index > commit || !self.count_ahead(index) {
                break;
            }
            self.ingest.proposed.pop_front();
            let epoch = self.ingest.epoch;
            self.out
                .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
        }
    }

    /// Returns the size in bytes of the entries that were applied to the copy and are still waiting
    /// for the disk.
    pub(super) fn ahead_bytes(&self) -> u64 {
        let ahead = self.ingest.ahead.as_ref();
        ahead.map_or(0, |ahead| {
            ahead.log_bytes.saturating_sub(self.applied.log_bytes)
        })
    }

    /// Advances the copy of the state to `last`, and returns whether it got there.
    fn count_ahead(&mut self, last: Index) -> bool {
        loop {
            let ahead = self.ingest.ahead.as_ref();
            let next = ahead.map_or(self.applied.index, |ahead| ahead.index).next();
            if next > last {
                return true;
            }
            if self.ahead_bytes() >= AHEAD_BYTES_MAX {
                return false;
            }
            let mut meta = self.unapplied_meta(next);
            let ahead = &mut self.ingest.ahead;
            let ahead = ahead.get_or_insert_with(|| self.applied.for_chunks());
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

    /// Returns the metadata of an unapplied entry. If the entry is not in a segment yet, only the
    /// length of its span is valid.
    fn unapplied_meta(&self, index: Index) -> Meta {
        let unstable = &self.raft.raft.raft_log.unstable;
        let Some(at) = index.0.checked_sub(unstable.offset) else {
            let meta = self.log().meta(index);
            return meta.expect("what is not applied stays in memory").clone();
        };
        let entry = &unstable.entries[at as usize];
        let span = Span {
            segment: SegmentId(0),
            offset: 0,
            len: entry.data.len() as u32,
        };
        Meta::of(entry, span, self.config.supported_version)
            .expect("an entry is checked before Raft sees it")
    }
}

/// Whether a command can close the source connection or change which chunks are accepted.
fn affects_source_connection(command: &Command) -> bool {
    match command {
        Command::SetSource { .. }
        | Command::Begin { .. }
        | Command::Follow { .. }
        | Command::ChangeFailover { .. }
        | Command::Refuse(_)
        | Command::Skip(_) => true,
        Command::Identify(_)
        | Command::Purge { .. }
        | Command::SetClusterVersion(_)
        | Command::Account { .. }
        | Command::Consume { .. }
        | Command::Schemas { .. }
        | Command::SetRetention { .. } => false,
    }
}
