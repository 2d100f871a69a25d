//! Shares the core's [`KnownServers`] between all connections of this process.
//!
//! It is global so that no connection, such as a test or `doctor`, can send a stored password without it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::os::TcpStream;
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::{self, Stream, TlsError};
use kingbus_source::trust::{KnownServers, Trust};

static KNOWN: Mutex<KnownServers> = Mutex::new(KnownServers::EMPTY);

pub fn lock() -> MutexGuard<'static, KnownServers> {
    KNOWN.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Upgrades a connection to TLS, and judges the server's certificate.
pub async fn encrypt(
    stream: TcpStream,
    server: &SourceDefinition,
    keys: &Keys,
) -> Result<(Stream, Trust), TlsError> {
    let (stream, issuer) = tls::encrypt(stream, &server.host, &server.encryption, keys).await?;
    Ok((stream, lock().judge(&server.server(), issuer)))
}
