//! Defines the errors of reading and writing the log.

/// Why the segments or the index could not be read or written.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("{0}")]
    Disk(Box<dyn std::error::Error + Send + Sync>),
    #[error("{0}")]
    Index(Box<dyn std::error::Error + Send + Sync>),
    #[error("wrong record length")]
    WrongLength,
    #[error("the index is missing entries {from} to {to}")]
    MissingEntries { from: u64, to: u64 },
    #[error("record header checksum mismatch")]
    HeaderChecksum,
    #[error("record body checksum mismatch")]
    BodyChecksum,
    #[error("truncated record")]
    Truncated,
    #[error("misdirected record")]
    Misdirected,
    #[error("the record does not match the index")]
    IndexMismatch,
    #[error("misdirected record, or wrong record length")]
    WrongSpan,
    #[error("cannot rebuild the index: {what}")]
    Rebuild { what: String },
}
