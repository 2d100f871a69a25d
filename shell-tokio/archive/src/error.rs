//! Defines the errors of the archive's storage.

use std::io;
use std::path::PathBuf;

use kingbus_api::refusal::Refusal;
use kingbus_archive::error::FileError;
use kingbus_base::invalid::InvalidValue;
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_store::disk::error::DiskError;

/// Why the archive cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("Cannot {action} in {url}: {fault}")]
    Request {
        action: String,
        url: String,
        fault: ObjectFault,
    },
    #[error(transparent)]
    Content(#[from] Box<FileError>),
    #[error(transparent)]
    Setting(#[from] InvalidValue),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Node(#[from] Refusal),
    #[error("{reason}")]
    InaccessibleManifest { reason: String },
    #[error(
        "The archive {url} is empty although this cluster has archived before: mount it. To start a new \
         archive, run `kingbus consumers remove {ARCHIVE}`"
    )]
    Empty { url: String },
    #[error("{error}. The backup is still listed as usable: {also}")]
    Unmarked {
        error: Box<ArchiveError>,
        also: Box<ArchiveError>,
    },
    #[error("{backup} was removed while it was running")]
    Removed { backup: String },
    #[error("Cannot open the archive {url}: {why}")]
    Open { url: String, why: InvalidValue },
    #[error("{url} is not a valid path")]
    InvalidPath { url: String },
    #[error("The archive directory {directory} does not exist: mount it or create it")]
    NotMounted { directory: PathBuf },
    #[error(
        "{readers} clients are already reading the archive through this node. Try again later."
    )]
    Busy { readers: usize },
}

impl ArchiveError {
    /// Whether data is missing or corrupt. After any other error, a retry or another node may succeed.
    pub fn is_lost(&self) -> bool {
        match self {
            ArchiveError::Request { fault, .. } => matches!(
                fault,
                ObjectFault::Missing
                    | ObjectFault::Corrupt { .. }
                    | ObjectFault::Undecodable
                    | ObjectFault::CorruptOrEncrypted
            ),
            ArchiveError::Content(_) => true,
            ArchiveError::Unmarked { error, .. } => error.is_lost(),
            _ => false,
        }
    }

    pub fn is_cold(&self) -> bool {
        matches!(
            self,
            ArchiveError::Request {
                fault: ObjectFault::Cold,
                ..
            }
        )
    }
}

/// Why a request to the storage has failed.
#[derive(Debug, thiserror::Error)]
pub enum ObjectFault {
    #[error("{reason}")]
    Storage { reason: String },
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("this version cannot decode it")]
    Undecodable,
    #[error("it is corrupt, or encrypted with a key that is not in the key file")]
    CorruptOrEncrypted,
    #[error("compression failed")]
    Compression,
    #[error("the responses are truncated")]
    Truncated,
    #[error("it is corrupt after {read} of {all} bytes")]
    Corrupt { read: u64, all: u64 },
    #[error("it was corrupted in transit. Try again")]
    CorruptInTransit,
    #[error("the object is missing")]
    Missing,
    #[error("the object is in a cold storage class. Restore it with the provider's tools first")]
    Cold,
    #[error("add the key with the fingerprint {needed} to archive.key_file")]
    UnknownKey { needed: String },
    #[error("the listing was interrupted")]
    Interrupted,
    #[error("it describes different binlog. Give each cluster its own archive.url")]
    OtherBinlog,
    #[error("another program's object has this name. Move it elsewhere")]
    Foreign,
    #[error("it was stored corrupt: {why}")]
    StoredCorrupt { why: String },
    #[error("it has disappeared since the listing")]
    Disappeared,
    #[error("{reason}")]
    Manifest { reason: String },
}

impl From<&object_store::Error> for ObjectFault {
    fn from(error: &object_store::Error) -> ObjectFault {
        ObjectFault::Storage {
            reason: crate::bucket::reason(error),
        }
    }
}
