//! Defines the errors of an SQL session.

use std::io;
use std::time::Duration;

use kingbus_source::Failure;

/// What has gone wrong with a statement or its connection.
#[derive(Debug, thiserror::Error)]
pub enum SqlFault {
    #[error("error {code}: {message}")]
    Server { code: u16, message: String },
    #[error("no response within {} s", .0.as_secs())]
    Timeout(Duration),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Protocol(#[from] Failure),
    #[error("an unexpected response")]
    UnexpectedResponse,
    #[error("the server closed the connection")]
    Closed,
    #[error("cannot connect: {error}. Check the host and port, and that the server is running")]
    Connect { error: io::Error },
}

impl From<SqlFault> for Failure {
    fn from(fault: SqlFault) -> Failure {
        match fault {
            SqlFault::Protocol(failure) => failure,
            other => other.to_string().into(),
        }
    }
}

/// A failed call of a logged-in session.
#[derive(Debug, thiserror::Error)]
#[error("{address}: {fault}")]
pub struct SqlError {
    pub(crate) address: String,
    pub(crate) fault: Box<SqlFault>,
}

impl SqlError {
    /// Returns the error number, if the server has refused the statement.
    pub fn code(&self) -> Option<u16> {
        match *self.fault {
            SqlFault::Server { code, .. } => Some(code),
            _ => None,
        }
    }
}

impl From<SqlError> for Failure {
    fn from(error: SqlError) -> Failure {
        error.to_string().into()
    }
}
