//! The HTTP client that the command line uses to talk to a node's admin port.

use std::io::{BufRead, BufReader, Read, Write};
use std::time::Duration;

use rustls::pki_types::ServerName;
use rustls::{CertificateError, Error as TlsError};
use serde::de::DeserializeOwned;
use serde_json::Value;
use ureq::config::Config;
use ureq::http::{HeaderValue, Response, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::{DefaultConnector, NextTimeout};
use ureq::{Agent, Body, Error, RequestBuilder};

use crate::http::cross_site;
use crate::secret::Secret;
use crate::tls::{self, Authority};

/// Request timeout. Changing the source has to wait for a quorum.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of requests for which the node may have to read the archive.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum response size. The largest response is the list of all files.
const ANSWER_BYTES_MAX: u64 = 256 << 20;

/// Read buffer size for downloads.
const READ_BYTES: usize = 128 << 10;

/// A name present in every certificate issued by the cluster's own CA.
const ANY_NODE: &str = "localhost";

const JSON: &str = "application/json";

/// A client for one node's admin port.
pub(crate) struct Client {
    address: String,
    /// The server name used for TLS.
    tls_name: String,
    encryption: Encryption,
    token: Option<Secret>,
    /// Why no token could be loaded.
    token_error: Option<String>,
    agent: Agent,
}

/// Whether requests to a node use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    /// Plain HTTP, as in version 0.1.
    Never,
    /// TLS, unless the node does not support it.
    IfPossible,
    /// TLS, or the request fails.
    Always,
}

/// A resolver that always resolves this address, regardless of the request's host name.
#[derive(Debug)]
struct FixedResolver(String);

impl Resolver for FixedResolver {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, Error> {
        let scheme = uri.scheme_str().unwrap_or("http");
        let at = format!("{scheme}://{}", self.0).parse::<Uri>();
        let at = at.map_err(|error| Error::BadUri(error.to_string()))?;
        DefaultResolver::default().resolve(&at, config, timeout)
    }
}

/// The HTTP method of a request, which also determines its timeout.
pub(crate) enum Method {
    Get,
    /// A GET that may take a long time.
    Search,
    /// A streaming GET without a timeout.
    Follow,
    Put(Value),
    Post(Value),
    Delete,
}

impl Client {
    /// Creates a client that connects to `at` and addresses the node as `address`. If `ca` (PEM) is
    /// given, the node's certificate must be issued by one of its CAs.
    pub(crate) fn new(
        address: String,
        at: String,
        encryption: Encryption,
        ca: Option<&str>,
        token: Option<Secret>,
        token_error: Option<String>,
    ) -> Result<Client, String> {
        let authorities = ca.map(tls::certificates).transpose();
        let authorities = authorities.map_err(|text| format!("--ca {text}"))?;
        let all = authorities.as_ref();
        let is_cluster = all.is_some_and(|all| all.iter().all(Authority::is));
        // The node's address is not necessarily a valid certificate name.
        let is_name = ServerName::try_from(cross_site::name(&address)).is_ok();
        let tls = TlsConfig::builder().unversioned_rustls_crypto_provider(tls::provider());
        let tls = match &authorities {
            None => tls.disable_verification(true),
            Some(all) => {
                let all = all.iter().map(|one| Certificate::from_der(one).to_owned());
                tls.root_certs(RootCerts::from(all))
            }
        };
        let config = Agent::config_builder()
            .timeout_global(Some(TIMEOUT))
            // Requests may contain passwords, so they go directly to the node.
            .proxy(None)
            .max_redirects(0)
            .http_status_as_error(false)
            .tls_config(tls.build())
            .build();
        Ok(Client {
            tls_name: match is_cluster || !is_name {
                true => ANY_NODE.to_owned(),
                false => address.clone(),
            },
            agent: Agent::with_parts(config, DefaultConnector::new(), FixedResolver(at)),
            address,
            encryption,
            token,
            token_error,
        })
    }

    /// Sends a request. Returns the JSON response, or an error message with a suggested fix.
    pub(crate) fn ask(&self, method: Method, path: &str) -> Result<Value, String> {
        let answer = self.request(&method, path)?;
        self.read(answer)
    }

    /// Copies a streaming response to `to` as it arrives.
    pub(crate) fn follow(&self, path: &str, to: &mut impl Write) -> Result<(), String> {
        let answer = self.request(&Method::Follow, path)?;
        if answer.status().as_u16() != 200 {
            return self.read(answer).map(|_| ());
        }
        let mut lines = BufReader::new(answer.into_body().into_reader());
        loop {
            let read = lines.fill_buf();
            let read =
                read.map_err(|error| format!("{}: the answer ended: {error}", self.address))?;
            let len = read.len();
            // A closed standard output means that the reader has had enough.
            if len == 0 || to.write_all(read).and_then(|()| to.flush()).is_err() {
                return Ok(());
            }
            lines.consume(len);
        }
    }

    /// Sends a GET and deserializes the response.
    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, String> {
        let read = serde_json::from_value(self.ask(Method::Search, path)?);
        read.map_err(|error| format!("an answer of another version: {error}"))
    }

    /// Downloads a file, passing each block to `each` as it arrives.
    pub(crate) fn download(
        &self,
        path: &str,
        mut each: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<(), String> {
        let answer = self.request(&Method::Follow, path)?;
        if answer.status().as_u16() != 200 {
            return self.read(answer).map(|_| ());
        }
        let (mut body, mut bytes) = (answer.into_body().into_reader(), vec![0; READ_BYTES]);
        loop {
            match body.read(&mut bytes) {
                Ok(0) => return Ok(()),
                Ok(len) => each(&bytes[..len])?,
                Err(error) => {
                    return Err(format!(
                        "{} broke off ({error}): its log says why",
                        self.address
                    ));
                }
            }
        }
    }

    fn request(&self, method: &Method, path: &str) -> Result<Response<Body>, String> {
        let token = self
            .token
            .as_ref()
            .map(|token| HeaderValue::from_bytes(format!("Bearer {}", token.reveal()).as_bytes()))
            .transpose()
            .map_err(|_| "the admin token has a line end or another control character in it")?;
        let plain = format!("http://{}{path}", self.address);
        let encrypted = format!("https://{}{path}", self.tls_name);
        let answer = match self.encryption {
            Encryption::Never => self.send(method, &plain, token),
            Encryption::Always => self.send(method, &encrypted, token),
            Encryption::IfPossible => match self.send(method, &encrypted, token.clone()) {
                Err(error) if matches!(tls_error(&error), Some(TlsError::InvalidMessage(_))) => {
                    note(&format!(
                        "{} has no encryption, as kingbus 0.1: what is sent there can be read on the way",
                        self.address
                    ));
                    self.send(method, &plain, token)
                }
                answer => answer,
            },
        };
        answer.map_err(|error| self.reason(&error))
    }

    fn read(&self, mut answer: Response<Body>) -> Result<Value, String> {
        let text = answer
            .body_mut()
            .with_config()
            .limit(ANSWER_BYTES_MAX)
            .lossy_utf8(true)
            .read_to_string();
        let text = text.map_err(|error| format!("{}: a broken answer: {error}", self.address))?;
        let value: Value = serde_json::from_str(&text)
            .map_err(|_| format!("{} is not the admin port of a kingbus", self.address))?;
        match (answer.status().as_u16(), value["error"].as_str()) {
            (200 | 202, _) => Ok(value),
            (401, _) => {
                let trouble = self.token_error.as_ref();
                let trouble = trouble.map_or(String::new(), |text| format!(" ({text})"));
                Err(format!(
                    "{} needs a token: give admin.token of its configuration with --token-file FILE or \
                     KINGBUS_ADMIN_TOKEN{trouble}",
                    self.address
                ))
            }
            (_, Some(text)) => Err(text.to_owned()),
            (code, None) => Err(format!("{} answered with status {code}", self.address)),
        }
    }

    fn send(
        &self,
        method: &Method,
        url: &str,
        token: Option<HeaderValue>,
    ) -> Result<Response<Body>, Error> {
        match method {
            Method::Get => with(token, self.agent.get(url)).call(),
            Method::Search => {
                let patient = self
                    .agent
                    .get(url)
                    .config()
                    .timeout_global(Some(SEARCH_TIMEOUT))
                    .build();
                with(token, patient).call()
            }
            Method::Follow => {
                let endless = self.agent.get(url).config().timeout_global(None).build();
                with(token, endless).call()
            }
            Method::Delete => with(token, self.agent.delete(url)).call(),
            Method::Put(body) => with(token, self.agent.put(url))
                .content_type(JSON)
                .send(body.to_string()),
            Method::Post(body) => with(token, self.agent.post(url))
                .content_type(JSON)
                .send(body.to_string()),
        }
    }

    /// Explains why a request failed and how to fix it.
    fn reason(&self, error: &Error) -> String {
        let address = &self.address;
        let wrong = match tls_error(error) {
            Some(TlsError::InvalidCertificate(wrong)) => wrong,
            Some(TlsError::InvalidMessage(_)) => {
                return format!(
                    "{address} has no encryption: write http:// for a node of version 0.1"
                );
            }
            Some(_) | None => {
                return format!(
                    "no answer from kingbus at {address}: {error}. Is `kingbus serve` running? Its \
                     admin.listen is given with --admin ADDRESS or KINGBUS_ADMIN"
                );
            }
        };
        let text = match wrong {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate is of another authority than --ca says: take ca.pem out of the data folder \
                 of a node, or the authority of admin.ssl_cert"
                    .to_owned()
            }
            CertificateError::NotValidForNameContext { presented, .. } => format!(
                "its certificate is for {}: ask for one of these names",
                presented.join(", ")
            ),
            other => tls::certificate_reason(other),
        };
        format!("{address} is not known to be the node, and was sent nothing: {text}")
    }
}

fn with<B>(token: Option<HeaderValue>, request: RequestBuilder<B>) -> RequestBuilder<B> {
    match token {
        Some(token) => request.header("authorization", token),
        None => request,
    }
}

/// Extracts the underlying TLS error, if any.
fn tls_error(error: &Error) -> Option<&TlsError> {
    match error {
        Error::Rustls(error) => Some(error),
        Error::Io(error) => error.get_ref()?.downcast_ref(),
        _ => None,
    }
}

/// Percent-encodes a path segment or query value.
pub fn encoded(name: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    let each = name.bytes().map(|byte| match is_plain(byte) {
        true => char::from(byte).to_string(),
        false => format!("%{byte:02X}"),
    });
    each.collect()
}

/// Prints a note to standard error.
pub(super) fn note(text: &str) {
    // Ignore a closed standard error.
    let _ = writeln!(std::io::stderr(), "kingbus: {text}");
}

#[cfg(all(test, not(feature = "simulated")))]
mod tests {
    use axum::routing::get;
    use axum::{Extension, Json, Router};
    use serde_json::json;
    use tokio::net::TcpListener;

    use super::*;
    use crate::http::auth::tests::{terms, terms_of};
    use crate::http::connections::{ConnectionInfo, Connections};
    use crate::secret::Keys;

    #[test]
    fn names_are_one_part_of_a_path() {
        assert_eq!(encoded("dc2_r-1.x"), "dc2_r-1.x");
        assert_eq!(encoded("a/b ü?"), "a%2Fb%20%C3%BC%3F");
    }

    fn authority(secret: &str) -> Authority {
        Authority::for_each_secret(&Keys::new(&Secret::new(secret))).remove(0)
    }

    /// Sends a request with these settings and returns the node's response.
    fn asked(at: &str, encryption: Encryption, ca: Option<&str>) -> Result<Value, String> {
        asked_as(at, at, encryption, ca)
    }

    fn asked_as(
        name: &str,
        at: &str,
        encryption: Encryption,
        ca: Option<&str>,
    ) -> Result<Value, String> {
        let (name, at) = (name.to_owned(), at.to_owned());
        Client::new(name, at, encryption, ca, None, None)?.ask(Method::Get, "/")
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn external_certificate_must_match_the_given_name() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let at = listener.local_addr().expect("an address").to_string();
        let key = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new(["kb.example".to_owned()]).expect("a name");
        let pem = params.self_signed(&key).expect("complete").pem();
        let tls = tls::acceptor(&pem, &Secret::new(key.serialize_pem()), None).expect("usable");
        let routes = Router::new().route("/", get(|| async { Json(1) }));
        tokio::spawn(Connections::new(terms_of(tls)).serve(listener, routes));
        let asks = move || {
            let asked = |name: &str| asked_as(name, &at, Encryption::Always, Some(&pem));
            assert_eq!(asked("kb.example:9306"), Ok(json!(1)));
            let refused = asked("localhost:9306").expect_err("another name");
            assert!(
                refused.contains("is for") && refused.contains("kb.example"),
                "{refused}"
            );
        };
        tokio::task::spawn_blocking(asks)
            .await
            .expect("as it should be");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn node_is_verified_against_its_ca() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let at = listener.local_addr().expect("an address").to_string();
        let shown =
            |Extension(arrival): Extension<ConnectionInfo>| async move { Json(arrival.encrypted) };
        let routes = Router::new().route("/", get(shown));
        tokio::spawn(Connections::new(terms("own")).serve(listener, routes));
        let asks = move || {
            let own = authority("own").pem();
            assert_eq!(asked(&at, Encryption::Never, None), Ok(json!(false)));
            assert_eq!(asked(&at, Encryption::IfPossible, None), Ok(json!(true)));
            assert_eq!(asked(&at, Encryption::Always, Some(&own)), Ok(json!(true)));
            let aliased = at.replace("127.0.0.1", "127.1");
            assert_eq!(
                asked(&aliased, Encryption::Always, Some(&own)),
                Ok(json!(true))
            );
            let other = authority("other").pem();
            let refused = asked(&at, Encryption::Always, Some(&other)).expect_err("another one");
            assert!(
                refused.contains("another authority") && refused.contains("ca.pem"),
                "{refused}"
            );
            let wrong = asked(&at, Encryption::Always, Some("?")).expect_err("no certificate");
            assert!(wrong.contains("--ca holds no certificate"), "{wrong}");
        };
        tokio::task::spawn_blocking(asks)
            .await
            .expect("as it should be");
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn client_falls_back_to_plain_http_unless_tls_is_required() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let at = listener.local_addr().expect("an address").to_string();
        let routes = Router::new().route("/", get(|| async { Json(1) }));
        tokio::spawn(async { axum::serve(listener, routes).await });
        let asks = move || {
            assert_eq!(asked(&at, Encryption::IfPossible, None), Ok(json!(1)));
            let refused = asked(&at, Encryption::Always, None).expect_err("no encryption");
            assert!(refused.contains("has no encryption"), "{refused}");
        };
        tokio::task::spawn_blocking(asks)
            .await
            .expect("as it should be");
    }
}
