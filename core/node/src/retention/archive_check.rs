//! Has the shell verify the archived copies of the files that a purge is about to delete.
//!
//! If a copy is lost or corrupt, the shell moves the archive's position back before it answers. The
//! file is then pinned like any other that is not archived.

use kingbus_api::refusal::ErrorCode;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Tick};
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_log::state::index::BinlogFile;
use serde::Serialize;

use super::{PurgeRequest, RetentionHandler, Stage};
use crate::config::REQUEST_MS_MAX;
use crate::io::{AdminEffect, Effect};

/// How long a purge waits. The shell continues after that, so a later attempt finds less to verify.
const WAIT_MS: u64 = REQUEST_MS_MAX * 7 / 10;

/// A purge that waits for the verification.
#[derive(Debug, Serialize)]
pub(super) struct ArchiveCheck {
    pub(super) request: PurgeRequest,
    /// The first file that the purge keeps.
    file: BinlogFile,
    /// The files before this entry are verified.
    before: Index,
    until: Tick,
}

impl RetentionHandler<'_> {
    /// Purges everything before `file`, once the files that are recorded as archived are verified.
    pub(super) fn verify_and_purge(&mut self, request: PurgeRequest, file: BinlogFile) {
        let before = self.archived_before().min(file.first);
        let is_needed = self.node.config.options.has_archive && before > self.node.applied.first();
        if !is_needed || injected(Bug::ArchiveNotVerified) {
            return self.read_checkpoint_before(request, file);
        }
        self.out
            .push_back(Effect::Admin(AdminEffect::VerifyArchive { before }));
        self.retention.stage = Stage::ArchiveCheck(Box::new(ArchiveCheck {
            request,
            file,
            before,
            until: self.node.now.after_ms(WAIT_MS),
        }));
    }

    /// Handles the shell's answer. An error also ends a later check, which covers the same files.
    pub(crate) fn archive_verified(&mut self, before: Index, error: Option<String>) {
        if let Some(check) = self.take_check(|check| check.before <= before || error.is_some()) {
            self.finish_check(check, error);
        }
    }

    /// Ends a check that has not been answered in time.
    pub(super) fn expire_archive_check(&mut self) {
        let now = self.node.now;
        let Some(check) = self.take_check(|check| check.until < now) else {
            return;
        };
        match (self.health.archive_error(), &check.request) {
            (Some(error), _) => self.finish_check(check, Some(error.to_owned())),
            (None, _) if self.node.is_short_of_space() => {
                self.finish_check(check, Some("it is still in progress".to_owned()));
            }
            (None, PurgeRequest::Limit(_)) => {}
            (None, PurgeRequest::File { .. } | PurgeRequest::Time { .. }) => {
                let text = "The archived copies of these files are still being verified. Repeat the \
                            purge in a moment.";
                self.fail(check.request, ErrorCode::InProgress, text);
            }
        }
    }

    fn finish_check(&mut self, check: ArchiveCheck, error: Option<String>) {
        let is_rewound = self.archived_before() < check.before;
        if !is_rewound && (error.is_none() || !self.node.config.options.requires_archive) {
            return self.read_checkpoint_before(check.request, check.file);
        }
        let text = format!(
            "The binlog before {} is retained because its archived copy could not be verified: {}",
            check.file.name,
            error.as_deref().unwrap_or("it has to be uploaded again")
        );
        self.fail(check.request, ErrorCode::PurgeBlocked, &text);
    }

    fn take_check(&mut self, is_over: impl Fn(&ArchiveCheck) -> bool) -> Option<ArchiveCheck> {
        match std::mem::take(&mut self.retention.stage) {
            Stage::ArchiveCheck(check) if is_over(&check) => Some(*check),
            other => {
                self.retention.stage = other;
                None
            }
        }
    }

    /// Returns the first entry that the Raft log does not record as archived.
    pub(super) fn archived_before(&self) -> Index {
        let archive = self.node.applied.catalog.consumers.get(ARCHIVE);
        archive.map_or(Index(0), |archive| archive.entry)
    }
}
