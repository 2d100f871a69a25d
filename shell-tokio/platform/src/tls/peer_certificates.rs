//! Parses the certificates that an operator provides for connections between nodes.

use std::sync::Arc;

use rustls::RootCertStore;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;

use super::{certificates, private_key, provider};
use crate::secret::Secret;

/// Operator-provided peer certificates, in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerCertificates {
    /// The CAs of all nodes' certificates.
    pub ca: String,
    /// This node's certificate.
    pub certificate: String,
    /// The certificate's private key.
    pub key: Secret,
}

/// The CAs, this node's certificate chain and its key.
type Parsed = (
    Arc<RootCertStore>,
    Vec<CertificateDer<'static>>,
    PrivateKeyDer<'static>,
);

impl PeerCertificates {
    /// Parses the certificates and checks that the key matches. The error holds the setting and the
    /// problem.
    pub fn parse(&self) -> Result<Parsed, (&'static str, String)> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&self.ca).map_err(|error| ("ssl_ca", error.to_string()))? {
            let added = roots.add(certificate);
            added.map_err(|error| {
                (
                    "ssl_ca",
                    format!("contains an invalid CA certificate: {error}"),
                )
            })?;
        }
        let roots = Arc::new(roots);
        let chain =
            certificates(&self.certificate).map_err(|error| ("ssl_cert", error.to_string()))?;
        let key = private_key(&self.key).map_err(|error| ("ssl_key", error.to_string()))?;
        let wrong = |error: rustls::Error| {
            let text = format!("does not match the certificate in ssl_cert: {error}");
            ("ssl_key", text)
        };
        CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider()).map_err(wrong)?;
        Ok((roots, chain, key))
    }
}
