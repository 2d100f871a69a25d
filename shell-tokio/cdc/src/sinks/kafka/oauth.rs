//! Gets the tokens for OAUTHBEARER with OAuth's client credentials grant (RFC 6749, section 4.4).

use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_platform::os;
use kingbus_platform::webhook::{Options, WebhookClient};
use rdkafka::error::RDKafkaErrorCode as Code;
use reqwest::{Certificate, Url};
use serde_json::Value;
use tokio::runtime::Handle;

use super::client::{REQUEST_TIMEOUT, lock};
use super::error::Error;
use crate::sinks::redaction::Redaction;

const BODY_BYTES_MAX: usize = 64 << 10;
/// For an endpoint that does not say when its token expires.
const DEFAULT_LIFETIME_S: u64 = 60;
const LIFETIME_S_MAX: u64 = 86_400;
const RETRY_S: u64 = 5;

pub(super) struct TokenSource {
    endpoint: Arc<Endpoint>,
    runtime: Handle,
    /// With the time of the next request.
    latest: Mutex<Option<(Result<Token, Error>, u64)>>,
}

#[derive(Clone)]
pub(super) struct Token {
    pub(super) value: String,
    pub(super) expires_unix_s: u64,
}

struct Endpoint {
    /// The endpoint's certificate may be from the brokers' CA or from a public one.
    clients: Vec<WebhookClient>,
    authorization: String,
    body: String,
    redaction: Redaction,
}

impl TokenSource {
    pub(super) async fn new(settings: &SinkSettings) -> Result<Option<TokenSource>, InvalidValue> {
        let (Some(url), Some(user), Some(password)) = (
            &settings.oauth_token_url,
            &settings.user,
            &settings.password,
        ) else {
            return Ok(None);
        };
        let is_valid =
            |url: &Url| matches!(url.scheme(), "http" | "https") && url.password().is_none();
        let url = Url::parse(url.trim())
            .ok()
            .filter(is_valid)
            .ok_or_else(|| {
                InvalidValue::of(
                    "oauth_token_url",
                    "must start with http:// or https://, and have no password",
                )
            })?;
        let own_ca = settings
            .ssl_ca
            .as_ref()
            .and_then(|pem| Certificate::from_pem_bundle(pem.as_bytes()).ok());
        let mut clients = Vec::new();
        for ca in own_ca.map(Some).into_iter().chain([None]) {
            let options = Options {
                timeout: REQUEST_TIMEOUT,
                connect_timeout: Some(Duration::from_secs(3)),
                follows_redirects: false,
                ca,
                identity: None,
            };
            match WebhookClient::new(url.clone(), options).await {
                Ok(client) => clients.push(client),
                Err(error) if clients.is_empty() => {
                    return Err(InvalidValue::of("oauth_token_url", error));
                }
                Err(_) => {}
            }
        }
        let form = [
            ("grant_type", Some("client_credentials")),
            ("scope", settings.oauth_scope.as_deref()),
        ];
        let endpoint = Endpoint {
            clients,
            // Not URL-encoded, as in Kafka's own clients.
            authorization: format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))),
            body: serde_urlencoded::to_string(form).expect("pairs of strings"),
            redaction: Redaction::new(settings),
        };
        Ok(Some(TokenSource {
            endpoint: Arc::new(endpoint),
            runtime: Handle::current(),
            latest: Mutex::default(),
        }))
    }

    /// Renews the token after half of its lifetime, which blocks. An outage matters only once it has expired.
    pub(super) fn current(&self) -> Result<Token, Error> {
        let mut latest = lock(&self.latest);
        let now_s = os::unix_time();
        let (token, renews_s) = match latest.take() {
            Some((token, renews_s)) if now_s < renews_s => (token, renews_s),
            previous => match (self.fetch(), previous) {
                (Ok(token), _) => (Ok(token.clone()), now_s.midpoint(token.expires_unix_s)),
                (Err(_), Some((Ok(token), _)))
                    if os::unix_time() + RETRY_S < token.expires_unix_s =>
                {
                    (Ok(token), os::unix_time() + RETRY_S)
                }
                (Err(error), _) => (Err(error), os::unix_time() + RETRY_S),
            },
        };
        *latest = Some((token.clone(), renews_s));
        token
    }

    fn fetch(&self) -> Result<Token, Error> {
        let endpoint = self.endpoint.clone();
        let task = self.runtime.spawn(async move { endpoint.request().await });
        let result = self
            .runtime
            .block_on(task)
            .map_err(|_| Error::from(Code::Interrupted))?;
        result.map_err(|reason| {
            Error::new(Code::Authentication, &reason)
                .context(format!(
                    "cannot get an OAuth token from {}",
                    self.endpoint.clients[0].origin()
                ))
                .advise("Check --oauth-token-url, --oauth-scope, --user and --password-file")
        })
    }
}

impl Endpoint {
    async fn request(&self) -> Result<Token, String> {
        let headers = [
            ("authorization", &*self.authorization),
            ("content-type", "application/x-www-form-urlencoded"),
            ("accept", "application/json"),
        ];
        let mut failure = String::new();
        for client in &self.clients {
            let mut response = match client.post(&headers, self.body.clone().into()).await {
                Ok(response) => response,
                Err(error) => {
                    failure = error.to_string();
                    continue;
                }
            };
            let mut body = Vec::new();
            while body.len() < BODY_BYTES_MAX
                && let Ok(Some(chunk)) = response.chunk().await
            {
                body.extend_from_slice(&chunk);
            }
            let token = parse(response.status().as_u16(), &body, os::unix_time());
            return token.map_err(|reason| self.redaction.apply(&reason));
        }
        Err(failure)
    }
}

fn parse(status: u16, body: &[u8], now_s: u64) -> Result<Token, String> {
    let body: Value = serde_json::from_slice(body).unwrap_or_default();
    let Some(value) = body["access_token"].as_str().filter(|_| status == 200) else {
        let reason = body["error_description"]
            .as_str()
            .or(body["error"].as_str());
        return Err(format!(
            "HTTP status {status}: {}",
            reason.unwrap_or("no access_token")
        ));
    };
    let lifetime = &body["expires_in"];
    let lifetime_s = lifetime
        .as_u64()
        .or_else(|| lifetime.as_str()?.parse().ok());
    Ok(Token {
        value: value.to_owned(),
        expires_unix_s: now_s
            + lifetime_s
                .unwrap_or(DEFAULT_LIFETIME_S)
                .clamp(2, LIFETIME_S_MAX),
    })
}

#[test]
fn response_gives_a_bounded_lifetime_or_the_reason() {
    for (status, body, expected) in [
        (200, r#"{"access_token":"t","expires_in":"300"}"#, Ok(301)),
        (
            200,
            r#"{"access_token":"t","expires_in":18446744073709551615}"#,
            Ok(86_401),
        ),
        (200, "<html>", Err("HTTP status 200: no access_token")),
        (
            401,
            r#"{"error":"invalid_client"}"#,
            Err("HTTP status 401: invalid_client"),
        ),
    ] {
        let expiry = parse(status, body.as_bytes(), 1).map(|token| token.expires_unix_s);
        assert_eq!(expiry, expected.map_err(str::to_owned));
    }
}
