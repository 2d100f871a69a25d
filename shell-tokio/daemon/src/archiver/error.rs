//! Defines the errors of archiving and verifying binlog.

use kingbus_api::refusal::Refusal;
use kingbus_archive::Conflict;
use kingbus_archive::error::FileError;
use kingbus_archive_storage::{ArchiveError, ObjectFault};
use kingbus_mysql_port::local_dump::Ended;
use kingbus_node::protection::NO_ARCHIVE_KEY;

/// Why binlog could not be archived or verified.
#[derive(Debug, thiserror::Error)]
pub(super) enum ArchiverError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error(transparent)]
    Upload(#[from] ObjectFault),
    #[error(transparent)]
    Content(#[from] Box<FileError>),
    #[error(transparent)]
    Dump(#[from] Ended),
    #[error(transparent)]
    Node(#[from] Refusal),
    #[error("Cannot store {file} in {url}: {cause}")]
    Store {
        file: String,
        url: String,
        cause: Box<ArchiverError>,
    },
    #[error("Cannot store binlog in {url}: {conflict}")]
    Conflict { url: String, conflict: Conflict },
    #[error("Nothing is archived: {NO_ARCHIVE_KEY}")]
    NoKey,
    #[error("Cannot record the archive's position: {0}")]
    Position(Refusal),
    #[error("the archived copy of {file} is missing or corrupt")]
    Unverified { file: String },
}
