//! Decides what each bearer token may request, and counts and logs the requests that are refused.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use axum::extract::{Query, Request};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::Response;
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_platform::config::ChangeReader;
use kingbus_platform::metrics::counters::TOKENS_REFUSED;
use tokio::time::Instant;
use tracing::warn;

use crate::error;

/// The paths that the monitoring token may `GET`. None of them returns binlog, rows, table
/// definitions or accounts.
const MONITORING_PATHS: &[&str] = &[
    "/metrics",
    "/status",
    "/source",
    "/members",
    "/v1/openapi.json",
    "/v1/status",
    "/v1/alerts",
    "/v1/source",
    "/v1/source/candidates",
    "/v1/members",
    "/v1/replicas",
    "/v1/consumers",
    "/v1/sinks",
    "/v1/query-server",
    "/v1/row-index",
    "/v1/retention",
    "/v1/binlogs",
    "/v1/archive",
    "/v1/history",
    "/v1/events",
    "/v1/permissions",
    "/v1/streams",
];

/// A client is logged at most once per interval for each reason.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of log lines for all clients in that interval.
const LOG_LINES_MAX: usize = 20;

/// Whether the monitoring token permits a request.
pub fn is_monitoring(method: &str, path: &str) -> bool {
    [Method::GET, Method::HEAD]
        .iter()
        .any(|read| read == method)
        && (MONITORING_PATHS.contains(&path)
            || path
                .rsplit_once('/')
                .is_some_and(|(parent, _)| parent == "/v1/streams"))
}

/// Returns the request's bearer token. The scheme is case-insensitive (RFC 9110, 11.1).
pub(crate) fn bearer(request: &Request) -> Option<&str> {
    let value = request.headers().get(header::AUTHORIZATION)?;
    let (scheme, token) = std::str::from_utf8(value.as_bytes())
        .ok()?
        .split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some(token)
}

/// Checks a request that carries the monitoring token.
pub(crate) fn check_monitor(request: &Request) -> Result<(), Denial> {
    if is_monitoring(request.method().as_str(), request.uri().path()) {
        return Ok(());
    }
    let text =
        "The monitoring token can only read metrics and status. Use admin.token for this request.";
    Err(Denial::Forbidden(text.to_owned()))
}

/// Checks a request that carries a reader's token.
pub(crate) fn check_reader(reader: &ChangeReader, request: &Request) -> Result<(), Denial> {
    if super::dispatch::stream_of(request) != reader.stream {
        return Err(Denial::Forbidden(format!(
            "This token is for the stream '{}' only.",
            reader.stream
        )));
    }
    let (name, path) = (reader.name.as_str(), request.uri().path());
    let query = Query::<Vec<(String, String)>>::try_from_uri(request.uri());
    let query = query.map(|query| query.0).unwrap_or_default();
    let in_query = query.iter().filter(|(key, _)| key == "consumer");
    let in_path = path
        .strip_prefix("/v1/consumers/")
        .map(|rest| rest.strip_suffix("/snapshot").unwrap_or(rest));
    let mut consumers = in_query.map(|(_, value)| value.as_str()).chain(in_path);
    let is_routed = path == "/v1/changes"
        || path == "/v1/row-history"
        || path == "/v1/schema" && request.method() == Method::GET
        || in_path.is_some();
    if is_routed && consumers.all(|consumer| consumer == name && consumer != ARCHIVE) {
        return Ok(());
    }
    Err(Denial::Forbidden(match name {
        ARCHIVE => format!(
            "This token is for /v1/changes only, because the consumer name '{ARCHIVE}' is reserved. \
             Rename the reader in admin.readers."
        ),
        _ => {
            format!(
                "This token is for /v1/changes, /v1/row-history, GET /v1/schema and the \
                 consumer '{name}' only."
            )
        }
    }))
}

/// The reason why a request is not authorized.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Denial {
    /// It has no bearer token.
    Missing,
    /// Its token is not configured.
    Invalid,
    /// Its token does not permit it, as the text explains.
    Forbidden(String),
}

impl Denial {
    /// Returns the index in [`TOKEN_REASONS`](kingbus_platform::metrics::counters::TOKEN_REASONS).
    fn index(&self) -> usize {
        match self {
            Denial::Missing => 0,
            Denial::Invalid => 1,
            Denial::Forbidden(_) => 2,
        }
    }

    /// Builds the response, with the challenge of RFC 6750, 3.
    pub(crate) fn response(&self) -> Response {
        let (status, challenge, text) = match self {
            Denial::Missing => (
                StatusCode::UNAUTHORIZED,
                r#"Bearer realm="kingbus""#,
                "This request needs the header `Authorization: Bearer TOKEN`. Use admin.token from the \
                 configuration, or admin.monitor_token for metrics and status.",
            ),
            Denial::Invalid => (
                StatusCode::UNAUTHORIZED,
                r#"Bearer realm="kingbus", error="invalid_token""#,
                "The token is not valid on this node. Use admin.token from its configuration, or \
                 admin.monitor_token for metrics and status.",
            ),
            Denial::Forbidden(text) => (
                StatusCode::FORBIDDEN,
                r#"Bearer realm="kingbus", error="insufficient_scope""#,
                text.as_str(),
            ),
        };
        let mut response = error(status, text);
        let challenge = HeaderValue::from_static(challenge);
        response
            .headers_mut()
            .insert(header::WWW_AUTHENTICATE, challenge);
        response
    }
}

/// Counts denials and logs them at a limited rate.
#[derive(Debug, Default)]
pub(crate) struct DenialLog(Mutex<Interval>);

/// The clients and reasons that have been logged since `start`.
#[derive(Debug, Default)]
struct Interval {
    start: Option<Instant>,
    logged: BTreeSet<(Option<IpAddr>, usize)>,
}

impl DenialLog {
    /// Records a denial. `from` is `None` for a local client.
    pub(crate) fn record(&self, denial: &Denial, from: Option<IpAddr>, request: &Request) {
        TOKENS_REFUSED[denial.index()].fetch_add(1, Ordering::Relaxed);
        let reason = match denial {
            // The web UI's first request never has a token.
            Denial::Missing => return,
            Denial::Invalid => "the token is invalid",
            Denial::Forbidden(_) => "the token does not permit it",
        };
        if self.is_due(from, denial, Instant::now()) {
            let (method, path) = (request.method().as_str(), request.uri().path());
            warn!("refused {method:.10} {path:.100}: {reason}");
        }
    }

    fn is_due(&self, from: Option<IpAddr>, denial: &Denial, now: Instant) -> bool {
        let mut interval = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if interval
            .start
            .is_none_or(|start| now >= start + LOG_INTERVAL)
        {
            interval.start = Some(now);
            interval.logged.clear();
        }
        interval.logged.len() < LOG_LINES_MAX && interval.logged.insert((from, denial.index()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes;

    #[test]
    fn every_monitoring_path_is_routed() {
        let routes: Vec<_> = routes::all()
            .into_iter()
            .chain(routes::internal())
            .collect();
        for path in MONITORING_PATHS {
            let request = format!("GET {path}");
            assert!(
                routes.iter().any(|route| route.request == request),
                "{path}"
            );
        }
    }

    #[test]
    fn log_is_limited_per_client_and_in_total() {
        let (log, now) = (DenialLog::default(), Instant::now());
        let is_due = |host: u8, at| log.is_due(Some([10, 0, 0, host].into()), &Denial::Invalid, at);
        assert!(is_due(0, now) && !is_due(0, now));
        let others = (1..=255).filter(|host| is_due(*host, now));
        assert_eq!(others.count(), LOG_LINES_MAX - 1);
        assert!(is_due(0, now + LOG_INTERVAL));
    }
}
