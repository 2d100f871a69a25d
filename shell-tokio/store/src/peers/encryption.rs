//! Sets up mutual TLS between nodes. A node's messages are accepted only under the node ID that its
//! certificate is valid for.
//!
//! Each node issues its own certificate with the CA derived from the cluster secret. The name
//! contains the node ID and the CA's tag, as in `node-3.5f0c81d2.kingbus`, so both sides know which
//! of two secrets is in use during a rotation. An operator may provide certificates instead. Those
//! must be valid for the host at which the node is dialed.

use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use kingbus_api::input::bare_host;
use kingbus_base::types::NodeId;
use kingbus_node::links::Routes;
use kingbus_platform::os::TcpStream;
use kingbus_platform::secret::Keys;
use kingbus_platform::tls::{self, Authority, PeerCertificates, Stream, reason};
use rustls::client::{Resumption, verify_server_name};
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::{ParsedCertificate, ResolvesServerCertUsingSni, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::handshake::HandshakeError;
use crate::peers::error::PeerError;

/// The TLS configuration for incoming and outgoing peer connections.
pub struct Encryption {
    endpoints: Mutex<Endpoints>,
    names: Names,
    /// The nodes' addresses, whose hosts their certificates must name.
    routes: Mutex<Routes>,
}

#[derive(Clone)]
struct Endpoints {
    acceptor: TlsAcceptor,
    /// One per cluster secret, the current one first.
    connectors: Vec<TlsConnector>,
}

/// The kind of name that peer certificates must have.
enum Names {
    /// The node ID and one of these CA tags.
    Numbers(Vec<String>),
    /// The host at which the node is dialed.
    Hosts,
}

/// Returns the crypto provider: TLS 1.3 with the cipher that is cheapest on typical database
/// hardware.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![aws_lc_rs::cipher_suite::TLS13_AES_128_GCM_SHA256],
        ..aws_lc_rs::default_provider()
    })
}

impl Encryption {
    /// Uses certificates that this node issues for itself from the cluster secret.
    pub fn from_secret(keys: &Keys, node: NodeId) -> Encryption {
        let authorities = Authority::for_each_secret(keys);
        let mut roots = RootCertStore::empty();
        let mut shown = ResolvesServerCertUsingSni::new();
        let mut issued = Vec::new();
        for authority in &authorities {
            roots.add(authority.root()).expect("the cluster's own CA");
            let name = name(node, &authority.mark());
            let (certificate, key) = authority.issue(std::slice::from_ref(&name));
            let chain = vec![certificate];
            let certified = CertifiedKey::from_der(chain.clone(), key.clone_key(), &provider());
            let added = certified.and_then(|certified| shown.add(&name, certified));
            added.expect("a certificate for this name, with its key");
            issued.push((chain, key));
        }
        let roots = Arc::new(roots);
        let connectors = issued.into_iter().map(|(chain, key)| {
            let client = client(roots.clone()).with_client_auth_cert(chain, key);
            connector(client.expect("a certificate with its key"))
        });
        let marks = authorities.iter().map(Authority::mark);
        Encryption {
            endpoints: Mutex::new(Endpoints {
                connectors: connectors.collect(),
                acceptor: acceptor(server(roots).with_cert_resolver(Arc::new(shown))),
            }),
            names: Names::Numbers(marks.collect()),
            routes: Mutex::default(),
        }
    }

    /// Uses operator-provided certificates. The error holds the setting and the problem.
    pub fn from_certificates(
        given: &PeerCertificates,
        keys: &Keys,
    ) -> Result<Encryption, (&'static str, String)> {
        let (roots, chain, key) = given.parse()?;
        let shown = client(roots.clone()).with_client_auth_cert(chain.clone(), key.clone_key());
        let connector = connector(shown.expect("a certificate with its key"));
        let server = server(roots)
            .with_single_cert(chain, key)
            .expect("a certificate with its key");
        Ok(Encryption {
            endpoints: Mutex::new(Endpoints {
                connectors: keys.each().map(|_| connector.clone()).collect(),
                acceptor: acceptor(server),
            }),
            names: Names::Hosts,
            routes: Mutex::default(),
        })
    }

    /// Uses these certificates for new connections. The node must have started with provided ones too.
    pub fn renew(
        &self,
        given: &PeerCertificates,
        keys: &Keys,
    ) -> Result<(), (&'static str, String)> {
        if matches!(self.names, Names::Hosts) {
            let renewed = Encryption::from_certificates(given, keys)?.endpoints();
            *self
                .endpoints
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = renewed;
        }
        Ok(())
    }

    fn endpoints(&self) -> Endpoints {
        self.endpoints
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts TLS to a peer, using the secret at index `secret`.
    pub async fn call(
        &self,
        stream: TcpStream,
        secret: usize,
        peer: NodeId,
        address: &str,
    ) -> Result<Stream, PeerError> {
        let name = self.name_of(secret, peer, address)?;
        match self.endpoints().connectors[secret]
            .connect(name, stream)
            .await
        {
            Ok(stream) => Ok(Stream::Encrypted(Box::new(stream.into()))),
            Err(error) => Err(PeerError::Tls {
                reason: self.reason(&error),
            }),
        }
    }

    /// Accepts TLS on a connection that starts with a handshake.
    pub async fn answer(&self, stream: TcpStream) -> Result<Stream, PeerError> {
        let accepted = self.endpoints().acceptor.accept(stream).await;
        let stream = accepted.map_err(|error| PeerError::Tls {
            reason: self.reason(&error),
        })?;
        Ok(Stream::Encrypted(Box::new(stream.into())))
    }

    /// Explains why the TLS handshake failed.
    fn reason(&self, error: &io::Error) -> String {
        let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
        match (inner, &self.names) {
            // `General` means that this node has no certificate for the name that the caller asked for.
            (
                Some(
                    rustls::Error::InvalidCertificate(_)
                    | rustls::Error::AlertReceived(_)
                    | rustls::Error::General(_),
                ),
                Names::Numbers(_),
            ) => HandshakeError::Secret.to_string(),
            (
                Some(rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
                    presented,
                    ..
                })),
                Names::Hosts,
            ) => {
                let names = tls::names(presented);
                format!(
                    "its certificate is valid for [{names}], but not for its host in cluster.nodes"
                )
            }
            _ => reason(error),
        }
    }

    /// Verifies that the caller's certificate matches the node ID it claims. The error says what
    /// the certificate is for.
    pub fn check(&self, stream: &Stream, says: NodeId, address: &str) -> Result<(), PeerError> {
        let Stream::Encrypted(stream) = stream else {
            return Ok(());
        };
        let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
        let certificate = shown.first().ok_or(PeerError::NoCertificate)?;
        let addresses = self.routes().to_verify(says, address);
        let mut wrong = None;
        for secret in 0..self.endpoints().connectors.len() {
            for address in &addresses {
                match self
                    .name_of(secret, says, address)
                    .and_then(|name| is_for(certificate, &name))
                {
                    Ok(()) => return Ok(()),
                    Err(text) => wrong = wrong.or(Some(text)),
                }
            }
        }
        Err(wrong.expect("there is a secret"))
    }

    fn name_of(
        &self,
        secret: usize,
        node: NodeId,
        address: &str,
    ) -> Result<ServerName<'static>, PeerError> {
        let name = match &self.names {
            Names::Numbers(marks) => name(node, &marks[secret]),
            Names::Hosts => host(address).to_owned(),
        };
        let wrong = |_| PeerError::HostName {
            name: name.to_string(),
        };
        ServerName::try_from(name.clone()).map_err(wrong)
    }
}

/// Returns the name in a node's self-issued certificate.
fn name(node: NodeId, mark: &str) -> String {
    format!("node-{node}.{mark}.kingbus")
}

/// Strips the port from an address.
fn host(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    bare_host(host)
}

/// Verifies that a certificate is valid for `name`. The error lists the names that it is valid for.
fn is_for(certificate: &CertificateDer<'_>, name: &ServerName<'_>) -> Result<(), PeerError> {
    let parsed = ParsedCertificate::try_from(certificate);
    let verified = parsed.and_then(|parsed| verify_server_name(&parsed, name));
    verified.map_err(|error| match error {
        rustls::Error::InvalidCertificate(CertificateError::NotValidForNameContext {
            presented,
            ..
        }) => PeerError::WrongName {
            names: tls::names(&presented),
        },
        other => PeerError::Certificate(other),
    })
}

fn client(
    roots: Arc<RootCertStore>,
) -> rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert> {
    let client = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version that the provider has");
    client.with_root_certificates(roots)
}

fn connector(mut client: ClientConfig) -> TlsConnector {
    client.resumption = Resumption::disabled();
    TlsConnector::from(Arc::new(client))
}

fn server(
    roots: Arc<RootCertStore>,
) -> rustls::ConfigBuilder<ServerConfig, rustls::server::WantsServerCert> {
    let verifier = WebPkiClientVerifier::builder_with_provider(roots, provider()).build();
    ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .expect("a version that the provider has")
        .with_client_cert_verifier(verifier.expect("there is a CA"))
}

fn acceptor(mut server: ServerConfig) -> TlsAcceptor {
    // The caller reads nothing after the handshake.
    server.send_tls13_tickets = 0;
    TlsAcceptor::from(Arc::new(server))
}
