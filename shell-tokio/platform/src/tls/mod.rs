//! Provides the rustls helpers shared by source, client and peer connections.

mod authority;
mod certificate;
mod client;
mod issuer;
mod peer_certificates;
mod server;
mod stream;

use std::io;
use std::sync::Arc;

use kingbus_base::invalid::InvalidValue;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::pem::{self, PemObject};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{CertificateError, RootCertStore};

pub use self::authority::Authority;
pub use self::certificate::{Validity, subject};
pub use self::client::{Given, TlsError, check_source, encrypt};
pub use self::peer_certificates::PeerCertificates;
pub use self::server::{Acceptor, acceptor, acceptor_of, check_authorities};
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
pub fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, InvalidValue> {
    // The files that MySQL generates end with a NUL, which would hide the next certificate of a bundle.
    let text = text.replace('\0', "");
    let found: Result<Vec<_>, pem::Error> =
        CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    let found = found
        .map_err(|error| InvalidValue::new(format!("contains an invalid certificate: {error}")))?;
    match found.is_empty() {
        true => Err(InvalidValue::new(
            "contains no certificate; expected -----BEGIN CERTIFICATE-----",
        )),
        false => Ok(found),
    }
}

/// Parses the CA certificates in a PEM text.
fn roots_of(text: &str) -> Result<Arc<RootCertStore>, InvalidValue> {
    let mut roots = RootCertStore::empty();
    for certificate in certificates(text)? {
        let added = roots.add(certificate);
        added.map_err(|error| {
            InvalidValue::new(format!("contains an invalid CA certificate: {error}"))
        })?;
    }
    Ok(Arc::new(roots))
}

/// Parses the private key in a PEM text.
pub fn private_key(text: &Secret) -> Result<PrivateKeyDer<'static>, InvalidValue> {
    if text.reveal().contains("ENCRYPTED") {
        let text = "contains a passphrase-protected key. Remove the passphrase with `openssl pkey`";
        return Err(InvalidValue::new(text));
    }
    PrivateKeyDer::from_pem_slice(text.reveal().as_bytes()).map_err(|_| {
        InvalidValue::new("contains no private key; expected -----BEGIN PRIVATE KEY-----")
    })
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
            "it closed the connection during the handshake, and may not support TLS 1.2".to_owned()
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

/// Lists a certificate's names, which rustls reports as `DnsName("db1")` or `IpAddress(10.0.0.1)`.
pub fn names(presented: &[String]) -> String {
    let names = presented.iter().map(|name| {
        let inner = name
            .split_once('(')
            .map_or(name.as_str(), |(_, inner)| inner);
        inner.trim_matches(['"', ')'])
    });
    names.collect::<Vec<_>>().join(", ")
}

/// Describes a certificate error and how to fix it.
pub fn certificate_reason(wrong: &CertificateError) -> String {
    match wrong {
        CertificateError::ExpiredContext { not_after, .. } => format!(
            "its certificate expired on {} UTC. Renew it",
            seconds_text(not_after.as_secs())
        ),
        CertificateError::NotValidYetContext { not_before, .. } => format!(
            "its certificate is not valid until {} UTC. Check the clocks of both hosts",
            seconds_text(not_before.as_secs())
        ),
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "its certificate was not issued by a CA in ssl_ca".to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } if presented.is_empty() => {
            "its certificate has no subjectAltName, which ssl_mode = verify_identity requires. Use \
             verify_ca, or reissue the certificate"
                .to_owned()
        }
        CertificateError::NotValidForNameContext { presented, .. } => format!(
            "its certificate is valid only for {}. Connect to one of these names, or use ssl_mode = \
             verify_ca",
            names(presented)
        ),
        other => match other.to_string() {
            text if text.contains("UnsupportedCertVersion") => {
                "its certificate is X.509 version 1. Reissue it with extensions (openssl x509 -req -extfile)"
                    .to_owned()
            }
            text => format!("its certificate is invalid: {text}"),
        },
    }
}

#[cfg(test)]
mod tests {
    use rustls::OtherError;

    use super::*;

    #[test]
    fn bundle_of_files_that_mysql_generated_has_all_certificates() {
        let made = rcgen::generate_simple_self_signed(["db1".to_owned()]).expect("a certificate");
        let bundle = format!("{}\0", made.cert.pem()).repeat(2);
        assert_eq!(certificates(&bundle).map(|all| all.len()), Ok(2));
    }

    /// `openssl x509 -req` creates such certificates by default, and MySQL accepts them.
    #[test]
    fn certificates_without_extensions_are_explained() {
        let wrong = OtherError(Arc::new(io::Error::other("UnsupportedCertVersion")));
        let wrong = rustls::Error::InvalidCertificate(CertificateError::Other(wrong));
        let text = wrong_certificate(&io::Error::other(wrong)).expect("of the certificate");
        assert!(text.contains("-extfile"), "{text}");
    }
}
