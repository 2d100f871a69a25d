//! Defines why a table or a whole server is not checked.

use kingbus_cdc::snapshot::error::ReadError;
use kingbus_cdc::snapshot::reader::{INTERRUPTED, NO_TABLE, OUTDATED};
use kingbus_mysql::SessionError;

use crate::world::Side;

/// Why a comparison cannot continue. Each text is a clause.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A connection or a request to the cluster has failed.
    #[error("{0}")]
    Io(String),
    #[error("{side} reports error {code}: {message}")]
    Server {
        side: Side,
        code: u16,
        message: String,
    },
    #[error("its definition keeps changing")]
    Outdated,
    #[error(
        "the source kept logging writes in statement format, which can hide a difference. Set \
         binlog_format = ROW, or wait until the tool that sends them has finished"
    )]
    Statements,
    /// Why one table cannot be read.
    #[error("{0}")]
    Unreadable(String),
    #[error(
        "the replica has applied nothing for {seconds} s, and is missing {missing:.200}. Check its \
         replication, or raise --timeout"
    )]
    ReplicaStalled { missing: String, seconds: u64 },
    #[error("commits on the source have been blocked for {0} s. Check `kingbus status`")]
    SourceStalled(u64),
    #[error(
        "kingbus has not received the source's transactions within {0} s. Check `kingbus status`"
    )]
    ClusterStalled(u64),
    #[error("the source has changed, or is changing. Run the comparison again")]
    SourceChanged,
    #[error("that server is the source, or has its identity")]
    IsSource,
    #[error("one of the servers runs MySQL, and the other MariaDB")]
    OtherFlavor,
    #[error("the account may not read {tables} on {side}. Grant SELECT, or narrow --tables")]
    Denied { side: Side, tables: String },
    #[error("--tables: {0}")]
    Tables(String),
}

/// What an error ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// The table can be tried again.
    Attempt,
    Table,
    /// No other table will succeed, unless the connection returns.
    Connection,
    Comparison,
}

impl Error {
    pub(crate) fn of(side: Side, error: SessionError) -> Error {
        match error {
            SessionError::Rejected { code, message, .. } => Error::Server {
                side,
                code,
                message,
            },
            other => Error::Io(other.to_string()),
        }
    }

    pub(crate) fn scope(&self) -> Scope {
        match self {
            Error::Outdated | Error::Statements => Scope::Attempt,
            Error::Server { code, .. } if NO_TABLE.contains(code) || OUTDATED.contains(code) => {
                Scope::Attempt
            }
            Error::Server { code, .. } if INTERRUPTED.contains(code) => Scope::Attempt,
            Error::Server { .. } | Error::Unreadable(_) => Scope::Table,
            Error::Io(_) => Scope::Connection,
            Error::ReplicaStalled { .. }
            | Error::SourceStalled(_)
            | Error::ClusterStalled(_)
            | Error::SourceChanged
            | Error::IsSource
            | Error::OtherFlavor
            | Error::Denied { .. }
            | Error::Tables(_) => Scope::Comparison,
        }
    }

    pub(crate) fn has_code(&self, codes: &[u16]) -> bool {
        matches!(self, Error::Server { code, .. } if codes.contains(code))
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        Error::Unreadable(match error {
            ReadError::Versioned { .. } => "it is system-versioned".to_owned(),
            ReadError::NoKey { .. } => {
                "it has no key and is not InnoDB, so a scan would block writes".to_owned()
            }
            other => other.to_string(),
        })
    }
}
