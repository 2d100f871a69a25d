//! Posts a sink's records as signed batches of JSON lines.

use std::time::{Duration, UNIX_EPOCH};

use hmac::{Hmac, Mac};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::types::Index;
use kingbus_platform::os;
use kingbus_platform::webhook::{Options, WebhookClient};
use kingbus_sink::{Failure, Record};
use reqwest::header::RETRY_AFTER;
use reqwest::{Certificate, Identity, Url};
use sha2::Sha256;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);

pub(super) struct Webhook {
    client: WebhookClient,
    sink: String,
    signer: Hmac<Sha256>,
    epoch: Index,
    requests: u64,
}

impl Webhook {
    pub(super) async fn new(
        sink: &str,
        settings: &SinkSettings,
        epoch: Index,
    ) -> Result<Webhook, InvalidValue> {
        let url = settings
            .url
            .as_deref()
            .and_then(|text| Url::parse(text.trim()).ok());
        let url = url
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or_else(|| {
                InvalidValue::of("url", "must be a URL that starts with http:// or https://")
            })?;
        let secret = settings
            .secret
            .as_ref()
            .ok_or_else(|| InvalidValue::of("secret", "must not be empty"))?;
        let mut options = Options {
            timeout: TIMEOUT,
            connect_timeout: Some(CONNECT_TIMEOUT),
            follows_redirects: false,
            ca: None,
            identity: None,
        };
        if let Some(pem) = &settings.ssl_ca {
            let all = Certificate::from_pem_bundle(pem.as_bytes())
                .ok()
                .filter(|all| !all.is_empty());
            options.ca =
                Some(all.ok_or_else(|| {
                    InvalidValue::of("ssl_ca", "has no certificate in PEM format")
                })?);
        }
        if let Some((certificate, key)) = settings.ssl_cert.as_ref().zip(settings.ssl_key.as_ref())
        {
            let identity = Identity::from_pem(format!("{certificate}\n{key}").as_bytes());
            options.identity =
                Some(identity.map_err(|_| {
                    InvalidValue::of("ssl_cert", "it or its key is not in PEM format")
                })?);
        }
        let client = WebhookClient::new(url, options).await;
        Ok(Webhook {
            client: client.map_err(InvalidValue::new)?,
            sink: sink.to_owned(),
            signer: Hmac::new_from_slice(secret.as_bytes()).expect("a key can have any length"),
            epoch,
            requests: 0,
        })
    }

    pub(super) fn origin(&self) -> String {
        self.client.origin()
    }

    pub(super) async fn send(&mut self, records: &[Record]) -> Result<(), Failure> {
        let body = records
            .iter()
            .map(|record| &record.value[..])
            .collect::<Vec<_>>()
            .concat();
        let now = os::unix_time();
        let signature = self
            .signer
            .clone()
            .chain_update(format!("{now}."))
            .chain_update(&body)
            .finalize();
        self.requests += 1;
        let sequence = format!("{:020}.{:020}", self.epoch.0, self.requests);
        let signature = format!("t={now},v1={}", hex::encode(signature.into_bytes()));
        let headers = [
            ("content-type", "application/x-ndjson"),
            ("kingbus-sink", &self.sink),
            ("kingbus-sequence", &sequence),
            ("kingbus-signature", &signature),
            ("user-agent", concat!("kingbus/", env!("CARGO_PKG_VERSION"))),
        ];
        let response = self.client.post(&headers, body).await;
        let response =
            response.map_err(|error| Failure::transient(format!("{}: {error}", self.origin())))?;
        let wait_s = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| retry_after_s(value.to_str().ok()?, os::unix_time()));
        Failure::of_status(
            response.status().as_u16(),
            wait_s.unwrap_or(0).saturating_mul(1_000),
        )
        .map_or(Ok(()), Err)
    }
}

fn retry_after_s(value: &str, unix_s: u64) -> Option<u64> {
    let until = || {
        httpdate::parse_http_date(value)
            .ok()?
            .duration_since(UNIX_EPOCH)
            .ok()?
            .as_secs()
            .checked_sub(unix_s)
    };
    value.trim().parse().ok().or_else(until)
}

#[test]
fn retry_after_is_seconds_or_a_date() {
    let waits =
        ["7", "Thu, 01 Jan 1970 00:02:00 GMT", "soon"].map(|value| retry_after_s(value, 100));
    assert_eq!(waits, [Some(7), Some(20), None]);
}
