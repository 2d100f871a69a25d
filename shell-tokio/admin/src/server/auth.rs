//! Authenticates and authorizes requests on the admin port.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header, uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::{Extension, Json};
use kingbus_admin_api::cluster::Permissions;
use kingbus_admin_api::headers::USER_HEADER;
use kingbus_platform::config::{ChangeReader, Config};
use kingbus_platform::secret::Secret;
use kingbus_platform::tls::{self, Authority};
use kingbus_store::node::audit;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::{Instrument as _, info_span, warn};

use super::connections::ConnectionInfo;
use super::cross_site;
use super::tokens::{self, Denial, DenialLog};
use crate::{error, ui};

/// Minimum interval between warnings that the token was sent unencrypted.
const WARNING_PAUSE: Duration = Duration::from_secs(3600);

/// Whether a path needs no token: probes have none, and these reveal nothing sensitive.
pub fn is_open(path: &str) -> bool {
    ["/livez", "/readyz", "/healthz", "/writer", "/reader"].contains(&path)
        || path.starts_with("/writer/")
        || path.starts_with("/reader/")
}

/// The `Upgrade` header of a 426 response (RFC 9110, 15.5.22).
const UPGRADE_HEADER: HeaderValue = HeaderValue::from_static("TLS/1.2, HTTP/1.1");

/// The admin port's authentication requirements and TLS certificate.
pub struct AccessPolicy {
    /// Accounts defined in the configuration, which are not in the Raft log.
    pub(crate) configured: Vec<String>,
    token: Option<Secret>,
    monitor_token: Option<Secret>,
    readers: Vec<ChangeReader>,
    requires_tls: bool,
    pub(crate) acceptor: tls::Acceptor,
}

impl AccessPolicy {
    /// Returns a policy that requires neither a token nor TLS.
    pub fn open(acceptor: tls::Acceptor) -> AccessPolicy {
        AccessPolicy {
            configured: Vec::new(),
            token: None,
            monitor_token: None,
            readers: Vec::new(),
            requires_tls: false,
            acceptor,
        }
    }

    /// Whether `admin.readers` defines any tokens.
    pub(crate) fn has_readers(&self) -> bool {
        !self.readers.is_empty()
    }

    /// Builds the policy from the configuration. `authority` issues a certificate if none is
    /// configured.
    pub fn new(config: &Config, authority: &Authority) -> AccessPolicy {
        let operator = config.replicas.operator.iter().map(|(user, _)| user);
        let configured = [&config.replicas.user].into_iter().chain(operator);
        let configured = configured.cloned().collect();
        let config = &config.admin;
        let missing = &config.token_file_missing;
        assert!(missing.is_none(), "the port would be open");
        let acceptor = match &config.certificate {
            Some((certificate, key)) => tls::acceptor(certificate, key, None),
            None => tls::acceptor_of(authority, &config.listen.to_string(), &[], None),
        };
        AccessPolicy {
            configured,
            token: config.token.clone(),
            monitor_token: config.monitor_token.clone(),
            readers: config.readers.clone(),
            requires_tls: config.requires_tls,
            acceptor: acceptor.expect("it was checked when the configuration was read"),
        }
    }

    /// Returns the holder of the request's token, if that token permits the request.
    fn authorize(&self, request: &Request) -> Result<Holder<'_>, Denial> {
        let given = tokens::bearer(request).ok_or(Denial::Missing)?;
        // Several spaces may follow the scheme, but a configured token may also start with one.
        let is_given = |token: &Secret| token.is(given) || token.is(given.trim_start_matches(' '));
        if self.token.as_ref().is_some_and(is_given) {
            return Ok(Holder::Admin);
        }
        if self.monitor_token.as_ref().is_some_and(is_given) {
            return tokens::check_monitor(request).map(|()| Holder::Monitor);
        }
        let reader = self.readers.iter().find(|reader| is_given(&reader.token));
        let reader = reader.ok_or(Denial::Invalid)?;
        tokens::check_reader(reader, request).map(|()| Holder::Reader(reader))
    }
}

/// The holder of a valid token.
enum Holder<'a> {
    Admin,
    Monitor,
    Reader(&'a ChangeReader),
}

/// Marks a request that carries the monitoring token.
#[derive(Clone)]
pub(crate) struct ReadOnly;

/// Admits requests according to the current policy.
#[derive(Clone)]
pub struct Admission {
    pub(crate) terms: watch::Receiver<Arc<AccessPolicy>>,
    /// When the unencrypted-token warning was last logged.
    warned: Arc<Mutex<Option<Instant>>>,
    denials: Arc<DenialLog>,
}

impl Admission {
    pub fn new(terms: watch::Receiver<Arc<AccessPolicy>>) -> Admission {
        Admission {
            terms,
            warned: Arc::default(),
            denials: Arc::default(),
        }
    }

    /// Returns a warning if the port needs no token, otherwise `None`.
    pub(crate) fn open(&self) -> Option<String> {
        let text = "no admin token is set, so any local user can purge binlog and change the source and \
                    the members. Set admin.token_file = \"PATH\" to generate one";
        let is_open = self.terms.borrow().token.is_none();
        is_open.then(|| text.to_owned())
    }

    fn warn_if_unencrypted(&self, arrival: ConnectionInfo) {
        let Some(from) = arrival.from.filter(|_| !arrival.encrypted) else {
            return;
        };
        let mut warned = self.warned.lock().unwrap_or_else(PoisonError::into_inner);
        if warned.is_none_or(|at| at.elapsed() >= WARNING_PAUSE) {
            *warned = Some(Instant::now());
            warn!(
                "admin.token was sent unencrypted from {from} and may have been intercepted. Rotate it and \
                 use https://; admin.require_tls = true rejects http://"
            );
        }
    }
}

/// Admits requests with a valid token, and requests for the web UI's static files. Log lines for a
/// request include the client address.
pub(crate) async fn admit(
    State(admission): State<Admission>,
    Extension(arrival): Extension<ConnectionInfo>,
    request: Request,
    next: Next,
) -> Response {
    let from = arrival
        .from
        .map_or("this machine".to_owned(), |from| from.to_string());
    let span = info_span!("operator", from);
    admitted(admission, arrival, request, next)
        .instrument(span)
        .await
}

async fn admitted(
    admission: Admission,
    arrival: ConnectionInfo,
    mut request: Request,
    next: Next,
) -> Response {
    let terms = admission.terms.borrow().clone();
    if terms.requires_tls && !arrival.encrypted {
        if let Some(url) = web_ui_over_tls(&request) {
            return Redirect::temporary(&url).into_response();
        }
        let text = "this port requires TLS (admin.require_tls). Use https://";
        let mut refused = error(StatusCode::UPGRADE_REQUIRED, text);
        refused
            .headers_mut()
            .insert(header::UPGRADE, UPGRADE_HEADER);
        return refused;
    }
    if ui::has(request.uri().path()) {
        return next.run(request).await;
    }
    let open = terms.token.is_none();
    if let Some(text) = cross_site::refusal(request.headers(), cross_site::is_this_machine, open) {
        return error(StatusCode::FORBIDDEN, text);
    }
    if is_open(request.uri().path()) {
        return next.run(request).await;
    }
    let mut streaming_reader = None;
    let credential = match terms.authorize(&request) {
        _ if open => "no token".to_owned(),
        Ok(Holder::Admin) => {
            admission.warn_if_unencrypted(arrival);
            "admin token".to_owned()
        }
        Ok(Holder::Monitor) => {
            request.extensions_mut().insert(ReadOnly);
            "monitoring token".to_owned()
        }
        Ok(Holder::Reader(reader)) => {
            request.extensions_mut().insert(reader.tables.clone());
            let name = super::limits::ReaderName(reader.name.clone());
            request.extensions_mut().insert(name);
            streaming_reader = (request.uri().path().ends_with("/changes")).then(|| reader.clone());
            format!("token '{}'", reader.name)
        }
        Err(denial) => {
            admission.denials.record(&denial, arrival.from, &request);
            return denial.response();
        }
    };
    let actor = actor(&request, &credential, arrival);
    let response = audit::on_behalf_of(Some(actor), next.run(request)).await;
    match streaming_reader.filter(|_| response.status().is_success()) {
        Some(reader) => response
            .map(|body| super::streaming::abort_when(body, changed(admission.terms, reader))),
        None => response,
    }
}

/// Returns once a reload has changed or removed a reader's token or privileges.
async fn changed(mut terms: watch::Receiver<Arc<AccessPolicy>>, reader: ChangeReader) {
    let is_changed = |terms: &Arc<AccessPolicy>| !terms.readers.contains(&reader);
    if terms.wait_for(is_changed).await.is_err() {
        std::future::pending().await
    }
}

/// Returns the `https://` URL for a request for the web UI's page. API requests are not redirected,
/// because a client that followed would keep sending its token unencrypted.
fn web_ui_over_tls(request: &Request) -> Option<String> {
    if request.method() != Method::GET || request.uri().path() != "/" {
        return None;
    }
    let host = request.headers().get(header::HOST)?.to_str().ok()?;
    let host: uri::Authority = host.parse().ok()?;
    // The same port serves HTTPS, even if it is HTTP's default.
    let port = host.port_u16().unwrap_or(80);
    let path = request.uri().path_and_query()?;
    Some(format!("https://{}:{port}{path}", host.host()))
}

/// Describes the sender of a request for the timeline.
fn actor(request: &Request, credential: &str, arrival: ConnectionInfo) -> String {
    let from = arrival
        .from
        .map_or("localhost".to_owned(), |ip| ip.to_string());
    let name = request.headers().get(USER_HEADER);
    let name = name.map(|name| String::from_utf8_lossy(name.as_bytes()));
    // Anybody can claim any name, so it must not be able to pose as the part in parentheses.
    let name = name.unwrap_or_default().replace(['(', ')'], "");
    let name = Some(name.trim()).filter(|name| !name.is_empty());
    format!("{:.64} ({credential}, {from})", name.unwrap_or("anonymous"))
}

pub(crate) async fn permissions(read_only: Option<Extension<ReadOnly>>) -> Json<Permissions> {
    let read_only = read_only.is_some();
    Json(Permissions { read_only })
}

#[cfg(test)]
pub mod tests {
    use std::net::IpAddr;
    use std::path::Path;

    use kingbus_platform::secret::Keys;

    use super::*;

    /// Returns the policy of a single node whose CA is derived from `secret`.
    pub(crate) fn terms(secret: &str) -> watch::Receiver<Arc<AccessPolicy>> {
        let text =
            "data = \"/d\"\n[replicas]\nlisten = \"0.0.0.0:1\"\nuser = \"u\"\npassword = \"p\"";
        let config = Config::parse(Path::new("k.toml"), text, &|_| None).expect("accepted");
        let keys = Keys::new(&Secret::new(secret));
        let terms = AccessPolicy::new(&config, &Authority::for_each_secret(&keys)[0]);
        watch::channel(Arc::new(terms)).1
    }

    /// Returns the status with which a request such as `GET /status` is refused, or 200.
    fn status(authorization: &str, line: &str) -> u16 {
        let text = "data = '/d'\n[replicas]\nlisten = 'a:1'\nuser = 'u'\npassword = 'p'\n[admin]\n\
                    token = 'admin'\nmonitor_token = 'monitor'\nreaders = [\
                    { name = 'cache', token = 'cache', tables = 'd.*' },\
                    { name = 'archive', token = 'archive', tables = 'd.*' }]";
        let config = Config::parse(Path::new("k.toml"), text, &|_| None).expect("accepted");
        let keys = Keys::new(&Secret::new("of this test"));
        let policy = AccessPolicy::new(&config, &Authority::for_each_secret(&keys)[0]);
        let (method, uri) = line.split_once(' ').expect("a method and a path");
        let request = Request::builder().method(method).uri(uri);
        let request = request.header(header::AUTHORIZATION, authorization);
        match policy.authorize(&request.body(Default::default()).expect("a request")) {
            Ok(_) => 200,
            Err(denial) => {
                let response = denial.response();
                let challenge = &response.headers()[header::WWW_AUTHENTICATE];
                assert!(challenge.as_bytes().starts_with(b"Bearer realm="));
                response.status().as_u16()
            }
        }
    }

    #[test]
    fn scheme_is_case_insensitive_and_the_token_is_not() {
        for (authorization, expected) in [
            ("Bearer admin", 200),
            ("bearer admin", 200),
            ("BEARER  admin", 200),
            ("Bearer ADMIN", 401),
            ("Bearer ", 401),
            ("Basic admin", 401),
            ("admin", 401),
        ] {
            assert_eq!(
                status(authorization, "POST /purge"),
                expected,
                "{authorization}"
            );
        }
    }

    #[test]
    fn monitoring_token_changes_nothing_and_reads_no_data() {
        assert_eq!(status("Bearer monitor", "GET /metrics"), 200);
        assert_eq!(status("Bearer monitor", "GET /v1/status"), 200);
        let routes = crate::routes::all().into_iter().map(|route| route.request);
        let changes = routes.filter(|request| !request.starts_with("GET "));
        let data = [
            "GET /v1/changes",
            "GET /v1/binlogs/binlog.000001",
            "GET /v1/archive/files/binlog.000001",
            "GET /v1/transaction?scn=1",
            "GET /v1/schema",
            "GET /sources",
            "GET /v1/users",
        ];
        for request in changes.chain(data) {
            let request = request.replace(['{', '}'], "");
            assert_eq!(status("Bearer monitor", &request), 403, "{request}");
        }
    }

    #[test]
    fn reader_uses_only_its_own_consumer() {
        for (token, request, expected) in [
            ("cache", "GET /v1/changes?consumer=cache", 200),
            ("cache", "PUT /v1/consumers/cache", 200),
            ("cache", "GET /v1/schema", 200),
            ("cache", "DELETE /v1/schema", 403),
            ("cache", "GET /v1/changes?consumer=other", 403),
            (
                "cache",
                "GET /v1/changes?consumer=cache&%63onsumer=other",
                403,
            ),
            ("cache", "PUT /v1/consumers/other", 403),
            ("cache", "GET /metrics", 403),
            ("archive", "GET /v1/changes", 200),
            ("archive", "GET /v1/changes?consumer=archive", 403),
            ("archive", "DELETE /v1/consumers/archive", 403),
        ] {
            assert_eq!(
                status(&format!("Bearer {token}"), request),
                expected,
                "{request}"
            );
        }
    }

    #[test]
    fn only_the_web_ui_is_redirected_to_tls() {
        for (line, host, expected) in [
            ("GET /", "kb1:9306", Some("https://kb1:9306/")),
            (
                "GET /?stream=a",
                "[::1]",
                Some("https://[::1]:80/?stream=a"),
            ),
            ("GET /", "not a host", None),
            ("GET /v1/status", "kb1:9306", None),
            ("POST /", "kb1:9306", None),
        ] {
            let (method, path) = line.split_once(' ').expect("a method and a path");
            let request = Request::builder().method(method).uri(path);
            let request = request.header(header::HOST, host);
            let request = request.body(Default::default()).expect("a request");
            assert_eq!(web_ui_over_tls(&request).as_deref(), expected, "{line}");
        }
    }

    #[test]
    fn claimed_name_cannot_hide_the_address() {
        let request = Request::builder().header(USER_HEADER, "zoë (SQL, 10.0.0.9)");
        let request = request.body(Default::default()).expect("a request");
        let (encrypted, from) = (true, Some(IpAddr::from([10, 0, 0, 1])));
        assert_eq!(
            actor(&request, "admin token", ConnectionInfo { encrypted, from }),
            "zoë SQL, 10.0.0.9 (admin token, 10.0.0.1)"
        );
    }

    #[test]
    fn unencrypted_token_warning_is_rate_limited() {
        let admission = Admission::new(terms("of this test"));
        let last = |encrypted, from: Option<IpAddr>| {
            admission.warn_if_unencrypted(ConnectionInfo { encrypted, from });
            *admission.warned.lock().expect("no panic")
        };
        let other = Some(IpAddr::from([10, 0, 0, 1]));
        assert_eq!((last(true, other), last(false, None)), (None, None));
        let first = last(false, other);
        assert!(first.is_some() && last(false, other) == first);
    }
}
