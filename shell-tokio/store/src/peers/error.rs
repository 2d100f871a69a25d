//! Defines the errors of connections between nodes.

use std::io;

use kingbus_base::types::NodeId;

use crate::peers::handshake::HandshakeError;

/// Why a connection between two nodes has failed.
#[derive(Debug, thiserror::Error)]
pub enum PeerError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("{0}")]
    Handshake(HandshakeError),
    #[error("{reason}")]
    Tls { reason: String },
    #[error("{0}")]
    Certificate(rustls::Error),
    #[error("it presented no certificate")]
    NoCertificate,
    #[error("`{name}` is not a valid name for a certificate")]
    HostName { name: String },
    #[error("its certificate is valid only for {names}")]
    WrongName { names: String },
    #[error("the handshake timed out")]
    HandshakeTimeout,
    #[error("too many peer connections")]
    TooMany,
    #[error("node {peer}: {reason}")]
    Lost { peer: NodeId, reason: String },
    #[error("it does not use TLS, so it is not a kingbus node of a supported version")]
    Plaintext,
    #[error("timed out")]
    Timeout,
}
