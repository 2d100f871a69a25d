//! Lists the stored binlog files for operators, with their names, sizes and GTIDs.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Content, Row};
use serde::Serialize;

use crate::admin::refuse;
use crate::config::{FILES_READ_MAX, REQUESTS_MAX};
use crate::disk_reads::Reads;
use crate::io::{AdminEffect, DiskEffect, Effect, ListedFile};
use crate::state::{Effects, NodeState};

/// Number of entries at the end of a file that are searched for its last commit.
const LAST_ROWS: u64 = 8;

/// Listings in progress, by the shell's token.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Listings(BTreeMap<u64, Listing>);

/// One page of a listing.
#[derive(Debug, Default, Serialize)]
struct Listing {
    /// Files whose details have not been read yet.
    left: VecDeque<BinlogFile>,
    /// The executed GTIDs before the first of those files.
    before: Option<GtidSet>,
    /// The time of that file's last commit, once it has been looked up.
    last_commit_us: Option<u64>,
    files: Vec<ListedFile>,
}

impl Listings {
    /// Returns the number of listings in progress.
    pub(crate) fn count(&self) -> usize {
        self.0.len()
    }
}

/// Advances binlog file listings.
pub(crate) struct ListingHandler<'a> {
    pub(crate) listings: &'a mut Listings,
    pub(crate) node: &'a NodeState,
    pub(crate) reads: &'a mut Reads,
    pub(crate) out: &'a mut Effects,
}

impl ListingHandler<'_> {
    pub(crate) fn start(&mut self, token: u64, from: Index) {
        if self.listings.count() >= REQUESTS_MAX {
            return refuse(
                self.out,
                token,
                ErrorCode::TooManyRequests,
                "too many listings are in progress; try again later",
            );
        }
        self.listings.0.insert(token, Listing::default());
        let from = from.max(self.node.applied.first());
        self.reads
            .read_for_listing(self.out, token, |read| DiskEffect::ReadFiles {
                token: read,
                from,
                files_max: FILES_READ_MAX,
            });
    }

    pub(crate) fn files_read(&mut self, token: u64, mut files: Vec<BinlogFile>) {
        // After a restart, the index may extend beyond what is known to be committed.
        files.retain(|file| file.first <= self.node.applied.index);
        let begins = self.node.applied.base.as_ref().map(|base| base.first());
        let Some(listing) = self.listings.0.get_mut(&token) else {
            return;
        };
        listing.left = files.into();
        let Some(first) = listing.left.front().map(|file| file.first) else {
            return self.finish(token);
        };
        if Some(first) == begins {
            listing.before = Some(self.node.applied.purged.clone());
            return self.read_last_rows(token);
        }
        self.read_checkpoint(token, first);
    }

    /// Reads the checkpoint at the boundary between a file and the previous one.
    fn read_checkpoint(&mut self, token: u64, begins: Index) {
        let at = Index(begins.0 - 1);
        self.reads
            .read_for_listing(self.out, token, |read| DiskEffect::ReadCheckpoint {
                token: read,
                at,
            });
    }

    /// Reads the last entries of the first remaining file.
    fn read_last_rows(&mut self, token: u64) {
        let listing = &self.listings.0[&token];
        let Some(file) = listing.left.front() else {
            return self.finish(token);
        };
        let next = listing.left.get(1).map(|next| next.first);
        if next.is_none() && !self.is_last(file) {
            // The last file of a full page becomes the first of the next page.
            return self.finish(token);
        }
        let to = next.unwrap_or_else(|| self.node.applied.visible().next());
        let from = Index(to.0.saturating_sub(LAST_ROWS)).max(file.first);
        if from >= to {
            return self.rows_read(token, &[]);
        }
        self.reads
            .read_for_listing(self.out, token, |read| DiskEffect::ReadRows {
                token: read,
                from,
                to,
                rows_max: LAST_ROWS as usize,
            });
    }

    fn is_last(&self, file: &BinlogFile) -> bool {
        let end = self.node.applied.file.as_ref();
        end.is_some_and(|end| end.ordinal == file.ordinal)
    }

    pub(crate) fn rows_read(&mut self, token: u64, rows: &[Row]) {
        let Some(listing) = self.listings.0.get_mut(&token) else {
            return;
        };
        let commits = rows.iter().filter_map(|row| match &row.content {
            Content::Chunk(chunk) if !chunk.void => Some(chunk.commits.1),
            Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => None,
        });
        listing.last_commit_us = commits.max().filter(|us| *us > 0);
        match listing.left.get(1).map(|next| next.first) {
            Some(next) => self.read_checkpoint(token, next),
            // Another file has started in the meantime. The next page lists both.
            None if !self.is_last(&self.listings.0[&token].left[0]) => self.finish(token),
            None => {
                let applied = &self.node.applied;
                self.add_file(token, applied.complete_position(), applied);
                self.finish(token);
            }
        }
    }

    pub(crate) fn checkpoint_read(&mut self, token: u64, state: Option<Box<Checkpoint>>) {
        let Some(listing) = self.listings.0.get_mut(&token) else {
            return;
        };
        match (state, &listing.before) {
            (Some(state), None) => listing.before = Some(state.applied.executed),
            (Some(state), Some(_)) => {
                self.add_file(token, state.applied.position, &state.applied);
            }
            // The file was purged in the meantime.
            (None, None) => listing.before = Some(self.node.applied.purged.clone()),
            (None, Some(_)) => {
                listing.left.pop_front();
                listing.before = Some(self.node.applied.purged.clone());
            }
        }
        self.read_last_rows(token);
    }

    /// Adds the first remaining file to the page, given its end position and the state there.
    fn add_file(&mut self, token: u64, position: u64, state: &Applied) {
        let executed = &state.executed;
        let skipped = self.node.applied.skipped.clone();
        let listing = self.listings.0.get_mut(&token).expect("it is being made");
        let before = listing.before.replace(executed.clone()).unwrap_or_default();
        let mut gtids = executed.minus(&before);
        gtids.subtract(&skipped);
        let file = listing.left.pop_front().expect("its end was asked for");
        listing.files.push(ListedFile {
            file,
            bytes: position,
            gtids,
            last_commit_us: listing.last_commit_us.take(),
            commit_times: state.commit_times,
        });
    }

    fn finish(&mut self, token: u64) {
        let listing = self.listings.0.remove(&token).expect("it is being made");
        if injected(Bug::ListingKept) {
            self.listings.0.insert(token, Listing::default());
        }
        let (files, next) = (listing.files, listing.left.front().map(|file| file.first));
        self.out
            .push_back(Effect::Admin(AdminEffect::Files { token, files, next }));
    }
}
