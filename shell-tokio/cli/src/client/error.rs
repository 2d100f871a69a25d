//! Defines why a request to the admin port failed.

use std::time::Duration;

use kingbus_api::refusal::{ErrorCode, Refusal};
use reqwest::StatusCode;

/// A failed request. Its message suggests a fix where there is one.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClientError {
    #[error("{0}")]
    Refused(Refusal),
    #[error(
        "no leader accepted the request within {} s. Check for quorum with `kingbus status`",
        .waited.as_secs()
    )]
    NoLeader { waited: Duration },
    #[error(
        "cannot reach kingbus at {address}: {reason}. Check that `kingbus serve` is running, or \
         give its admin address with --admin or KINGBUS_ADMIN"
    )]
    Unreachable { address: String, reason: String },
    #[error(
        "{address} did not confirm the request: {reason}. It may still take effect, so check before you \
         repeat it"
    )]
    Unconfirmed { address: String, reason: String },
    #[error(
        "{address} does not support TLS, so no request was sent. Check that it is the admin port"
    )]
    NoTls { address: String },
    #[error("cannot verify {address}, so no request was sent: {reason}")]
    Unverified { address: String, reason: String },
    #[error("the admin token contains a newline or another control character")]
    InvalidToken,
    #[error("{address} rejected the token. Check that it is that node's admin.token")]
    TokenRejected { address: String },
    #[error(
        "{address} requires a token. Pass its admin.token with --token-file FILE or \
         KINGBUS_ADMIN_TOKEN{hint}"
    )]
    TokenRequired { address: String, hint: String },
    #[error("{address} is not a kingbus admin port")]
    NotAdminPort { address: String },
    #[error("{address} responded with HTTP status {status}")]
    ServerError { address: String, status: StatusCode },
    #[error("{address} responded with HTTP status {status}")]
    UnexpectedStatus { address: String, status: u16 },
    #[error("invalid response from {address}: {reason}")]
    InvalidResponse { address: String, reason: String },
    #[error("the stream from {address} was interrupted: {reason}")]
    StreamInterrupted { address: String, reason: String },
    #[error("cannot parse the response; the node may run another version: {0}")]
    Incompatible(serde_json::Error),
}

impl ClientError {
    /// Returns the node's error code, or the closest one for a failure on this side.
    pub(crate) fn code(&self) -> ErrorCode {
        match self {
            ClientError::Refused(refusal) => refusal.code,
            ClientError::NoLeader { .. } => ErrorCode::NoLeader,
            ClientError::TokenRejected { .. } | ClientError::TokenRequired { .. } => {
                ErrorCode::Unauthorized
            }
            ClientError::Unconfirmed { .. } => ErrorCode::Timeout,
            ClientError::Incompatible(_) => ErrorCode::Rejected,
            ClientError::Unreachable { .. }
            | ClientError::NoTls { .. }
            | ClientError::Unverified { .. }
            | ClientError::InvalidToken
            | ClientError::NotAdminPort { .. }
            | ClientError::ServerError { .. }
            | ClientError::UnexpectedStatus { .. }
            | ClientError::InvalidResponse { .. }
            | ClientError::StreamInterrupted { .. } => ErrorCode::Unavailable,
        }
    }
}
