//! Sets up TLS to the source, following the SSL modes of MySQL clients.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use kingbus_protocol::encryption::{Encryption, PublicKey, SslMode};
use kingbus_source::trust::Issuer;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, SignatureScheme};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use super::issuer::issuer;
use super::{Stream, certificates, private_key, provider, reason, roots_of};
use crate::os::TcpStream;
use crate::secret::{Keys, Secret, WrongSecret, rsa};

/// TLS handshake timeout.
const HANDSHAKE_MAX: Duration = Duration::from_secs(10);

/// The server name used when the host is not a valid certificate name.
const NAMELESS: &str = "source";

/// Why a connection to a server cannot be encrypted.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("{0}")]
    Secret(WrongSecret),
    #[error("{}", reason(.0))]
    Handshake(io::Error),
    #[error("{setting} {text}")]
    Setting { setting: &'static str, text: String },
    #[error("`{host}` is not a valid name for a certificate")]
    HostName { host: String },
    #[error("the server did not respond")]
    Timeout,
}

/// The operator's TLS settings for a source. Certificates and keys are in PEM format.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Given {
    /// `ssl_mode`.
    pub mode: Option<String>,
    /// `ssl_ca`.
    pub ca: Option<String>,
    /// `ssl_cert`.
    pub certificate: Option<String>,
    /// `ssl_key`.
    pub key: Option<Secret>,
    /// `public_key`.
    pub public_key: Option<String>,
    /// `get_public_key`.
    pub get_public_key: bool,
}

impl Given {
    /// Validates the settings and converts them to the form stored in the Raft log. The error holds
    /// the setting and the problem.
    pub fn encryption(&self, keys: &Keys) -> Result<Encryption, (&'static str, String)> {
        let key = self.key.as_ref().map(|key| keys.seal(key));
        let (ca, certificate) = (self.ca.clone(), self.certificate.clone());
        let mut encryption = Encryption::of_settings(self.mode.as_deref(), ca, certificate, key)?;
        encryption.public_key = match (&self.public_key, self.get_public_key) {
            (Some(_), true) => {
                let text = "conflicts with public_key; set only one of them";
                return Err(("get_public_key", text.to_owned()));
            }
            (Some(text), false) => PublicKey::Given(text.clone()),
            (None, true) => PublicKey::Fetched,
            (None, false) => PublicKey::None,
        };
        check_source(&encryption, keys)?;
        Ok(encryption)
    }

    /// Validates the settings.
    pub fn check(&self) -> Result<(), (&'static str, String)> {
        self.encryption(&Keys::new(&Secret::new(""))).map(|_| ())
    }
}

/// Checks that the certificates and keys can be used. The error holds the setting and the problem.
pub fn check_source(encryption: &Encryption, keys: &Keys) -> Result<(), (&'static str, String)> {
    if let PublicKey::Given(text) = &encryption.public_key {
        rsa::check_public_key(text).map_err(|error| ("public_key", error.to_string()))?;
    }
    let key = encryption
        .key
        .as_ref()
        .map(|key| keys.open(key))
        .transpose();
    let key = key.map_err(|wrong| ("ssl_key", wrong.to_string()))?;
    config(encryption, key.as_ref()).map(drop)
}

/// Upgrades a connection to the source at `host` to TLS, and returns what that has proved.
pub async fn encrypt(
    stream: TcpStream,
    host: &str,
    encryption: &Encryption,
    keys: &Keys,
) -> Result<(Stream, Issuer), TlsError> {
    let key = encryption.key.as_ref().map(|key| keys.open(key));
    let key = key.transpose().map_err(TlsError::Secret)?;
    let config = config(encryption, key.as_ref());
    let (config, verifier) =
        config.map_err(|(setting, text)| TlsError::Setting { setting, text })?;
    let name = match ServerName::try_from(host.to_owned()) {
        Err(_) if encryption.mode == SslMode::VerifyIdentity => {
            return Err(TlsError::HostName {
                host: host.to_string(),
            });
        }
        Err(_) => ServerName::try_from(NAMELESS).expect("a name"),
        Ok(name) => name,
    };
    let shaken = TlsConnector::from(Arc::new(config)).connect(name.clone(), stream);
    match timeout(HANDSHAKE_MAX, shaken).await {
        Ok(Ok(stream)) => {
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let issuer = verifier.issuer(chain, &name);
            Ok((Stream::Encrypted(Box::new(stream.into())), issuer))
        }
        Ok(Err(error)) => Err(TlsError::Handshake(error)),
        Err(_) => Err(TlsError::Timeout),
    }
}

/// Builds the client configuration. The error holds the setting and the problem.
fn config(
    encryption: &Encryption,
    key: Option<&Secret>,
) -> Result<(ClientConfig, Arc<Verifier>), (&'static str, String)> {
    let verifier = Arc::new(Verifier::new(encryption)?);
    let builder = ClientConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .expect("versions that the provider has")
        .dangerous()
        .with_custom_certificate_verifier(verifier.clone());
    let (Some(certificate), Some(key)) = (&encryption.certificate, key) else {
        return Ok((builder.with_no_client_auth(), verifier));
    };
    let chain = certificates(certificate).map_err(|error| ("ssl_cert", error.to_string()))?;
    let key = private_key(key).map_err(|error| ("ssl_key", error.to_string()))?;
    let config = builder.with_client_auth_cert(chain, key).map_err(|error| {
        let text = format!("does not match the certificate in ssl_cert: {error}");
        ("ssl_key", text)
    })?;
    Ok((config, verifier))
}

/// Verifies the source's certificate according to the SSL mode.
#[derive(Debug)]
struct Verifier {
    /// `None` disables verification, as in MySQL clients.
    authorities: Option<Arc<WebPkiServerVerifier>>,
    by_name: bool,
    /// Whether the server has proved that it has its certificate's key.
    has_key: AtomicBool,
}

impl Verifier {
    fn new(encryption: &Encryption) -> Result<Verifier, (&'static str, String)> {
        let verifies = encryption.mode >= SslMode::VerifyCa;
        let authorities = encryption.ca.as_ref().filter(|_| verifies);
        let authorities = authorities.map(|text| {
            let roots = roots_of(text).map_err(|error| error.to_string())?;
            let built = WebPkiServerVerifier::builder_with_provider(roots, provider());
            built.build().map_err(|error| error.to_string())
        });
        Ok(Verifier {
            authorities: authorities
                .transpose()
                .map_err(|error| ("ssl_ca", error.to_string()))?,
            by_name: encryption.mode == SslMode::VerifyIdentity,
            has_key: AtomicBool::new(false),
        })
    }

    fn issuer(&self, chain: &[CertificateDer<'_>], name: &ServerName<'_>) -> Issuer {
        if self.authorities.is_some() {
            Issuer::Verified
        } else if self.has_key.load(Ordering::Relaxed) {
            issuer(chain, name)
        } else {
            Issuer::Unknown
        }
    }

    /// Without verification, a certificate that rustls cannot read must not fail the handshake.
    fn signed(
        &self,
        checked: Result<HandshakeSignatureValid, Error>,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.has_key.store(checked.is_ok(), Ordering::Relaxed);
        match self.authorities {
            Some(_) => checked,
            None => Ok(HandshakeSignatureValid::assertion()),
        }
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(authorities) = &self.authorities else {
            return Ok(ServerCertVerified::assertion());
        };
        let verified = authorities.verify_server_cert(
            end_entity,
            intermediates,
            server_name,
            ocsp_response,
            now,
        );
        match verified {
            // The name is checked last, so all other checks have passed.
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) if !self.by_name => Ok(ServerCertVerified::assertion()),
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        self.signed(verify_tls12_signature(
            message,
            certificate,
            signature,
            &algorithms,
        ))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = provider().signature_verification_algorithms;
        self.signed(verify_tls13_signature(
            message,
            certificate,
            signature,
            &algorithms,
        ))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        provider()
            .signature_verification_algorithms
            .supported_schemes()
    }
}
