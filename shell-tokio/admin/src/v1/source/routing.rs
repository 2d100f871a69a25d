//! Tells load balancers whether a MySQL server may take writes or reads now.
//!
//! The responses name no server, because the requests need no token.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Query};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use kingbus_admin_api::source::ReaderQuery;
use kingbus_api::input::duration;

use super::failover::server;
use crate::server::signature::Text;
use crate::{Port, bad_request};

/// The header that HAProxy adds with `http-check send-state`.
const HAPROXY_STATE: &str = "x-haproxy-server-state";

const LAG_MAX_DEFAULT: &str = "10s";

pub(crate) async fn writer_by_name(port: Port, Path(name): Path<String>) -> Result<Text, Response> {
    let asked = server(&name).map_err(bad_request)?.to_string();
    Ok(match port.status().await?.writer {
        Some(writer) if writer.eq_ignore_ascii_case(&asked) => Text::new("writer\n"),
        Some(_) => Text::new((StatusCode::SERVICE_UNAVAILABLE, "not the writer\n")),
        None => Text::new((StatusCode::SERVICE_UNAVAILABLE, "no writer is known\n")),
    })
}

pub(crate) async fn writer_by_haproxy_state(
    port: Port,
    headers: HeaderMap,
) -> Result<Text, Response> {
    let name = named_by_haproxy(&headers, "writer").map_err(bad_request)?;
    writer_by_name(port, Path(name)).await
}

pub(crate) async fn reader_by_name(
    port: Port,
    Path(name): Path<String>,
    query: Result<Query<ReaderQuery>, QueryRejection>,
) -> Result<Text, Response> {
    let Query(query) = query.map_err(|rejection| bad_request(rejection.body_text()))?;
    let lag_ms_max = duration::parse_ms(query.max_lag.as_deref().unwrap_or(LAG_MAX_DEFAULT))
        .map_err(|error| bad_request(format!("max_lag: {error}")))?;
    let asked = server(&name).map_err(bad_request)?.to_string();
    Ok(
        match port.status().await?.check_reader(&asked, lag_ms_max) {
            Ok(()) => Text::new("reader\n"),
            Err(reason) => Text::new((StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n"))),
        },
    )
}

pub(crate) async fn reader_by_haproxy_state(
    port: Port,
    headers: HeaderMap,
    query: Result<Query<ReaderQuery>, QueryRejection>,
) -> Result<Text, Response> {
    let name = named_by_haproxy(&headers, "reader").map_err(bad_request)?;
    reader_by_name(port, Path(name), query).await
}

fn named_by_haproxy(headers: &HeaderMap, check: &str) -> Result<String, String> {
    let state = headers
        .get(HAPROXY_STATE)
        .and_then(|value| value.to_str().ok());
    state.and_then(haproxy_server).ok_or_else(|| {
        format!(
            "Specify the server, as in /{check}/db1:3306, or use HAProxy's `http-check send-state`."
        )
    })
}

/// Returns `HOST:PORT` from a state such as `UP 2/3; address=10.0.0.1; port=3306; name=mysql/db1`.
fn haproxy_server(state: &str) -> Option<String> {
    let field = |name| {
        state
            .split(';')
            .find_map(|field| field.trim().strip_prefix(name))
    };
    let (address, port) = (field("address=")?, field("port=")?);
    Some(match address.contains(':') {
        true => format!("[{address}]:{port}"),
        false => format!("{address}:{port}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_read_from_haproxys_state() {
        let state = "UP 2/3; address=10.0.0.1; port=3306; name=mysql/db1; node=lb; weight=1/2";
        assert_eq!(haproxy_server(state).as_deref(), Some("10.0.0.1:3306"));
        assert_eq!(
            haproxy_server("UP; address=::1; port=1").as_deref(),
            Some("[::1]:1")
        );
        assert_eq!(haproxy_server("UP; name=mysql/db1"), None);
    }
}
