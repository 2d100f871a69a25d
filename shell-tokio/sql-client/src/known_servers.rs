//! Shares the core's [`KnownServers`] between all connections of this process.
//!
//! It is global so that no connection, such as a test or `doctor`, can send a stored password without it.

use std::sync::{Mutex, MutexGuard, PoisonError};

use kingbus_log::state::catalog::SourceDefinition;
use kingbus_platform::os::{self, TcpStream};
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::{self, Stream, TlsError, Validity};
use kingbus_source::trust::{Issuer, KnownServers, Trust};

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
    let verified = match issuer {
        Issuer::Verified => stream.peer_certificates(),
        Issuer::SelfSigned(_) | Issuer::Unknown => &[],
    };
    let validities = Validity::of_login(&server.encryption, verified);
    let mut warnings = validities.iter().map(|one| one.warning(os::unix_time()));
    let mut known = lock();
    known.set_expiry(&server.server(), warnings.find_map(|warning| warning));
    Ok((stream, known.judge(&server.server(), issuer)))
}
