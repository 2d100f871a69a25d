//! Defines the errors of reading binlog files and manifests.

use kingbus_api::dump_errors::{POSITION_PAST_END, hole_text, inside_of_event_text};
use kingbus_binlog::event::EventError;
use kingbus_binlog::event::boundary::BoundaryError;
use kingbus_binlog::gtid::{Gtid, GtidSet};
use kingbus_source::Failure;

/// Why the content of a binlog file is refused. It is boxed, because every event returns a `Result`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FileError {
    #[error("at position {position}: duplicate transaction {gtid}")]
    Duplicate { position: u64, gtid: Gtid },
    #[error("it contains the GTIDs '{found}' instead of '{expected}'")]
    WrongGtids { found: GtidSet, expected: GtidSet },
    #[error("it repeats the GTIDs {again}")]
    Repeats { again: GtidSet },
    #[error("the GTIDs {missing} are missing before it")]
    Gap { missing: GtidSet },
    /// The file alone cannot show whether the files before it have what it omits.
    #[error(
        "events are missing before position {position}. If kingbus wrote this file after a failover or \
         `--after latest`, import the cluster's archive instead, whose manifests account for the gap. \
         Otherwise, import the server's complete file"
    )]
    Hole { position: u64 },
    #[error(
        "at position {position}: duplicate transaction {gtid}; import the files of one server only"
    )]
    MixedServers { position: u64, gtid: Gtid },
    #[error("an earlier file with the GTIDs {missing} is missing")]
    MissingFile { missing: GtidSet },
    #[error("{0}")]
    Refused(Failure),
    #[error("{name} in the archive does not match its manifest. Run `kingbus verify`.")]
    ManifestMismatch { name: String },
    #[error("{POSITION_PAST_END}")]
    PastEnd,
    #[error("{}", hole_text(name, *next))]
    StartInHole { name: String, next: u64 },
    #[error("{}", inside_of_event_text(name, *from, *next))]
    StartInEvent { name: String, from: u64, next: u64 },
    #[error("it is truncated in transaction {gtid}, which starts at position {position}")]
    TruncatedTransaction { gtid: Gtid, position: u64 },
    #[error("it is truncated near position {position}")]
    Truncated { position: u64 },
    #[error(
        "it is encrypted by MySQL; fetch it with `mysqlbinlog --read-from-remote-server --raw`"
    )]
    Encrypted,
    #[error("it is not a binlog file")]
    NotBinlog,
    #[error("at position {position}: {fault}")]
    Event { position: u64, fault: EventFault },
}

/// What is wrong with one event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EventFault {
    #[error("invalid event header")]
    Header,
    #[error("bytes are missing inside a transaction")]
    Hole,
    #[error("a second format description: this is a relay log, or several files in one")]
    SecondFormat,
    #[error("transaction without a GTID; start with a file written under gtid_mode=ON")]
    NoGtid,
    #[error("transaction {gtid} is incomplete")]
    Incomplete { gtid: Gtid },
    #[error("event checksum mismatch")]
    Checksum,
    #[error("{0}")]
    Malformed(EventError),
    #[error("{0}")]
    Boundary(BoundaryError),
}

impl EventFault {
    pub(crate) fn at(self, position: u64) -> Box<FileError> {
        Box::new(FileError::Event {
            position,
            fault: self,
        })
    }
}

/// Why a manifest cannot be right.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ManifestError {
    #[error("it is a copy of {original}")]
    Misnamed { original: String },
    #[error("no binlog file has {bytes} bytes and {transactions} transactions")]
    TooLarge { bytes: u64, transactions: u64 },
    #[error("its parts do not add up to {bytes} bytes")]
    PartSizes { bytes: u64 },
}
