//! The HTTP client that the command line uses to talk to a node's admin port.

mod election;
mod error;
pub(crate) mod failure;
pub(crate) mod fleet;
pub(crate) mod local_node;
pub(crate) mod node_args;
pub(crate) mod operation;
pub(crate) mod polling;
pub(crate) mod remote_files;
mod selection;

use std::error::Error as StdError;
use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Once};
use std::time::Duration;

use anyhow::{Result, anyhow};
use bytes::Bytes;
use kingbus_admin_api::headers::{
    EVENT_STREAM, LAST_EVENT_ID, UNUSED_DEFAULT, USER_HEADER, host_name,
};
use kingbus_admin_api::request::{Raw, Request};
use kingbus_admin_api::streams::in_stream;
use kingbus_admin_api::{ErrorBody, endpoints};
use kingbus_api::refusal::Refusal;
use kingbus_platform::os::http_error;
use kingbus_platform::secret::Secret;
use kingbus_platform::tls::{self, Authority};
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use reqwest::redirect::Policy;
use reqwest::{Certificate, Error, Response, Url};
use rustls::pki_types::ServerName;
use rustls::{CertificateError, Error as TlsError};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::lookup_host;
use tokio::runtime::Runtime;

pub(crate) use self::error::ClientError;
pub(crate) use crate::terminal::output::note;
use crate::terminal::output::{in_own_stream, is_json, pretty, show};
use crate::terminal::warning::{Warning, warn};

/// Request timeout. Changing the source has to wait for a quorum.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Timeout of requests for which the node may have to read the archive.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(600);

/// A node whose stream is silent is probed this often, and has this long to answer.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum response size. The largest response is the list of all files.
const ANSWER_BYTES_MAX: usize = 1 << 30;

/// A name present in every certificate issued by the cluster's own CA.
const ANY_NODE: &str = "localhost";

const JSON: &str = "application/json";

/// A blocking client for one node's admin port. It must not be used from async code.
#[derive(Clone)]
pub(crate) struct Client {
    stream: Option<String>,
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
    runtime: Arc<Runtime>,
}

/// Whether requests to a node use TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Encryption {
    Never,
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

/// How a request waits for its response.
#[derive(Clone, Copy)]
enum Wait<'a> {
    AtMost(Duration),
    WhileResponsive,
    /// Like `WhileResponsive`, for the server-sent events after the one with this ID.
    Events(Option<&'a str>),
}

/// A response that should be an `R`.
pub(crate) struct Json<R> {
    /// The response as it was sent, including the fields that only a newer node knows.
    pub(crate) value: Value,
    kind: PhantomData<R>,
}

impl<R: DeserializeOwned> Json<R> {
    pub(crate) fn parse(&self) -> Result<R, ClientError> {
        R::deserialize(&self.value).map_err(ClientError::Incompatible)
    }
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
    ) -> Result<Client> {
        let authorities = ca.map(tls::certificates).transpose();
        let authorities = authorities.map_err(|text| anyhow!("--ca {text}"))?;
        let all = authorities.as_ref();
        let is_cluster = all.is_some_and(|all| all.iter().all(Authority::is));
        // The node's address is not necessarily a valid certificate name.
        let is_name = ServerName::try_from(host_name(&address)).is_ok();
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
        let http = http.map_err(|error| anyhow!("--ca: {}", http_error::describe(&error)))?;
        let runtime = crate::runtime::new()?;
        Ok(Client {
            tls_name: match is_cluster || !is_name {
                true => ANY_NODE.to_owned(),
                false => address.clone(),
            },
            http,
            runtime: Arc::new(runtime),
            address,
            stream: None,
            encryption,
            token,
            token_error,
            leader_timeout: election::LEADER_TIMEOUT,
        })
    }

    /// Directs all requests to this stream.
    pub(crate) fn in_stream(self, stream: Option<String>) -> Client {
        Client { stream, ..self }
    }

    /// Sends a request, and repeats it if it has to wait for an election.
    pub(crate) fn call<R>(&self, request: &Request<R>) -> Result<Json<R>, ClientError> {
        self.with_leader(|| self.call_once(request))
    }

    /// Like [`Client::call`], but does not wait for an election.
    pub(crate) fn call_once<R>(&self, request: &Request<R>) -> Result<Json<R>, ClientError> {
        self.read(self.request(request, Wait::AtMost(TIMEOUT))?)
    }

    /// Like [`Client::call`], but without a timeout.
    pub(crate) fn scan<R>(&self, request: &Request<R>) -> Result<Json<R>, ClientError> {
        self.with_leader(|| self.read(self.request(request, Wait::WhileResponsive)?))
    }

    /// Opens a stream of server-sent events.
    pub(crate) fn events(
        &self,
        request: &Request<Raw>,
        last_id: Option<&str>,
    ) -> Result<Response, ClientError> {
        let last_id = last_id.map(|id| id.split_whitespace().collect::<Vec<_>>().join(" "));
        let response = self.request(request, Wait::Events(last_id.as_deref()))?;
        if response
            .headers()
            .get(CONTENT_TYPE)
            .is_some_and(|kind| kind.as_bytes().starts_with(EVENT_STREAM.as_bytes()))
        {
            return Ok(response);
        }
        self.read::<Raw>(response)?;
        Err(ClientError::NotAdminPort {
            address: self.address.clone(),
        })
    }

    /// Waits for the next bytes of that stream. Returns `None` at its end.
    pub(crate) fn next_events(
        &self,
        response: &mut Response,
    ) -> Result<Option<Bytes>, ClientError> {
        self.next_chunk(response)
            .map_err(|error| ClientError::StreamInterrupted {
                address: self.address.clone(),
                reason: http_error::describe(&error),
            })
    }

    /// Waits for as long as the node at `url` answers probes. A stream may be silent for a long time,
    /// so a timeout could not tell it from a frozen node.
    fn while_responsive<T>(
        &self,
        mut url: Url,
        waiting: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let probing = async {
            loop {
                tokio::time::sleep(PROBE_INTERVAL).await;
                url.set_path(&endpoints::LIVEZ.target());
                url.set_query(None);
                self.http
                    .get(url.clone())
                    .timeout(PROBE_TIMEOUT)
                    .send()
                    .await?;
            }
        };
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                result = waiting => result,
                error = probing => error,
            }
        })
    }

    /// Returns the node's address, as the operator gave it.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Sends a request that may have to read the archive, and parses the response.
    pub(crate) fn get<R: DeserializeOwned>(&self, request: &Request<R>) -> Result<R, ClientError> {
        self.with_leader(|| {
            let mut answer = self.request(request, Wait::AtMost(SEARCH_TIMEOUT))?;
            let body = self.body(&mut answer)?;
            // A long list takes many times its size as a `Value`.
            match serde_json::from_slice(&body) {
                Ok(parsed) if answer.status().is_success() => Ok(parsed),
                Ok(_) | Err(_) => self.decode::<R>(&answer, &body)?.parse(),
            }
        })
    }

    /// Downloads a file, passing each block to `each` as it arrives.
    pub(crate) fn download<R>(
        &self,
        request: &Request<R>,
        mut each: impl FnMut(&[u8]) -> Result<()>,
    ) -> Result<()> {
        let mut answer = self.request(request, Wait::WhileResponsive)?;
        if answer.status().as_u16() != 200 {
            return Ok(self.read::<R>(answer).map(drop)?);
        }
        let ended = |error: Error| {
            let error = http_error::describe(&error);
            anyhow!(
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
    fn next_chunk(&self, answer: &mut Response) -> Result<Option<Bytes>, Error> {
        self.while_responsive(answer.url().clone(), answer.chunk())
    }

    fn request<R>(&self, request: &Request<R>, wait: Wait<'_>) -> Result<Response, ClientError> {
        let token = self
            .token
            .as_ref()
            .map(|token| HeaderValue::from_bytes(format!("Bearer {}", token.reveal()).as_bytes()))
            .transpose()
            .map_err(|_| ClientError::InvalidToken)?;
        let path = match &self.stream {
            Some(name) => in_stream(name, &request.target()),
            None => request.target(),
        };
        let url = match self.encryption {
            Encryption::Never => format!("http://{}{path}", self.address),
            Encryption::Always => format!("https://{}{path}", self.tls_name),
        };
        let answer = self.send(request, wait, &url, token);
        if answer
            .as_ref()
            .is_ok_and(|answer| answer.headers().contains_key(UNUSED_DEFAULT))
        {
            static WARNED: Once = Once::new();
            let text =
                "without --stream, this applies to the stream 'default', which has no source";
            WARNED.call_once(|| warn(Warning::Advice(text.to_owned())));
        }
        answer.map_err(|error| match self.reason(&error) {
            ClientError::Unreachable { address, reason }
                if request.method() != "GET" && !error.is_connect() =>
            {
                ClientError::Unconfirmed { address, reason }
            }
            other => other,
        })
    }

    fn read<R>(&self, mut answer: Response) -> Result<Json<R>, ClientError> {
        let body = self.body(&mut answer)?;
        self.decode(&answer, &body)
    }

    fn body(&self, answer: &mut Response) -> Result<Vec<u8>, ClientError> {
        let invalid = |reason| ClientError::InvalidResponse {
            address: self.address.clone(),
            reason,
        };
        let broken = |error: Error| invalid(http_error::describe(&error));
        let mut body = Vec::new();
        while let Some(chunk) = self.next_chunk(answer).map_err(broken)? {
            body.extend_from_slice(&chunk);
            if body.len() > ANSWER_BYTES_MAX {
                return Err(invalid(format!(
                    "it is larger than {ANSWER_BYTES_MAX} bytes"
                )));
            }
        }
        Ok(body)
    }

    fn decode<R>(&self, answer: &Response, body: &[u8]) -> Result<Json<R>, ClientError> {
        let address = self.address.clone();
        let status = answer.status();
        let value = match serde_json::from_str(&String::from_utf8_lossy(body)) {
            Ok(value) => value,
            Err(_) if status.is_server_error() => {
                return Err(ClientError::ServerError { address, status });
            }
            Err(_) => return Err(ClientError::NotAdminPort { address }),
        };
        match status.as_u16() {
            200 | 202 => Ok(Json {
                value,
                kind: PhantomData,
            }),
            401 if self.token.is_some() => Err(ClientError::TokenRejected { address }),
            401 => {
                let token_error = self.token_error.as_ref();
                let hint = token_error.map_or(String::new(), |text| format!(" ({text})"));
                Err(ClientError::TokenRequired { address, hint })
            }
            status => match serde_json::from_value(value) {
                Ok(ErrorBody { code, error }) => {
                    Err(ClientError::Refused(Refusal::new(code, error)))
                }
                Err(_) => Err(ClientError::UnexpectedStatus { address, status }),
            },
        }
    }

    fn send<R>(
        &self,
        typed: &Request<R>,
        wait: Wait<'_>,
        url: &str,
        token: Option<HeaderValue>,
    ) -> Result<Response, Error> {
        let method = typed.method().parse().expect("the method is routed");
        let mut request = self.http.request(method, url);
        request = match wait {
            Wait::AtMost(timeout) => request.timeout(timeout),
            Wait::WhileResponsive => request,
            Wait::Events(_) => request.header(ACCEPT, EVENT_STREAM),
        };
        if let Wait::Events(Some(id)) = wait {
            request = request.header(LAST_EVENT_ID, id);
        }
        if let Some(body) = typed.json() {
            request = request.header(CONTENT_TYPE, JSON).body(body);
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
        let (url, sending) = (request.url().clone(), async {
            self.http.execute(request).await
        });
        match wait {
            Wait::WhileResponsive | Wait::Events(_) => self.while_responsive(url, sending),
            Wait::AtMost(_) => self.runtime.block_on(sending),
        }
    }

    /// Explains why a request failed and how to fix it.
    fn reason(&self, error: &Error) -> ClientError {
        let address = self.address.clone();
        let wrong = match tls_error(error) {
            Some(TlsError::InvalidCertificate(wrong)) => wrong,
            Some(TlsError::InvalidMessage(_)) => return ClientError::NoTls { address },
            Some(_) | None => {
                let reason = http_error::describe(error);
                return ClientError::Unreachable { address, reason };
            }
        };
        let reason = match wrong {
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
        ClientError::Unverified { address, reason }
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
fn use_resolved_port(request: &mut reqwest::Request) {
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

/// Whether a request body sets no field.
pub(crate) fn is_unset<B: Default + Serialize>(body: &B) -> bool {
    json!(body) == json!(B::default())
}

/// Prints a node's response: unchanged with `--json`, and otherwise formatted by `text`.
pub(crate) fn response<T: DeserializeOwned>(
    json: Json<T>,
    text: impl FnOnce(T) -> String,
) -> Result<()> {
    match is_json() {
        true => show(&pretty(&json.value)),
        false => show(&in_own_stream(&text(json.parse()?))),
    }
}

#[cfg(test)]
mod tests;
