//! Proposes the chunks that the source sends, and acknowledges them once they are applied.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Term;
use kingbus_log::state::index::Content;
use kingbus_log::state::meta::{Change, Meta};

use super::IngestHandler;
use crate::io::{Effect, SourceEffect};

impl IngestHandler<'_> {
    pub(super) fn propose_chunks(&mut self) {
        while let Some((seq, body)) = self.ingest.queue.front() {
            let (seq, body) = (*seq, body.clone());
            let Some(index) = self.consensus.propose_chunk(self.node, body) else {
                break;
            };
            self.ingest.queue.pop_front();
            let term = Term(self.consensus.term());
            self.ingest.proposed.push_back((index, term, seq));
            if injected(Bug::AcknowledgedWhenProposed) {
                let epoch = self.ingest.epoch;
                self.out
                    .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
            }
        }
    }

    /// Updates the connection state for an applied entry, and acknowledges its chunk.
    pub(crate) fn entry_applied(&mut self, meta: &Meta) {
        match &meta.change {
            Change::Command(command) => self.command_applied(command),
            Change::None | Change::Members(_) | Change::File { .. } => {}
        }
        if let Content::Chunk(chunk) = &meta.row.content {
            if chunk.commits.1 > 0 {
                self.ingest.last_commit = Some((chunk.commits.1, self.node.now));
            }
            if !chunk.void && !chunk.gtids.is_empty() && self.ingest.is_streaming(chunk.epoch) {
                self.reset_backoff();
            }
        }
        let Some(&(index, term, seq)) = self.ingest.proposed.front() else {
            return;
        };
        if index != meta.row.index {
            return;
        }
        self.ingest.proposed.pop_front();
        match &meta.row.content {
            Content::Chunk(chunk) if term == meta.row.term && !chunk.void => {
                assert!(
                    index <= self.consensus.commit(),
                    "only a committed chunk is acknowledged"
                );
                let epoch = self.ingest.epoch;
                self.out
                    .push_back(Effect::Source(SourceEffect::Committed { epoch, seq }));
            }
            Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => {
                self.source_failed(
                    "the received binlog does not continue the stored binlog; reconnecting".into(),
                );
            }
        }
    }
}
