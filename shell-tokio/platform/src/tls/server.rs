//! Sets up TLS for replicas and other clients.

use std::net::IpAddr;
use std::ops::Deref;
use std::sync::Arc;

use kingbus_api::input::bare_host;
use kingbus_base::invalid::InvalidValue;
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use sha2::{Digest, Sha256};
use tokio_rustls::TlsAcceptor;

use super::{Authority, certificates, private_key, provider, roots_of};
use crate::os;
use crate::secret::Secret;

/// An invalid TLS setting: its name and the problem.
type SettingError = (&'static str, String);

#[derive(Clone)]
pub struct Acceptor {
    inner: TlsAcceptor,
    /// The SHA-256 of its certificate.
    pub fingerprint: [u8; 32],
}

impl Deref for Acceptor {
    type Target = TlsAcceptor;

    fn deref(&self) -> &TlsAcceptor {
        &self.inner
    }
}

/// Builds an acceptor with a configured certificate. Clients may present a certificate issued by
/// `authorities`.
pub fn acceptor(
    certificate: &str,
    key: &Secret,
    authorities: Option<&str>,
) -> Result<Acceptor, SettingError> {
    let chain = certificates(certificate).map_err(|error| ("ssl_cert", error.to_string()))?;
    let key = private_key(key).map_err(|error| ("ssl_key", error.to_string()))?;
    with(chain, key, authorities)
}

/// Builds an acceptor with a certificate from the cluster's own CA, valid for this machine, the
/// addresses that it listens on, and the `advertised` hosts.
pub fn acceptor_of(
    authority: &Authority,
    listen: &str,
    advertised: &[&str],
    authorities: Option<&str>,
) -> Result<Acceptor, SettingError> {
    let (certificate, key) = authority.issue(&own_names(listen, advertised));
    // Like MySQL, send the CA too, so that another kingbus can record it.
    let ca = certificates(&authority.pem()).expect("it is a certificate");
    with([vec![certificate], ca].concat(), key, authorities)
}

fn own_names(listen: &str, advertised: &[&str]) -> Vec<String> {
    let host = listen.rsplit_once(':').map_or(listen, |(host, _)| host);
    let host = bare_host(host);
    let everywhere = host
        .parse::<IpAddr>()
        .is_ok_and(|address| address.is_unspecified());
    let mut names = vec![os::hostname(), "localhost".to_owned()];
    names.extend(["127.0.0.1", "::1"].map(str::to_owned));
    if everywhere {
        names.extend(os::local_addresses().iter().map(IpAddr::to_string));
    } else {
        names.push(host.to_owned());
    }
    let advertised = advertised.iter().map(|host| bare_host(host));
    names.extend(advertised.filter(|host| host.is_ascii()).map(str::to_owned));
    let mut seen = std::collections::BTreeSet::new();
    names.retain(|name| seen.insert(name.clone()));
    names
}

fn with(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    authorities: Option<&str>,
) -> Result<Acceptor, SettingError> {
    let verifier = match authorities {
        Some(text) => verifier(text).map_err(|error| ("ssl_ca", error.to_string()))?,
        None => WebPkiClientVerifier::no_client_auth(),
    };
    let fingerprint = Sha256::digest(chain.first().map_or(&[][..], |leaf| leaf)).into();
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("versions that the provider has")
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .map_err(|error| {
            let text = format!("does not match the certificate in ssl_cert: {error}");
            ("ssl_key", text)
        })?;
    Ok(Acceptor {
        inner: TlsAcceptor::from(Arc::new(config)),
        fingerprint,
    })
}

/// Checks that the CAs in `text` can be used to verify clients.
pub fn check_authorities(text: &str) -> Result<(), InvalidValue> {
    verifier(text).map(|_| ())
}

/// Builds a verifier for optional client certificates.
fn verifier(text: &str) -> Result<Arc<dyn ClientCertVerifier>, InvalidValue> {
    let roots = roots_of(text)?;
    WebPkiClientVerifier::builder_with_provider(roots, provider())
        .allow_unauthenticated()
        .build()
        .map_err(InvalidValue::new)
}

#[test]
fn certificate_covers_every_address_that_a_replica_may_be_given() {
    let names = own_names("0.0.0.0:3307", &["[fd00::1]", "kb1"]);
    let local = os::local_addresses();
    let expected = local
        .iter()
        .map(IpAddr::to_string)
        .chain(["fd00::1", "kb1"].map(str::to_owned));
    assert!(
        !local.is_empty() && expected.into_iter().all(|name| names.contains(&name)),
        "{names:?}"
    );
}
