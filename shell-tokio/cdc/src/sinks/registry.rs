//! Encodes a sink's records in Avro, and gets their schemas' IDs from a schema registry.

use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use kingbus_api::doctor::{Diagnosis, Verdict};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_avro::registry::{Registration, Response};
use kingbus_avro::{Converted, Converter, Part};
use kingbus_base::invalid::InvalidValue;
use kingbus_platform::webhook::{Options, WebhookClient, WebhookError};
use kingbus_sink::needs::Needs;
use kingbus_sink::{Config, Failure, Outcome, Record, TopicRole};
use reqwest::Url;
use tokio::task::coop::consume_budget;
use tracing::warn;

use super::redaction::Redaction;
use super::webhook::{client_identity, parse_ca};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The response to a lookup repeats the schema, so it may be this much longer than twice the request.
const EXTRA_BODY_BYTES_MAX: usize = 1 << 20;
const CONTENT_TYPE: &str = "application/vnd.schemaregistry.v1+json";

pub(super) struct AvroEncoder {
    sink: String,
    converter: Converter,
    registry: Registry,
    /// Retries do not log it again.
    last_refused: Option<Registration>,
    /// Set if it must not register schemas. The missing ones get IDs from the highest down.
    unregistered: Option<Vec<String>>,
}

impl AvroEncoder {
    /// Returns `None` for another format. It does not connect.
    pub(super) async fn new(config: &Config) -> Result<Option<AvroEncoder>, InvalidValue> {
        let settings = &config.settings;
        if config.is_avro() {
            return Ok(Some(AvroEncoder {
                sink: config.name.clone(),
                converter: Converter::new(config),
                registry: Registry::new(settings).await?,
                last_refused: None,
                unregistered: None,
            }));
        }
        for (key, value) in [
            ("schema_registry", &settings.schema_registry),
            ("registry_user", &settings.registry_user),
            ("registry_password", &settings.registry_password),
            ("registry_ca", &settings.registry_ca),
        ] {
            if value.is_some() {
                let text = "applies only to --format avro. To remove it, set it to ''";
                return Err(InvalidValue::of(key, text));
            }
        }
        Ok(None)
    }

    pub(super) fn read_only(self) -> AvroEncoder {
        AvroEncoder {
            unregistered: Some(Vec::new()),
            ..self
        }
    }

    /// Returns `None` if the registry has no schema with this ID.
    pub(super) async fn schema_of(&self, id: u32) -> Result<Option<String>, String> {
        if let Some(schema) = self
            .unregistered
            .as_ref()
            .and_then(|all| all.get((u32::MAX - id) as usize))
        {
            return Ok(Some(schema.clone()));
        }
        self.registry
            .call(&["schemas", "ids", &id.to_string()], None)
            .await?
            .fetched()
    }

    /// Replaces keys and values. An error has the number of records that are encoded.
    pub(super) async fn encode(&mut self, records: &mut [Record]) -> Outcome {
        for (index, record) in records.iter_mut().enumerate() {
            let failed = |failure| (index, failure);
            if let Some(key) = self.convert(record, Part::Key).await.map_err(failed)? {
                record.key = key;
            }
            if let Some(value) = self.convert(record, Part::Value).await.map_err(failed)? {
                record.value = value;
            }
            // The same task renews the sink's lease.
            consume_budget().await;
        }
        Ok(())
    }

    pub(super) async fn test(&self, needs: &Needs) -> Diagnosis {
        let is_avro = |role| !matches!(role, TopicRole::Position | TopicRole::DeadLetters);
        let topic = needs.topics.iter().find(|topic| is_avro(topic.role));
        let probe = Registration {
            subject: format!("{}-value", topic.map_or(&self.sink, |topic| &topic.name)),
            schema: r#""string""#.to_owned(),
        };
        let response = self.registry.post(&probe, &[]).await;
        let accepted =
            "The registry accepts lookups. The privilege to register schemas is not tested";
        let (verdict, text) = match response.and_then(|response| response.tested(&probe.subject)) {
            Ok(()) => (Verdict::Ok, accepted.to_owned()),
            Err(text) => (Verdict::Failed, text),
        };
        Diagnosis {
            subject: "schema registry".to_owned(),
            check: "connection".to_owned(),
            verdict,
            text,
            fix: None,
        }
    }

    async fn convert(&mut self, record: &Record, part: Part) -> Result<Option<Bytes>, Failure> {
        let mut converted = self.converter.convert(record, part);
        while let Ok(Converted::NeedsId(registration)) = converted {
            let id = self.id_of(&registration).await?;
            self.converter.set_id(&registration, id);
            converted = self.converter.convert(record, part);
        }
        match converted {
            Ok(Converted::Message(message)) => Ok(Some(message.into())),
            Ok(Converted::Unchanged) => Ok(None),
            Ok(Converted::NeedsId(_)) => unreachable!("the loop has set all IDs"),
            Err(error) => Err(Failure::Rejected(format!(
                "cannot encode it in Avro: {error}"
            ))),
        }
    }

    async fn id_of(&mut self, registration: &Registration) -> Result<u32, Failure> {
        let response = self.registry.post(registration, &[]).await;
        if let Some(id) = response.map_err(Failure::transient)?.looked_up()? {
            return Ok(id);
        }
        let Registration { subject, schema } = registration;
        if let Some(all) = &mut self.unregistered {
            all.push(schema.clone());
            return Ok(u32::MAX - (all.len() - 1) as u32);
        }
        let sink = &self.sink;
        let response = self.registry.post(registration, &["versions"]).await;
        let id = response
            .map_err(Failure::transient)?
            .registered(subject, sink);
        if id.is_err() && self.last_refused.as_ref() != Some(registration) {
            warn!("sink '{sink}' cannot register this schema in the subject {subject}: {schema}");
            self.last_refused = Some(registration.clone());
        }
        id
    }
}

struct Registry {
    client: WebhookClient,
    authorization: Option<String>,
    redaction: Redaction,
}

impl Registry {
    async fn new(settings: &SinkSettings) -> Result<Registry, InvalidValue> {
        let url = parse_url(settings.schema_registry.as_deref())?;
        let is_https = url.scheme() == "https";
        if settings.registry_ca.is_some() && !is_https {
            return Err(InvalidValue::of(
                "registry_ca",
                "needs an https:// URL in schema_registry",
            ));
        }
        let invalid_user = |text| Err(InvalidValue::of("registry_user", text));
        let credentials = match (&settings.registry_user, &settings.registry_password) {
            (None, None) => None,
            (Some(user), _) if user.contains(':') => {
                return invalid_user("must not contain a colon. Use --registry-password-file");
            }
            (Some(user), Some(password)) => {
                Some(BASE64_STANDARD.encode(format!("{user}:{password}")))
            }
            _ => return invalid_user("give it together with --registry-password-file"),
        };
        let options = Options {
            timeout: REQUEST_TIMEOUT,
            connect_timeout: Some(CONNECT_TIMEOUT),
            follows_redirects: false,
            ca: parse_ca("registry_ca", settings.registry_ca.as_deref())?,
            identity: if is_https {
                client_identity(settings)?
            } else {
                None
            },
        };
        let client = WebhookClient::new(url, options).await;
        Ok(Registry {
            client: client.map_err(|error| match &settings.ssl_cert {
                Some(_) if is_https => InvalidValue::of(
                    "ssl_cert",
                    format!("the registry needs a client certificate of X.509 version 3: {error}"),
                ),
                Some(_) | None => InvalidValue::of("schema_registry", error),
            })?,
            redaction: Redaction::new(settings),
            authorization: credentials.map(|credentials| format!("Basic {credentials}")),
        })
    }

    /// Posts a schema to a path below its subject.
    async fn post(&self, registration: &Registration, below: &[&str]) -> Result<Response, String> {
        let path = [&["subjects", &registration.subject], below].concat();
        self.call(&path, Some(registration.body())).await
    }

    /// Sends a `GET` unless there is a body.
    async fn call(&self, path: &[&str], request: Option<Vec<u8>>) -> Result<Response, String> {
        let origin = self.client.origin();
        let no_response = |error: WebhookError| {
            format!(
                "no response from the schema registry at {origin}: {error}. Check that it is running, and \
                 check --schema-registry and, for TLS, --registry-ca"
            )
        };
        let mut headers = vec![("content-type", CONTENT_TYPE)];
        headers.extend(
            self.authorization
                .as_deref()
                .map(|value| ("authorization", value)),
        );
        let bytes_max =
            2 * request.as_ref().map_or(EXTRA_BODY_BYTES_MAX, Vec::len) + EXTRA_BODY_BYTES_MAX;
        let response = self.client.call_below(path, &headers, request).await;
        let mut response = response.map_err(no_response)?;
        let mut body = Vec::new();
        while body.len() < bytes_max {
            match response.chunk().await {
                Ok(Some(chunk)) => body.extend_from_slice(&chunk),
                Ok(None) => break,
                Err(error) => return Err(no_response(error.into())),
            }
        }
        Ok(Response::new(response.status().as_u16(), &body, |text| {
            self.redaction.apply(text)
        }))
    }
}

/// The URL is shown with the sink's settings, so it must not contain a secret.
fn parse_url(text: Option<&str>) -> Result<Url, InvalidValue> {
    let invalid = |text| Err(InvalidValue::of("schema_registry", text));
    let Some(text) = text else {
        return invalid("missing. The avro format needs --schema-registry URL");
    };
    // A password with a slash can parse as a port and a path.
    if text.contains(['@', '?', '#']) {
        return invalid(
            "must not contain an account or a query. Use --registry-user and --registry-password-file",
        );
    }
    if text.contains(',') {
        return invalid("give one URL. Put a load balancer in front of several servers");
    }
    match Url::parse(text.trim()) {
        Ok(url) if matches!(url.scheme(), "http" | "https") => Ok(url),
        Ok(_) | Err(_) => invalid("must be a URL that starts with http:// or https://"),
    }
}
