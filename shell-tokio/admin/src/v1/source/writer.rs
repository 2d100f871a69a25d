//! Tells load balancers whether a MySQL server may take writes now.

use axum::extract::Path;
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;

use super::failover::server;
use crate::server::signature::Text;
use crate::{Port, bad_request};

/// The header that HAProxy adds with `http-check send-state`.
const HAPROXY_STATE: &str = "x-haproxy-server-state";

pub(crate) async fn by_name(port: Port, Path(name): Path<String>) -> Result<Text, Response> {
    check(&port, &name).await
}

pub(crate) async fn by_haproxy_state(port: Port, headers: HeaderMap) -> Result<Text, Response> {
    let state = headers
        .get(HAPROXY_STATE)
        .and_then(|value| value.to_str().ok());
    let text =
        "Specify the server, as in /writer/db1:3306, or use HAProxy's `http-check send-state`.";
    let name = state
        .and_then(haproxy_server)
        .ok_or_else(|| bad_request(text.to_owned()))?;
    check(&port, &name).await
}

/// The response does not name the writer, because the request needs no token.
async fn check(port: &Port, name: &str) -> Result<Text, Response> {
    let asked = server(name).map_err(bad_request)?.to_string();
    Ok(match port.status().await?.writer {
        Some(writer) if writer.eq_ignore_ascii_case(&asked) => Text::new("writer\n"),
        Some(_) => Text::new((StatusCode::SERVICE_UNAVAILABLE, "not the writer\n")),
        None => Text::new((StatusCode::SERVICE_UNAVAILABLE, "no writer is known\n")),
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
