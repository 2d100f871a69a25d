//! Tracks pending disk reads, and routes each result to its requester.

use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{ReplicaId, Span};
use kingbus_log::state::index::{BinlogFile, Checkpoint, Row};
use serde::Serialize;

use crate::config::FETCHES_MAX;
use crate::port::{DiskEffect, Effect};
use crate::raft::raft_log::{FETCH_ROWS_MAX, Wanted};
use crate::{Node, fingerprint};

/// The pending disk reads.
#[derive(Default, Serialize)]
pub(crate) struct Reads {
    last: u64,
    waiting: BTreeMap<u64, (Requester, DiskEffect)>,
    /// How many of them are for Raft.
    for_raft: usize,
}

impl Reads {
    /// Returns the number of pending reads.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len()
    }

    fn answered(&mut self, token: u64) -> Option<Requester> {
        self.waiting.remove(&token).map(|(asker, _)| asker)
    }

    /// Drops the reads of a replica that has disconnected.
    pub(crate) fn forget(&mut self, gone: ReplicaId) {
        self.waiting.retain(
            |_, (asker, _)| !matches!(asker, Requester::Replica(replica) if *replica == gone),
        );
    }

    /// Drops the reads of a finished search. The disk never replies for a body that was purged in
    /// the meantime.
    pub(crate) fn forget_search(&mut self, over: u64) {
        self.waiting
            .retain(|_, (asker, _)| !matches!(asker, Requester::Search(search) if *search == over));
    }

    /// Drops the reads of the retention scan.
    pub(crate) fn forget_retention(&mut self) {
        self.waiting
            .retain(|_, (asker, _)| !matches!(asker, Requester::Retention));
    }
}

/// The requester of a read.
#[derive(Serialize)]
enum Requester {
    #[serde(serialize_with = "fingerprint::context")]
    Raft(raft::GetEntriesContext),
    Replica(ReplicaId),
    Purge,
    Retention,
    /// A file listing, identified by the shell's token.
    Listing(u64),
    /// A transaction search, identified by the shell's token.
    Search(u64),
}

impl Node {
    /// Issues a disk read for a replica.
    pub(crate) fn ask_for(&mut self, replica: ReplicaId, question: impl FnOnce(u64) -> DiskEffect) {
        self.ask_disk(Requester::Replica(replica), question);
    }

    /// Issues a disk read to locate the log's first entry.
    pub(crate) fn ask_for_purge(&mut self, question: impl FnOnce(u64) -> DiskEffect) -> u64 {
        self.ask_disk(Requester::Purge, question)
    }

    /// Issues a disk read for a file listing.
    pub(crate) fn ask_for_listing(
        &mut self,
        listing: u64,
        question: impl FnOnce(u64) -> DiskEffect,
    ) {
        self.ask_disk(Requester::Listing(listing), question);
    }

    /// Issues a disk read for a search.
    pub(crate) fn ask_for_search(&mut self, search: u64, question: impl FnOnce(u64) -> DiskEffect) {
        self.ask_disk(Requester::Search(search), question);
    }

    /// Issues a disk read for the retention scan.
    pub(crate) fn ask_for_retention(&mut self, question: impl FnOnce(u64) -> DiskEffect) -> u64 {
        self.ask_disk(Requester::Retention, question)
    }

    fn ask_disk(&mut self, asker: Requester, question: impl FnOnce(u64) -> DiskEffect) -> u64 {
        self.reads.last += 1;
        let question = question(self.reads.last);
        self.out.push_back(Effect::Disk(question.clone()));
        self.reads
            .waiting
            .insert(self.reads.last, (asker, question));
        self.reads.last
    }

    /// Reissues the index reads, which the index dropped while it was being rebuilt.
    pub(crate) fn ask_index_again(&mut self) {
        let questions = self.reads.waiting.values().map(|(_, question)| question);
        let of_index =
            questions.filter(|question| !matches!(question, DiskEffect::ReadBody { .. }));
        self.out.extend(of_index.cloned().map(Effect::Disk));
    }

    /// Fails all reads that are waiting for this body.
    pub(crate) fn body_failed(&mut self, failed: Span, why: &str) {
        let waiting = self.reads.waiting.extract_if(.., |_, (_, question)| {
            matches!(question, DiskEffect::ReadBody { span, .. } if *span == failed)
        });
        for (_, (asker, _)) in waiting.collect::<Vec<_>>() {
            match asker {
                Requester::Replica(replica) => self.send_away(replica, failed),
                Requester::Search(search) => {
                    self.end_search_with(search, Err(Refusal::new(ErrorCode::Unavailable, why)))
                }
                Requester::Retention => self.age_unreadable(why),
                Requester::Raft(_) | Requester::Purge | Requester::Listing(_) => {}
            }
        }
    }

    /// Reads the older entries that Raft wants to send. Raft may repeat a request before the result
    /// arrives, so requests beyond a limit are dropped and Raft retries them later.
    pub(crate) fn fetch_wanted(&mut self) {
        for Wanted { from, to, context } in self.raft.mut_store().take_wanted() {
            if self.reads.for_raft >= FETCHES_MAX {
                continue;
            }
            self.reads.for_raft += 1;
            let rows_max = FETCH_ROWS_MAX;
            self.ask_disk(Requester::Raft(context), |token| DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max,
            });
        }
    }

    pub(crate) fn rows_read(&mut self, token: u64, rows: Vec<Row>) {
        match self.reads.answered(token) {
            Some(Requester::Raft(context)) => {
                self.reads.for_raft -= 1;
                // No rows means that they were purged in the meantime. Raft then sends a snapshot.
                self.raft.mut_store().offer(rows);
                self.raft.on_entries_fetched(context);
                self.raft.mut_store().offer(Vec::new());
            }
            Some(Requester::Replica(replica)) => {
                self.with_cursor(replica, |cursor, _| cursor.rows_read(rows));
            }
            Some(Requester::Search(search)) => self.search_rows_read(search, &rows),
            Some(Requester::Listing(listing)) => self.commits_found(listing, &rows),
            Some(Requester::Purge | Requester::Retention) | None => {}
        }
    }

    pub(crate) fn checkpoint_read(&mut self, token: u64, checkpoint: Option<Box<Checkpoint>>) {
        match self.reads.answered(token) {
            Some(Requester::Replica(replica)) => {
                self.with_cursor(replica, |cursor, _| cursor.checkpoint_read(checkpoint));
            }
            Some(Requester::Retention) => self.state_found(token, checkpoint),
            Some(Requester::Listing(listing)) => self.state_listed(listing, checkpoint),
            Some(Requester::Search(search)) => self.search_checkpoint(search, checkpoint),
            Some(Requester::Raft(_) | Requester::Purge) | None => {}
        }
    }

    pub(crate) fn file_read(&mut self, token: u64, file: Option<BinlogFile>) {
        match self.reads.answered(token) {
            Some(Requester::Replica(replica)) => {
                self.with_cursor(replica, |cursor, _| cursor.file_read(file));
            }
            Some(Requester::Purge) => self.purge_located(token, file),
            Some(
                Requester::Raft(_)
                | Requester::Retention
                | Requester::Listing(_)
                | Requester::Search(_),
            )
            | None => {}
        }
    }

    pub(crate) fn files_read(&mut self, token: u64, files: Vec<BinlogFile>) {
        match self.reads.answered(token) {
            Some(Requester::Retention) => self.files_found(token, files),
            Some(Requester::Listing(listing)) => self.listing_found(listing, files),
            Some(Requester::Replica(replica)) => {
                self.with_cursor(replica, |cursor, view| cursor.files_read(files, view));
            }
            Some(Requester::Raft(_) | Requester::Purge | Requester::Search(_)) | None => {}
        }
    }

    pub(crate) fn body_read(&mut self, token: u64, body: Bytes) {
        match self.reads.answered(token) {
            Some(Requester::Replica(replica)) => {
                self.with_cursor(replica, |cursor, _| cursor.body_read(body));
            }
            Some(Requester::Search(search)) => self.search_body_read(search, &body),
            Some(Requester::Retention) => self.age_found(token, &body),
            Some(Requester::Raft(_) | Requester::Purge | Requester::Listing(_)) | None => {}
        }
    }
}
