//! The HTTP client that the command line uses to talk to a node's admin port.

mod election;

use std::error::Error as StdError;
use std::io::{self, Write};
use std::time::Duration;

use bytes::Bytes;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Error, Request, Response};
use rustls::pki_types::ServerName;
use rustls::{CertificateError, Error as TlsError};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::net::lookup_host;
use tokio::runtime::Runtime;

use crate::http::auth::USER_HEADER;
use crate::http::cross_site;
use crate::os::http_error;
use crate::secret::Secret;
use crate::tls::{self, Authority};

/// Request timeout. Changing the source has to wait for a quorum.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of requests for which the node may have to read the archive.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum response size. The largest response is the list of all files.
const ANSWER_BYTES_MAX: usize = 256 << 20;

/// A name present in every certificate issued by the cluster's own CA.
const ANY_NODE: &str = "localhost";

const JSON: &str = "application/json";

/// A blocking client for one node's admin port. It must not be used from async code.
pub(crate) struct Client {
    address: String,
    /// The server name used for TLS.
    tls_name: String,
    encryption: Encryption,
    token: Option<Secret>,
    /// Why no token could be loaded.
    token_error: Option<String>,
    /// How long a request waits for an election.
    leader_timeout: Duration,
    http: reqwest::Client,
    runtime: Runtime,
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

impl Resolve for FixedResolver {
    fn resolve(&self, _: Name) -> Resolving {
        // reqwest replaces port 0 by the default port of the scheme.
        let at = match self.0.rsplit_once(':') {
            Some((_, port)) if !port.contains(']') => self.0.clone(),
            Some(_) | None => format!("{}:0", self.0),
        };
        Box::pin(async { Ok(Box::new(lookup_host(at).await?) as Addrs) })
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
    Patch(Value),
    Post(Value),
    Delete,
}

impl Client {
    /// Creates a client that connects to `at` and addresses the node as `address`, which is either
    /// the same or a host name. If `ca` (PEM) is given, the node's certificate must be issued by one
    /// of its CAs.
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
        let builder = reqwest::Client::builder()
            // Requests may contain passwords, so they go directly to the node.
            .no_proxy()
            .redirect(Policy::none())
            .http1_only()
            // The runtime does not run between requests, so it would miss that the node has closed
            // an idle connection.
            .pool_max_idle_per_host(0)
            .dns_resolver(FixedResolver(at));
        let http = match &authorities {
            None => builder.tls_danger_accept_invalid_certs(true).build(),
            Some(all) => {
                let all: Result<Vec<_>, _> =
                    all.iter().map(|one| Certificate::from_der(one)).collect();
                all.and_then(|all| builder.tls_certs_only(all).build())
            }
        };
        let http = http.map_err(|error| format!("--ca: {}", http_error::describe(&error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("cannot start the async runtime: {error}"))?;
        Ok(Client {
            tls_name: match is_cluster || !is_name {
                true => ANY_NODE.to_owned(),
                false => address.clone(),
            },
            http,
            runtime,
            address,
            encryption,
            token,
            token_error,
            leader_timeout: election::LEADER_TIMEOUT,
        })
    }

    /// Sends a request. Returns the JSON response, or an error message with a suggested fix.
    pub(crate) fn ask(&self, method: Method, path: &str) -> Result<Value, String> {
        Ok(self.call(method, path)?)
    }

    /// Like [`Client::ask`], for callers that act on the error code.
    pub(crate) fn call(&self, method: Method, path: &str) -> Result<Value, Refusal> {
        self.with_leader(|| self.call_once(&method, path))
    }

    /// Like [`Client::call`], but does not wait for an election.
    pub(crate) fn call_once(&self, method: &Method, path: &str) -> Result<Value, Refusal> {
        let answer = self.request(method, path).map_err(Refusal::unavailable)?;
        self.read(answer)
    }

    /// Copies a streaming response to `to` as it arrives.
    pub(crate) fn follow(&self, path: &str, to: &mut impl Write) -> Result<(), String> {
        let mut answer = self.request(&Method::Follow, path)?;
        if answer.status().as_u16() != 200 {
            return Ok(self.read(answer).map(drop)?);
        }
        let ended = |error| format!("the stream from {} was interrupted: {error}", self.address);
        while let Some(chunk) = self.next_chunk(&mut answer).map_err(ended)? {
            // A closed standard output means that the reader has had enough.
            if to.write_all(&chunk).and_then(|()| to.flush()).is_err() {
                break;
            }
        }
        Ok(())
    }

    /// Returns the node's address, as the operator gave it.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sends a GET and deserializes the response.
    pub(crate) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Refusal> {
        let read = serde_json::from_value(self.call(Method::Search, path)?);
        read.map_err(|error| {
            Refusal::rejected(format!(
                "cannot parse the response; the node may run \
            another version: {error}"
            ))
        })
    }

    /// Downloads a file, passing each block to `each` as it arrives.
    pub(crate) fn download(
        &self,
        path: &str,
        mut each: impl FnMut(&[u8]) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut answer = self.request(&Method::Follow, path)?;
        if answer.status().as_u16() != 200 {
            return Ok(self.read(answer).map(drop)?);
        }
        let ended = |error| {
            format!(
                "the download from {} was interrupted ({error}); see that node's \
            server log",
                self.address
            )
        };
        while let Some(chunk) = self.next_chunk(&mut answer).map_err(ended)? {
            each(&chunk)?;
        }
        Ok(())
    }

    /// Waits for the next part of a response body. Returns `None` at its end.
    fn next_chunk(&self, answer: &mut Response) -> Result<Option<Bytes>, String> {
        let chunk = self.runtime.block_on(answer.chunk());
        chunk.map_err(|error| http_error::describe(&error))
    }

    fn request(&self, method: &Method, path: &str) -> Result<Response, String> {
        let token = self
            .token
            .as_ref()
            .map(|token| HeaderValue::from_bytes(format!("Bearer {}", token.reveal()).as_bytes()))
            .transpose()
            .map_err(|_| "the admin token contains a newline or another control character")?;
        let plain = format!("http://{}{path}", self.address);
        let encrypted = format!("https://{}{path}", self.tls_name);
        let answer = match self.encryption {
            Encryption::Never => self.send(method, &plain, token),
            Encryption::Always => self.send(method, &encrypted, token),
            Encryption::IfPossible => match self.send(method, &encrypted, token.clone()) {
                Err(error) if matches!(tls_error(&error), Some(TlsError::InvalidMessage(_))) => {
                    note(&format!(
                        "warning: {} does not support TLS (kingbus 0.1), so this request is sent unencrypted",
                        self.address
                    ));
                    self.send(method, &plain, token)
                }
                answer => answer,
            },
        };
        answer.map_err(|error| self.reason(&error))
    }

    fn read(&self, mut answer: Response) -> Result<Value, Refusal> {
        let broken = |error| {
            Refusal::unavailable(format!("invalid response from {}: {error}", self.address))
        };
        let mut body = Vec::new();
        while let Some(chunk) = self.next_chunk(&mut answer).map_err(broken)? {
            body.extend_from_slice(&chunk);
            if body.len() > ANSWER_BYTES_MAX {
                return Err(broken(format!(
                    "it is larger than {ANSWER_BYTES_MAX} bytes"
                )));
            }
        }
        let text = String::from_utf8_lossy(&body);
        let value: Value = serde_json::from_str(&text).map_err(|_| {
            Refusal::unavailable(format!("{} is not a kingbus admin port", self.address))
        })?;
        match (answer.status().as_u16(), value["error"].as_str()) {
            (200 | 202, _) => Ok(value),
            (401, _) => {
                let token_error = self.token_error.as_ref();
                let token_error = token_error.map_or(String::new(), |text| format!(" ({text})"));
                let text = format!(
                    "{} requires a token. Pass its admin.token with --token-file FILE or \
                     KINGBUS_ADMIN_TOKEN{token_error}",
                    self.address
                );
                Err(Refusal::new(ErrorCode::Unauthorized, text))
            }
            (_, Some(text)) => {
                let code = value["code"].as_str().map(ErrorCode::from_name);
                Err(Refusal::received(code, text.to_owned()))
            }
            (code, None) => Err(Refusal::unavailable(format!(
                "{} responded with HTTP status {code}",
                self.address
            ))),
        }
    }

    fn send(
        &self,
        method: &Method,
        url: &str,
        token: Option<HeaderValue>,
    ) -> Result<Response, Error> {
        let mut request = match method {
            Method::Get => self.http.get(url).timeout(TIMEOUT),
            Method::Search => self.http.get(url).timeout(SEARCH_TIMEOUT),
            Method::Follow => self.http.get(url),
            Method::Delete => self.http.delete(url).timeout(TIMEOUT),
            Method::Put(_) => self.http.put(url).timeout(TIMEOUT),
            Method::Patch(_) => self.http.patch(url).timeout(TIMEOUT),
            Method::Post(_) => self.http.post(url).timeout(TIMEOUT),
        };
        if let Method::Put(body) | Method::Patch(body) | Method::Post(body) = method {
            request = request.header(CONTENT_TYPE, JSON).body(body.to_string());
        }
        if let Some(token) = token {
            request = request.header(AUTHORIZATION, token);
        }
        if let Some(user) = login_name() {
            request = request.header(USER_HEADER, user);
        }
        let mut request = request.build()?;
        use_resolved_port(&mut request);
        // `execute` starts the timer, so it has to be called inside the runtime.
        self.runtime
            .block_on(async { self.http.execute(request).await })
    }

    /// Explains why a request failed and how to fix it.
    fn reason(&self, error: &Error) -> String {
        let address = &self.address;
        let wrong = match tls_error(error) {
            Some(TlsError::InvalidCertificate(wrong)) => wrong,
            Some(TlsError::InvalidMessage(_)) => {
                return format!(
                    "{address} does not support TLS. Use http:// for a kingbus 0.1 node"
                );
            }
            Some(_) | None => {
                let error = http_error::describe(error);
                return format!(
                    "cannot reach kingbus at {address}: {error}. Check that `kingbus serve` is running, or \
                     give its admin address with --admin or KINGBUS_ADMIN"
                );
            }
        };
        let text = match wrong {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => {
                "its certificate was not issued by the CA in --ca. Use ca.pem from a node's data \
                 directory, or the CA that issued admin.ssl_cert"
                    .to_owned()
            }
            CertificateError::NotValidForNameContext { presented, .. } => format!(
                "its certificate is valid for {}. Connect to one of these names",
                tls::names(presented)
            ),
            other => tls::certificate_reason(other),
        };
        format!("cannot verify {address}, so no request was sent: {text}")
    }
}

/// Returns the name of the person who runs this command, for the timeline.
fn login_name() -> Option<HeaderValue> {
    let names = ["KINGBUS_OPERATOR", "SUDO_USER", "USER", "LOGNAME"];
    let name = names
        .into_iter()
        .find_map(|name| std::env::var(name).ok())?;
    HeaderValue::from_bytes(name.as_bytes()).ok()
}

/// Moves the port of a host name from the URL to the `Host` header. In the URL it would override
/// the port of [`FixedResolver`]. IP addresses are not resolved, so they keep theirs.
fn use_resolved_port(request: &mut Request) {
    if request.url().domain().is_none() {
        return;
    }
    if let Ok(host) = HeaderValue::from_str(request.url().authority()) {
        request.headers_mut().insert(HOST, host);
    }
    request
        .url_mut()
        .set_port(None)
        .expect("the URL has a host");
}

/// Extracts the underlying TLS error, if any.
fn tls_error<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a TlsError> {
    // `io::Error::source` skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(wrapper) => tls_error(wrapper.get_ref()?),
        None => error.downcast_ref().or_else(|| tls_error(error.source()?)),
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
    let _ = writeln!(std::io::stderr(), "{text}");
}

#[cfg(all(test, not(feature = "simulated")))]
mod tests;
