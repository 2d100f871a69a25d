//! Routes the disk's notifications, and the result of each read to its requester.

use bytes::Bytes;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Span;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};

use super::Node;
use crate::disk_reads::Requester;
use crate::io::DiskInput;

impl Node {
    pub(super) fn disk_input(&mut self, input: DiskInput) {
        match input {
            DiskInput::Written { seq } => {
                if injected(Bug::CorruptionForgotten) {
                    self.state.disk.corrupt = None;
                }
                self.written(seq);
            }
            DiskInput::Full(full) => self.state.disk.full = full,
            DiskInput::SegmentBytes(bytes) => {
                self.state.config.segment_bytes = bytes;
                self.replication.set_segment_bytes(bytes);
            }
            DiskInput::Free(bytes) => {
                let reserved_bytes = self
                    .maintenance
                    .index_needs_bytes(&self.state, &self.replication);
                self.state.set_free_bytes(bytes, reserved_bytes);
            }
            DiskInput::Corrupt { text } => self.state.disk.corrupt = Some(text),
            DiskInput::Rows { token, rows } => self.rows_read(token, rows),
            DiskInput::Checkpoint { token, checkpoint } => self.checkpoint_read(token, checkpoint),
            DiskInput::File { token, file } => self.file_read(token, file),
            DiskInput::Files { token, files } => self.files_read(token, files),
            DiskInput::Body { token, body } => self.body_read(token, body),
            DiskInput::Unreadable { span, text } => self.unreadable(span, text),
            DiskInput::IndexFailed(why) => self.maintenance.index_failed(&self.state, why),
            DiskInput::Unindexed(bytes) => self.state.disk.unindexed = bytes,
            DiskInput::Done(done) => {
                if let Err(error) = self.maintenance_handler().job_done(done) {
                    self.state.disk.corrupt = Some(error.to_string());
                }
            }
        }
    }

    /// Handles the notification that all writes up to `seq` are durable.
    fn written(&mut self, seq: u64) {
        self.replication.mark_durable(&self.state, seq);
        // Before the waiting messages are sent, because they carry the disk ID.
        self.state.disk.id = self.replication.writer().disk();
        self.replication_handler().release_durable(seq);
        self.purge_handler().written(seq);
    }

    /// Handles a failed read of a body, regardless of who requested it.
    fn unreadable(&mut self, span: Span, text: String) {
        // This node has acknowledged the unapplied entry, and may have had the only copy.
        if self
            .consensus
            .unapplied(&self.state)
            .any(|meta| meta.row.span == span)
        {
            self.state.disk.corrupt = Some(text);
            return;
        }
        self.maintenance.suspect(span);
        self.body_failed(span, &text);
    }

    /// Fails all reads that are waiting for this body.
    fn body_failed(&mut self, failed: Span, why: &str) {
        for requester in self.reads.fail_body(failed) {
            match requester {
                Requester::Replica(replica) => {
                    self.dump_handler().end_unreadable_dump(replica, failed)
                }
                Requester::Search(search) => self
                    .search_handler()
                    .finish(search, Err(Refusal::new(ErrorCode::Unavailable, why))),
                Requester::Retention => self.retention_handler().header_unreadable(why),
                Requester::Raft(_) | Requester::Purge | Requester::Listing(_) => {}
            }
        }
    }

    fn rows_read(&mut self, token: u64, rows: Vec<Row>) {
        match self.reads.answered(token) {
            Some(Requester::Raft(context)) => self.consensus.entries_fetched(context, rows),
            Some(Requester::Replica(replica)) => {
                self.dump_handler()
                    .with_cursor(replica, |cursor, _| cursor.rows_read(rows));
            }
            Some(Requester::Search(search)) => self.search_handler().rows_read(search, &rows),
            Some(Requester::Listing(listing)) => self.listing_handler().rows_read(listing, &rows),
            Some(Requester::Retention) => self.retention_handler().rows_read(token, &rows),
            Some(Requester::Purge) | None => {}
        }
    }

    fn checkpoint_read(&mut self, token: u64, checkpoint: Option<Box<Checkpoint>>) {
        match self.reads.answered(token) {
            Some(Requester::Replica(replica)) => {
                self.dump_handler()
                    .with_cursor(replica, |cursor, _| cursor.checkpoint_read(checkpoint));
            }
            Some(Requester::Retention) => {
                match self.retention_handler().checkpoint_read(token, checkpoint) {
                    Some((_, base)) if injected(Bug::PurgedOnlyHere) => {
                        self.state.applied.purge(&base);
                        self.purge_applied();
                    }
                    Some((request, base)) => self.retention_handler().propose_purge(request, base),
                    None => {}
                }
            }
            Some(Requester::Listing(listing)) => {
                self.listing_handler().checkpoint_read(listing, checkpoint)
            }
            Some(Requester::Search(search)) => {
                self.search_handler().checkpoint_read(search, checkpoint)
            }
            Some(Requester::Raft(_) | Requester::Purge) | None => {}
        }
    }

    fn file_read(&mut self, token: u64, file: Option<BinlogFile>) {
        match self.reads.answered(token) {
            Some(Requester::Replica(replica)) => {
                self.dump_handler()
                    .with_cursor(replica, |cursor, _| cursor.file_read(file));
            }
            Some(Requester::Purge) => self.purge_handler().first_file_read(token, file),
            Some(
                Requester::Raft(_)
                | Requester::Retention
                | Requester::Listing(_)
                | Requester::Search(_),
            )
            | None => {}
        }
    }

    fn files_read(&mut self, token: u64, files: Vec<BinlogFile>) {
        match self.reads.answered(token) {
            Some(Requester::Retention) => self.retention_handler().files_read(token, files),
            Some(Requester::Listing(listing)) => self.listing_handler().files_read(listing, files),
            Some(Requester::Replica(replica)) => {
                self.dump_handler()
                    .with_cursor(replica, |cursor, view| cursor.files_read(files, view));
            }
            Some(Requester::Raft(_) | Requester::Purge | Requester::Search(_)) | None => {}
        }
    }

    fn body_read(&mut self, token: u64, body: Bytes) {
        match self.reads.answered(token) {
            Some(Requester::Replica(replica)) => {
                self.dump_handler()
                    .with_cursor(replica, |cursor, _| cursor.body_read(body));
            }
            Some(Requester::Search(search)) => self.search_handler().body_read(search, &body),
            Some(Requester::Retention) => self.retention_handler().header_read(token, &body),
            Some(Requester::Raft(_) | Requester::Purge | Requester::Listing(_)) | None => {}
        }
    }
}
