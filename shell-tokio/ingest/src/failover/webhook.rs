//! Posts failover events to the operator's webhook, over HTTP or HTTPS.

use std::time::Duration;

use kingbus_platform::os::{self, http_error};
use reqwest::header::CONTENT_TYPE;
use reqwest::redirect::Policy;
use reqwest::{Client, ClientBuilder, Url};
use serde_json::Value;

const REDIRECTS_MAX: usize = 5;

/// Posts `body` to `url`. An HTTPS server is verified against the system's CA certificates. Any
/// status but 2xx is an error.
pub(crate) async fn post(url: &str, body: &Value, timeout: Duration) -> Result<(), String> {
    let posted = send(move || Client::builder().timeout(timeout), url, body).await;
    // The rest of the URL often contains a token.
    let host = Url::parse(url)
        .ok()
        .and_then(|url| url.host_str().map(str::to_owned));
    posted.map_err(|text| format!("the webhook at {}: {text}", host.unwrap_or_default()))
}

async fn send(
    builder: impl Fn() -> ClientBuilder + Send + 'static,
    url: &str,
    body: &Value,
) -> Result<(), String> {
    let is_https = url.starts_with("https://");
    let builder = move || {
        builder()
            .referer(false)
            .https_only(is_https)
            .redirect(redirects())
    };
    // Building the client reads the system's CA certificates. Plain HTTP has to work on a host that has none.
    let client = os::blocking(move || match builder().build() {
        Err(_) if !is_https => builder().tls_certs_only([]).build(),
        built => built,
    });
    let client = client.await;
    let client = client.ok_or("the webhook request failed")?;
    let client = client.map_err(|error| http_error::describe(&error))?;
    let request = client.post(url).header(CONTENT_TYPE, "application/json");
    let response = request.body(body.to_string()).send().await;
    let response = response.map_err(|error| http_error::describe(&error))?;
    match response.status().as_u16() {
        200..300 => Ok(()),
        status => Err(format!("HTTP status {status}")),
    }
}

/// Follows the two redirects that repeat the POST. Any other leads to a page that knows nothing of the event.
fn redirects() -> Policy {
    Policy::custom(|attempt| {
        match matches!(attempt.status().as_u16(), 307 | 308)
            && attempt.previous().len() <= REDIRECTS_MAX
        {
            true => attempt.follow(),
            false => attempt.stop(),
        }
    })
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use axum::{Json, Router, routing};
    use kingbus_admin::server::auth::AccessPolicy;
    use kingbus_admin::server::connections::Connections;
    use kingbus_platform::secret::Secret;
    use kingbus_platform::tls;
    use reqwest::Certificate;
    use serde_json::json;
    use tokio::net::TcpListener;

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
        let (_, policy) = tokio::sync::watch::channel(AccessPolicy::open(tls).into());
        tokio::spawn(Connections::new(policy).serve(listener, routes));
        (address, Certificate::from_pem(pem.as_bytes()).expect("PEM"))
    }

    /// Posts an event, trusting `ca` in addition to the system's CAs.
    async fn posted(url: &str, event: &str, ca: &Certificate) -> Result<(), String> {
        let ca = ca.clone();
        let builder = move || Client::builder().no_proxy().tls_certs_merge([ca.clone()]);
        send(builder, url, &json!({ "event": event })).await
    }

    #[tokio::test]
    async fn webhook_accepts_or_vetoes_over_http_and_https() {
        let (address, ca) = server("127.0.0.1").await;
        for url in ["http", "https"].map(|scheme| format!("{scheme}://{address}/")) {
            assert_eq!(posted(&url, "after", &ca).await, Ok(()));
            let vetoed = posted(&url, "before", &ca).await;
            assert_eq!(vetoed, Err("HTTP status 409".to_owned()));
        }
    }

    #[tokio::test]
    async fn redirect_from_http_to_https_uses_the_trusted_cas() {
        let (address, ca) = server("127.0.0.1").await;
        let url = format!("http://{address}/secure");
        assert_eq!(posted(&url, "after", &ca).await, Ok(()));
    }

    #[tokio::test]
    async fn certificate_must_be_trusted_and_name_the_host() {
        let (address, _) = server("127.0.0.1").await;
        let (misnamed, ca) = server("hooks.example").await;
        for address in [address, misnamed] {
            let refused = posted(&format!("https://{address}/"), "after", &ca).await;
            let refused = refused.expect_err("a wrong certificate");
            assert!(refused.contains("invalid peer certificate"), "{refused}");
        }
    }

    #[tokio::test]
    async fn redirect_to_a_login_page_is_not_consent_and_the_url_stays_secret() {
        let (address, _) = server("127.0.0.1").await;
        let url = format!("http://user:secret@{address}/moved?token=secret");
        let refused = post(&url, &json!({}), Duration::from_secs(30)).await;
        assert_eq!(
            refused,
            Err("the webhook at 127.0.0.1: HTTP status 303".to_owned())
        );
    }

    #[tokio::test]
    async fn unanswered_request_times_out() {
        let (address, _) = server("127.0.0.1").await;
        let builder = || {
            Client::builder()
                .no_proxy()
                .timeout(Duration::from_millis(100))
        };
        let ended = send(builder, &format!("http://{address}/hang"), &json!({})).await;
        assert_eq!(ended, Err("operation timed out".to_owned()));
    }
}
