//! Issues disk reads and tracks their requesters.

use std::collections::BTreeMap;

use kingbus_base::types::{ReplicaId, Span};
use serde::Serialize;

use crate::config::FETCHES_MAX;
use crate::consensus::{FETCH_ROWS_MAX, FetchContext, Wanted};
use crate::io::{DiskEffect, Effect};
use crate::state::Effects;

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

    /// Ends a read and returns its requester, unless the read was dropped in the meantime.
    pub(crate) fn answered(&mut self, token: u64) -> Option<Requester> {
        let (requester, _) = self.waiting.remove(&token)?;
        if let Requester::Raft(_) = requester {
            self.for_raft -= 1;
        }
        Some(requester)
    }

    /// Ends all reads that are waiting for this body, and returns their requesters.
    pub(crate) fn fail_body(&mut self, failed: Span) -> Vec<Requester> {
        let waiting = self.waiting.extract_if(
            ..,
            |_, (_, read)| matches!(read, DiskEffect::ReadBody { span, .. } if *span == failed),
        );
        waiting.map(|(_, (requester, _))| requester).collect()
    }

    /// Drops the reads of a replica that has disconnected.
    pub(crate) fn forget(&mut self, gone: ReplicaId) {
        self.waiting.retain(
            |_, (requester, _)| !matches!(requester, Requester::Replica(replica) if *replica == gone),
        );
    }

    /// Drops the reads of a finished search. The disk never replies for a body that was purged in
    /// the meantime.
    pub(crate) fn forget_search(&mut self, over: u64) {
        self.waiting.retain(
            |_, (requester, _)| !matches!(requester, Requester::Search(search) if *search == over),
        );
    }

    /// Drops the reads of the retention scan.
    pub(crate) fn forget_retention(&mut self) {
        self.waiting
            .retain(|_, (requester, _)| !matches!(requester, Requester::Retention));
    }

    /// Reads older entries that Raft wants to send. Raft may repeat a request before the result
    /// arrives, so requests beyond a limit are dropped and Raft retries them later.
    pub(crate) fn read_for_raft(&mut self, out: &mut Effects, wanted: Wanted) {
        if self.for_raft >= FETCHES_MAX {
            return;
        }
        self.for_raft += 1;
        let Wanted { from, to, context } = wanted;
        let rows_max = FETCH_ROWS_MAX;
        self.issue(out, Requester::Raft(context), |token| {
            DiskEffect::ReadRows {
                token,
                from,
                to,
                rows_max,
            }
        });
    }

    /// Issues a disk read for a replica.
    pub(crate) fn read_for_replica(
        &mut self,
        out: &mut Effects,
        replica: ReplicaId,
        read: impl FnOnce(u64) -> DiskEffect,
    ) {
        self.issue(out, Requester::Replica(replica), read);
    }

    /// Issues a disk read to locate the log's first entry.
    pub(crate) fn read_for_purge(
        &mut self,
        out: &mut Effects,
        read: impl FnOnce(u64) -> DiskEffect,
    ) -> u64 {
        self.issue(out, Requester::Purge, read)
    }

    /// Issues a disk read for a file listing.
    pub(crate) fn read_for_listing(
        &mut self,
        out: &mut Effects,
        listing: u64,
        read: impl FnOnce(u64) -> DiskEffect,
    ) {
        self.issue(out, Requester::Listing(listing), read);
    }

    /// Issues a disk read for a search.
    pub(crate) fn read_for_search(
        &mut self,
        out: &mut Effects,
        search: u64,
        read: impl FnOnce(u64) -> DiskEffect,
    ) {
        self.issue(out, Requester::Search(search), read);
    }

    /// Issues a disk read for the retention scan.
    pub(crate) fn read_for_retention(
        &mut self,
        out: &mut Effects,
        read: impl FnOnce(u64) -> DiskEffect,
    ) -> u64 {
        self.issue(out, Requester::Retention, read)
    }

    fn issue(
        &mut self,
        out: &mut Effects,
        requester: Requester,
        read: impl FnOnce(u64) -> DiskEffect,
    ) -> u64 {
        self.last += 1;
        let read = read(self.last);
        out.push_back(Effect::Disk(read.clone()));
        self.waiting.insert(self.last, (requester, read));
        self.last
    }

    /// Reissues the index reads, which the index dropped while it was being rebuilt.
    pub(crate) fn reissue_index_reads(&self, out: &mut Effects) {
        let reads = self.waiting.values().map(|(_, read)| read);
        let of_index = reads.filter(|read| !matches!(read, DiskEffect::ReadBody { .. }));
        out.extend(of_index.cloned().map(Effect::Disk));
    }
}

/// The requester of a read.
#[derive(Serialize)]
pub(crate) enum Requester {
    Raft(FetchContext),
    Replica(ReplicaId),
    Purge,
    Retention,
    /// A file listing, identified by the shell's token.
    Listing(u64),
    /// A transaction search, identified by the shell's token.
    Search(u64),
}
