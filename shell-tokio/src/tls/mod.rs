//! Provides the rustls helpers shared by source, client and peer connections.

mod authority;
mod certificate;
mod client;
mod peer_certificates;
mod server;
mod stream;

use std::io;
use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CertificateError, RootCertStore};

pub use self::authority::Authority;
pub use self::certificate::{Validity, subject};
pub use self::client::{Given, encrypt};
pub use self::peer_certificates::PeerCertificates;
pub use self::server::{acceptor, acceptor_of, check_authorities};
pub use self::stream::Stream;
use crate::os::timestamp::seconds_text;
use crate::secret::Secret;

/// The first byte of a connection that starts with TLS: a handshake record (RFC 8446, 5.1).
pub const HANDSHAKE: u8 = 0x16;

/// Returns the rustls crypto provider.
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(aws_lc_rs::default_provider())
}

/// Parses the certificates in a PEM text. Fails if there are none.
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, pem::Error> =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found =
        found.map_err(|error| format!("holds a certificate that cannot be read: {error}"))?;
    match found.is_empty() {
        true => Err("holds no certificate: one begins with -----BEGIN CERTIFICATE-----".to_owned()),
        false => Ok(found),
    }
}

/// Parses the CA certificates in a PEM text.
fn roots_of(text: &str) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(text)? {
        let added = roots.add(certificate);
        added.map_err(|error| format!("holds what is no authority: {error}"))?;
    }
    Ok(Arc::new(roots))
}

/// Parses the private key in a PEM text.
pub fn private_key(text: &Secret) -> Result<PrivateKeyDer<'static>, String> {
    if text.reveal().contains("ENCRYPTED") {
        let text = "holds a key with a passphrase: write it without one, with `openssl pkey`";
        return Err(text.to_owned());
    }
    PrivateKeyDer::from_pem_slice(text.reveal().as_bytes())
        .map_err(|_| "holds no private key: one begins with -----BEGIN PRIVATE KEY-----".to_owned())
}

/// Explains why a TLS handshake failed.
pub fn reason(error: &io::Error) -> String {
    if let Some(text) = wrong_certificate(error) {
        return text;
    }
    let inner = error.get_ref();
    match inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        Some(other) => other.to_string(),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            "it closed the connection during the handshake: it may have no TLS 1.2".to_owned()
        }
        None => error.to_string(),
    }
}

/// Describes the problem with the peer's certificate, if that caused the failure.
pub fn wrong_certificate(error: &io::Error) -> Option<String> {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    match inner {
        Some(rustls::Error::InvalidCertificate(wrong)) => Some(certificate_reason(wrong)),
        Some(_) | None => None,
    }
}

/// Describes how to connect, if a client's handshake failed because its TLS is too old.
pub fn outdated_client(error: &io::Error) -> Option<&'static str> {
    use rustls::PeerIncompatible as Missing;
    // Clients from before TLS 1.2 send no signature algorithms, which rustls may notice first.
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::PeerIncompatible(
            Missing::Tls12NotOffered
            | Missing::Tls12NotOfferedOrEnabled
            | Missing::SignatureAlgorithmsExtensionRequired
            | Missing::NoCipherSuitesInCommon
            | Missing::NoKxGroupsInCommon,
        ) => Some(
            "its TLS is too old: kingbus requires TLS 1.2 or later with ECDHE, which MySQL 5.6 and yaSSL \
             builds of 5.7 do not have. Upgrade it to 5.7.28 or later, or connect without TLS: \
             --ssl-mode=DISABLED for mysql and mysqlbinlog, MASTER_SSL=0 for a replica",
        ),
        _ => None,
    }
}

/// Describes a certificate error and how to fix it.
pub fn certificate_reason(wrong: &CertificateError) -> String {
    match wrong {
        CertificateError::ExpiredContext { not_after, .. } => format!(
            "its certificate was good until {} UTC: renew it there",
            seconds_text(not_after.as_secs())
        ),
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "its certificate is good from {} UTC on: look at the clocks",
            seconds_text(not_before.as_secs())
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate is of another authority than ssl_ca says".to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "its certificate names no host (subjectAltName), so ssl_mode = verify_identity cannot be had: \
             take verify_ca, or give the server such a certificate"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "its certificate is for {}: name the source as one of them, or take ssl_mode = verify_ca",
            presented.join(", ")
        ),
        other => match other.to_string() {
            text if text.contains("UnsupportedCertVersion") => {
                "its certificate is of X.509 version 1: make one with extensions (openssl x509 -req -extfile)"
                    .to_owned()
            }
            text => format!("its certificate cannot be used: {text}"),
        },
    }
}

#[cfg(test)]
mod tests {
    use rustls::OtherError;

    use super::*;

    /// `openssl x509 -req` creates such certificates by default, and MySQL accepts them.
    #[test]
    fn certificates_without_extensions_are_explained() {
        let wrong = OtherError(Arc::new(io::Error::other("UnsupportedCertVersion")));
        let wrong = rustls::Error::InvalidCertificate(CertificateError::Other(wrong));
        let text = wrong_certificate(&io::Error::other(wrong)).expect("of the certificate");
        assert!(text.contains("-extfile"), "{text}");
    }
}
