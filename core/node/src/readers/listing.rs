//! Lists the stored binlog files for operators, with their names, sizes and GTIDs.

use std::collections::{BTreeMap, VecDeque};

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::index::{BinlogFile, Checkpoint, Content, Row};
use serde::Serialize;

use crate::Node;
use crate::config::{FILES_READ_MAX, REQUESTS_MAX};
use crate::port::{AdminEffect, DiskEffect, Effect, ListedFile};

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

impl Node {
    pub(crate) fn list_files(&mut self, token: u64, from: Index) {
        if let Some(text) = self.lacks_index() {
            return self.refuse_request(token, ErrorCode::Unavailable, &text);
        }
        if self.listings.count() >= REQUESTS_MAX {
            return self.refuse_request(
                token,
                ErrorCode::TooManyRequests,
                "too many lists are being made; try again later",
            );
        }
        self.listings.0.insert(token, Listing::default());
        let from = from.max(self.applied.first());
        self.ask_for_listing(token, |question| DiskEffect::ReadFiles {
            token: question,
            from,
            files_max: FILES_READ_MAX,
        });
    }

    pub(crate) fn listing_found(&mut self, token: u64, mut files: Vec<BinlogFile>) {
        // After a restart, the index may extend beyond what is known to be committed.
        files.retain(|file| file.first <= self.applied.index);
        let begins = self.applied.base.as_ref().map(|base| base.first());
        let Some(listing) = self.listings.0.get_mut(&token) else {
            return;
        };
        listing.left = files.into();
        let Some(first) = listing.left.front().map(|file| file.first) else {
            return self.end_listing(token);
        };
        if Some(first) == begins {
            listing.before = Some(self.applied.purged.clone());
            return self.ask_commits(token);
        }
        self.ask_state(token, first);
    }

    /// Reads the checkpoint at the boundary between a file and the previous one.
    fn ask_state(&mut self, token: u64, begins: Index) {
        let at = Index(begins.0 - 1);
        self.ask_for_listing(token, |question| DiskEffect::ReadCheckpoint {
            token: question,
            at,
        });
    }

    /// Reads the last entries of the first remaining file.
    fn ask_commits(&mut self, token: u64) {
        let listing = &self.listings.0[&token];
        let Some(file) = listing.left.front() else {
            return self.end_listing(token);
        };
        let next = listing.left.get(1).map(|next| next.first);
        if next.is_none() && !self.is_last(file) {
            // The last file of a full page becomes the first of the next page.
            return self.end_listing(token);
        }
        let to = next.unwrap_or_else(|| self.applied.visible().next());
        let from = Index(to.0.saturating_sub(LAST_ROWS)).max(file.first);
        if from >= to {
            return self.commits_found(token, &[]);
        }
        self.ask_for_listing(token, |question| DiskEffect::ReadRows {
            token: question,
            from,
            to,
            rows_max: LAST_ROWS as usize,
        });
    }

    fn is_last(&self, file: &BinlogFile) -> bool {
        let end = self.applied.file.as_ref();
        end.is_some_and(|end| end.ordinal == file.ordinal)
    }

    pub(crate) fn commits_found(&mut self, token: u64, rows: &[Row]) {
        let Some(listing) = self.listings.0.get_mut(&token) else {
            return;
        };
        let commits = rows.iter().filter_map(|row| match &row.content {
            Content::Chunk(chunk) if !chunk.void => Some(chunk.commits.1),
            Content::Chunk(_) | Content::Command | Content::Members | Content::Empty => None,
        });
        listing.last_commit_us = commits.max().filter(|us| *us > 0);
        match listing.left.get(1).map(|next| next.first) {
            Some(next) => self.ask_state(token, next),
            // Another file has started in the meantime. The next page lists both.
            None if !self.is_last(&self.listings.0[&token].left[0]) => self.end_listing(token),
            None => {
                let (position, executed) = (
                    self.applied.complete_position(),
                    self.applied.executed.clone(),
                );
                self.list(token, position, &executed);
                self.end_listing(token);
            }
        }
    }

    pub(crate) fn state_listed(&mut self, token: u64, state: Option<Box<Checkpoint>>) {
        let Some(listing) = self.listings.0.get_mut(&token) else {
            return;
        };
        match (state, &listing.before) {
            (Some(state), None) => listing.before = Some(state.applied.executed),
            (Some(state), Some(_)) => {
                self.list(token, state.applied.position, &state.applied.executed);
            }
            // The file was purged in the meantime.
            (None, None) => listing.before = Some(self.applied.purged.clone()),
            (None, Some(_)) => {
                listing.left.pop_front();
                listing.before = Some(self.applied.purged.clone());
            }
        }
        self.ask_commits(token);
    }

    /// Adds the first remaining file to the page, given its end position and the executed GTIDs at
    /// that point.
    fn list(&mut self, token: u64, position: u64, executed: &GtidSet) {
        let skipped = self.applied.skipped.clone();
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
        });
    }

    fn end_listing(&mut self, token: u64) {
        let listing = self.listings.0.remove(&token).expect("it is being made");
        if injected(Bug::ListingKept) {
            self.listings.0.insert(token, Listing::default());
        }
        let (files, next) = (listing.files, listing.left.front().map(|file| file.first));
        self.out
            .push_back(Effect::Admin(AdminEffect::Files { token, files, next }));
    }
}
