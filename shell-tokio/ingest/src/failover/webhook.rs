//! Posts failover events to the operator's webhook, over HTTP or HTTPS.

use std::time::Duration;

use kingbus_platform::webhook::{Options, WebhookClient, WebhookError};
use reqwest::{Certificate, Url};
use serde_json::Value;

use crate::failover::hooks::HookError;

/// Why a request was not accepted.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PostError {
    #[error("{0}")]
    Url(url::ParseError),
    #[error("{0}")]
    Request(WebhookError),
    #[error("HTTP status {status}")]
    Status { status: u16 },
}

/// Posts `body` to `url`. An HTTPS server is verified against the system's CA certificates. Any
/// status but 2xx is an error.
pub(crate) async fn post(url: &str, body: &Value, timeout: Duration) -> Result<(), HookError> {
    let posted = send(url, body, timeout, None).await;
    // The rest of the URL often contains a token.
    let host = Url::parse(url)
        .ok()
        .and_then(|url| url.host_str().map(str::to_owned));
    posted.map_err(|error| HookError::Webhook {
        host: host.unwrap_or_default(),
        error,
    })
}

async fn send(
    url: &str,
    body: &Value,
    timeout: Duration,
    ca: Option<Vec<Certificate>>,
) -> Result<(), PostError> {
    let url = Url::parse(url).map_err(PostError::Url)?;
    let options = Options {
        timeout,
        connect_timeout: None,
        follows_redirects: true,
        ca,
        identity: None,
    };
    let request = async {
        let client = WebhookClient::new(url, options).await?;
        let headers = [("content-type", "application/json")];
        client.post(&headers, body.to_string().into()).await
    };
    let response = request.await.map_err(PostError::Request)?;
    match response.status().as_u16() {
        200..300 => Ok(()),
        status => Err(PostError::Status { status }),
    }
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use axum::{Json, Router, routing};
    use kingbus_platform::secret::Secret;
    use kingbus_platform::{os, tls};
    use serde_json::json;
    use tokio::io::copy_bidirectional;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    /// Starts a server with a self-signed certificate for `name`. It vetoes the `before` event and
    /// never answers at `/hang`. Returns its address and certificate.
    async fn server(name: &str) -> (String, Certificate) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address").to_string();
        let key = rcgen::KeyPair::generate().expect("a key");
        let params = rcgen::CertificateParams::new([name.to_owned()]).expect("a name");
        let pem = params.self_signed(&key).expect("complete").pem();
        let tls = tls::acceptor(&pem, &Secret::new(key.serialize_pem()), None).expect("usable");
        let hook = |Json(body): Json<Value>| async move {
            match body["event"] == "before" {
                true => StatusCode::CONFLICT,
                false => StatusCode::NO_CONTENT,
            }
        };
        let secure = format!("https://{address}/");
        let routes = Router::new()
            .route(
                "/secure",
                routing::post(async move || axum::response::Redirect::permanent(&secure)),
            )
            .route("/", routing::post(hook))
            .route(
                "/moved",
                routing::post(async || axum::response::Redirect::to("/login")),
            )
            .route("/login", routing::get(async || "Please log in"))
            .route("/hang", routing::post(std::future::pending::<()>));
        let backend = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let backend_address = backend.local_addr().expect("an address");
        tokio::spawn(axum::serve(backend, routes).into_future());
        // A proxy that terminates TLS if the client uses it.
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                let tls = tls.clone();
                tokio::spawn(async move {
                    let mut backend = TcpStream::connect(backend_address).await?;
                    if os::first_byte(&mut client).await? == tls::HANDSHAKE {
                        copy_bidirectional(&mut tls.accept(client).await?, &mut backend).await
                    } else {
                        copy_bidirectional(&mut client, &mut backend).await
                    }
                });
            }
        });
        (address, Certificate::from_pem(pem.as_bytes()).expect("PEM"))
    }

    /// Posts an event, trusting `ca`.
    async fn posted(url: &str, event: &str, ca: &Certificate) -> Result<(), PostError> {
        let body = json!({ "event": event });
        send(url, &body, Duration::from_secs(120), Some(vec![ca.clone()])).await
    }

    #[tokio::test]
    async fn webhook_accepts_or_vetoes_over_http_and_https() {
        let (address, ca) = server("127.0.0.1").await;
        for url in ["http", "https"].map(|scheme| format!("{scheme}://{address}/")) {
            posted(&url, "after", &ca).await.expect("accepted");
            let vetoed = posted(&url, "before", &ca).await;
            assert_eq!(vetoed.unwrap_err().to_string(), "HTTP status 409");
        }
    }

    #[tokio::test]
    async fn redirect_from_http_to_https_uses_the_trusted_cas() {
        let (address, ca) = server("127.0.0.1").await;
        let url = format!("http://{address}/secure");
        posted(&url, "after", &ca).await.expect("accepted");
    }

    #[tokio::test]
    async fn certificate_must_be_trusted_and_name_the_host() {
        let (address, _) = server("127.0.0.1").await;
        let (misnamed, ca) = server("hooks.example").await;
        for address in [address, misnamed] {
            let refused = posted(&format!("https://{address}/"), "after", &ca).await;
            let refused = refused.expect_err("a wrong certificate");
            assert!(
                refused.to_string().contains("invalid peer certificate"),
                "{refused}"
            );
        }
    }

    #[tokio::test]
    async fn redirect_to_a_login_page_is_not_consent_and_the_url_stays_secret() {
        let (address, _) = server("127.0.0.1").await;
        let url = format!("http://user:secret@{address}/moved?token=secret");
        let refused = post(&url, &json!({}), Duration::from_secs(30)).await;
        assert_eq!(
            refused.unwrap_err().to_string(),
            "the webhook at 127.0.0.1: HTTP status 303"
        );
    }

    #[tokio::test]
    async fn unanswered_request_times_out() {
        let (address, _) = server("127.0.0.1").await;
        let url = format!("http://{address}/hang");
        let ended = send(&url, &json!({}), Duration::from_millis(100), None).await;
        assert_eq!(ended.unwrap_err().to_string(), "operation timed out");
    }
}
