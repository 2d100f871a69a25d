//! Posts a sink's records as signed batches of JSON lines.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::text::printable;
use kingbus_platform::os;
use kingbus_platform::webhook::{Options, WebhookClient, WebhookError};
use kingbus_sink::{Batch, Config, Failure, Record};
use reqwest::header::RETRY_AFTER;
use reqwest::{Certificate, Identity, Response, Url};
use tokio::time::timeout;

use super::headers::Headers;
use super::redaction::Redaction;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// A response's body is read up to these limits. Beyond them, its connection is not used again.
const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
/// An error shows this much of it.
const REASON_CHARS_MAX: usize = 200;
/// A longer request is signed on another thread, because the sink's task also renews its lease.
const INLINE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Webhook {
    client: WebhookClient,
    headers: Arc<Headers>,
    requests: u64,
    redaction: Redaction,
}

impl Webhook {
    pub(super) async fn new(
        config: &Config,
        sink_id: u64,
        sequence: u64,
    ) -> Result<Webhook, InvalidValue> {
        let settings = &config.settings;
        let url = settings
            .url
            .as_deref()
            .and_then(|text| Url::parse(text.trim()).ok());
        let url = url
            .filter(|url| matches!(url.scheme(), "http" | "https"))
            .ok_or_else(|| {
                InvalidValue::of("url", "must be a URL that starts with http:// or https://")
            })?;

        let options = Options {
            timeout: Duration::from_millis(config.policy.timeout_ms),
            connect_timeout: Some(CONNECT_TIMEOUT),
            follows_redirects: false,
            ca: parse_ca("ssl_ca", settings.ssl_ca.as_deref())?,
            identity: client_identity(settings)?,
        };
        let redaction = Redaction::new(settings);
        let client = WebhookClient::new(url, options).await;
        Ok(Webhook {
            client: client.map_err(InvalidValue::new)?,
            headers: Arc::new(Headers::new(config, sink_id, sequence)?),
            requests: 0,
            redaction,
        })
    }

    pub(super) fn origin(&self) -> String {
        self.client.origin()
    }

    pub(super) async fn send(&mut self, batch: &Batch) -> Result<(), Failure> {
        let (headers, body) = self.sign(batch).await?;
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        let response = self
            .client
            .post(&headers, body)
            .await
            .map_err(|error| self.failure(&error))?;
        let status = response.status().as_u16();
        let wait_s = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| retry_after_s(value.to_str().ok()?, os::unix_time()));
        let reason = self.redaction.apply(&read_body(response).await);
        let reason = format!("{:.REASON_CHARS_MAX$}", printable(&reason));
        match Failure::of_status(status, &reason, wait_s.unwrap_or(0).saturating_mul(1_000)) {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// Returns the headers and the body of the next request.
    async fn sign(&mut self, batch: &Batch) -> Result<(Vec<(String, String)>, Vec<u8>), Failure> {
        self.requests += 1;
        let request = self.requests;
        let headers = self.headers.clone();
        let sign = move |batch: &Batch| {
            let mut body = Vec::new();
            for record in &batch.records {
                record.put_line(&mut body);
            }
            (
                headers.of(request, batch.number, &body, os::unix_time()),
                body,
            )
        };
        if batch.records.iter().map(Record::bytes).sum::<usize>() <= INLINE_BYTES_MAX {
            return Ok(sign(batch));
        }
        let batch = batch.clone();
        let signed = os::cpu_bound(move || sign(&batch)).await;
        signed.ok_or_else(|| Failure::transient("signing a request was interrupted"))
    }

    fn failure(&self, error: &WebhookError) -> Failure {
        let mut text = format!("{}: {error}", self.origin());
        if matches!(error, WebhookError::Http(error) if error.is_timeout() && !error.is_connect()) {
            text += ". Raise --timeout if single records take that long";
        }
        match error {
            // A server or proxy may also close the connection of a request that takes too long.
            WebhookError::Http(error) if !error.is_connect() => Failure::TimedOut {
                text,
                retry_after_ms: 0,
            },
            WebhookError::Http(_) | WebhookError::ShuttingDown => Failure::transient(text),
        }
    }
}

pub(super) fn parse_ca(
    key: &str,
    pem: Option<&str>,
) -> Result<Option<Vec<Certificate>>, InvalidValue> {
    match pem.map(|pem| Certificate::from_pem_bundle(pem.as_bytes())) {
        None => Ok(None),
        Some(Ok(all)) if !all.is_empty() => Ok(Some(all)),
        Some(_) => Err(InvalidValue::of(key, "has no certificate in PEM format")),
    }
}

pub(super) fn client_identity(settings: &SinkSettings) -> Result<Option<Identity>, InvalidValue> {
    let (Some(certificate), Some(key)) = (&settings.ssl_cert, &settings.ssl_key) else {
        return Ok(None);
    };
    Identity::from_pem(format!("{certificate}\n{key}").as_bytes())
        .map(Some)
        .map_err(|_| InvalidValue::of("ssl_cert", "it or its key is not in PEM format"))
}

/// Returns the body as one line. It has no backticks, which mark the commands that an alert recommends.
async fn read_body(mut response: Response) -> String {
    let mut body = Vec::new();
    let read = async {
        while body.len() < BODY_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
    };
    // The status has decided the outcome.
    let _ = timeout(BODY_TIMEOUT, read).await;
    let text = String::from_utf8_lossy(&body).replace('`', "'");
    text.split_whitespace().collect::<Vec<_>>().join(" ")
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

#[test]
fn large_request_is_signed_outside_the_sinks_task() {
    use kingbus_sink::{Partition, RecordKind, Route};

    let settings = serde_json::from_str(r#"{"url":"http://h/","secret":"s"}"#).expect("settings");
    let config = Config::new("out", settings).expect("valid");
    let record = Record {
        route: Arc::new(Route {
            topic: String::new(),
            table: Arc::default(),
            partition: Partition::ByKey,
            is_dead_letter: false,
            rejection: None,
        }),
        kind: RecordKind::Upsert,
        scn: Default::default(),
        id: "1/1".to_owned(),
        key: Default::default(),
        value: vec![b' '; INLINE_BYTES_MAX].into(),
        avro_schema: None,
        headers: None,
    };
    let batch = Batch {
        number: 1,
        records: vec![record],
        is_transaction: false,
        position_record: None,
        is_compared: false,
    };
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.max_blocking_threads(1).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        let mut webhook = Webhook::new(&config, 1, 1).await.expect("valid");
        let (release, released) = std::sync::mpsc::channel::<()>();
        let _only_thread = tokio::task::spawn_blocking(move || released.recv());
        assert!(timeout(Duration::ZERO, webhook.sign(&batch)).await.is_err());
        drop(release);
        assert!(webhook.sign(&batch).await.is_ok());
    });
}
