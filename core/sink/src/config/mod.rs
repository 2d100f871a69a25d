//! Validates a sink's settings, and merges changes into them.

mod policy;
mod producer;
mod stream;
mod topics;

use std::fmt;
use std::sync::Arc;

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::version::Version;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::resume::LinePosition;
use kingbus_cdc::snapshot::SnapshotOptions;
use kingbus_log::state::consumers::{ARCHIVE, CONSUMER_NAME_BYTES_MAX};
use kingbus_schema::Name;
use serde_json::{Map, Value, json};

pub use self::policy::{OnReject, OnStale, Policy};
use self::producer::producer;
use self::stream::stream_options;
pub use self::topics::Topics;
use self::topics::is_legal;
use crate::worker::Assignment;
use crate::{Partition, Route};

const WEBHOOK_ONLY: [&str; 4] = ["url", "secret", "headers", "timeout"];
const KAFKA_ONLY: [&str; 15] = [
    "kafka",
    "topic_prefix",
    "topic",
    "ddl_topic",
    "dead_letter_topic",
    "create_topics",
    "partitions",
    "replication_factor",
    "tombstones",
    "compression",
    "max_record_size",
    "tls",
    "sasl_mechanism",
    "user",
    "password",
];
const SINCE_VERSION_5: [&str; 10] = [
    "include_columns",
    "mask_columns",
    "mask_key",
    "on_stale",
    "resnapshot_interval",
    "markers",
    "on_reject",
    "headers",
    "batch_size",
    "timeout",
];
const KAFKA_ONLY_SINCE_VERSION_5: [&str; 16] = [
    "delivery",
    "fencing",
    "transactional_id_prefix",
    "position_topic",
    "ddl",
    "topic_config",
    "producer_properties",
    "oauth_token_url",
    "oauth_scope",
    "oauth_extensions",
    "debezium_compatible",
    "table_in_key",
    "schema_registry",
    "registry_user",
    "registry_password",
    "registry_ca",
];

/// Valid settings.
pub struct Config {
    pub name: String,
    pub settings: SinkSettings,
    pub policy: Policy,
    pub stream: StreamOptions,
    /// `None` for a webhook.
    pub topics: Option<Topics>,
    pub producer: Vec<(&'static str, String)>,
}

impl Config {
    /// The error starts with the name of the setting.
    pub fn new(name: &str, settings: SinkSettings) -> Result<Config, InvalidValue> {
        let is_kafka = settings.kafka.is_some();
        if is_kafka == settings.url.is_some() {
            return Err(InvalidValue::new(
                "give either kafka or url. To replace one by the other, set it to ''",
            ));
        }
        let applies = |key: &str| {
            if is_kafka {
                !WEBHOOK_ONLY.contains(&key)
            } else {
                !KAFKA_ONLY.contains(&key) && !KAFKA_ONLY_SINCE_VERSION_5.contains(&key)
            }
        };
        if let Some(key) = given(&settings).keys().find(|key| !applies(key)) {
            return Err(InvalidValue::of(
                key,
                format!(
                    "does not apply to {}",
                    if is_kafka { "Kafka" } else { "a webhook" }
                ),
            ));
        }
        if settings.ssl_cert.is_some() != settings.ssl_key.is_some() {
            return Err(InvalidValue::of(
                "ssl_cert",
                "give it together with ssl_key",
            ));
        }
        let prefix = settings.topic_prefix.as_deref().unwrap_or(name);
        Ok(Config {
            stream: stream_options(&settings, prefix)?,
            topics: is_kafka
                .then(|| Topics::new(&settings, prefix))
                .transpose()?,
            producer: producer(name, &settings)?,
            policy: Policy::new(&settings)?,
            name: name.to_owned(),
            settings,
        })
    }

    /// Returns the options of a stream that resumes where the sink is.
    pub fn stream_at(&self, stored: &Assignment) -> StreamOptions {
        let position = &stored.position;
        StreamOptions {
            misses_cascades: stored.delivery.misses_cascades,
            after_line: LinePosition::of(position),
            snapshot: Some(SnapshotOptions {
                progress: position.progress.clone(),
                rows_per_s_max: self.settings.snapshot_rate.filter(|rate| *rate > 0),
                retries_failures: true,
                ..SnapshotOptions::default()
            }),
            ..self.stream.clone()
        }
    }

    pub(crate) fn route(&self, table: Arc<Name>, partition: Partition) -> Arc<Route> {
        let topic = match (&self.topics, partition) {
            (None, _) => String::new(),
            (Some(topics), Partition::First) => topics.ddl.clone(),
            (Some(topics), Partition::ByKey | Partition::Every) => {
                topics.of_table(&table.0, &table.1)
            }
        };
        Arc::new(Route {
            topic,
            table,
            partition,
        })
    }

    pub(crate) fn skip_advice(&self) -> String {
        format!(
            "To skip it, which makes its tables stale, run `kingbus sink skip {}`",
            self.name
        )
    }
}

/// It omits the settings, which include secrets.
impl fmt::Debug for Config {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Config")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Returns the cluster version from which every node can read these settings.
pub fn required_version(settings: &SinkSettings) -> Version {
    let is_new =
        |key: &str| SINCE_VERSION_5.contains(&key) || KAFKA_ONLY_SINCE_VERSION_5.contains(&key);
    if given(settings).keys().any(|key| is_new(key)) {
        Version::FIFTH
    } else {
        Version::FOURTH
    }
}

pub fn check_name(name: &str) -> Result<(), InvalidValue> {
    match name.starts_with(|c: char| c.is_ascii_alphanumeric())
        && name.chars().all(is_legal)
        && name.len() <= CONSUMER_NAME_BYTES_MAX
        && name != ARCHIVE
    {
        true => Ok(()),
        false => Err(InvalidValue::new(format!(
            "invalid sink name {name:?}: use up to {CONSUMER_NAME_BYTES_MAX} letters, digits, dots, dashes \
             and underscores, starting with a letter or digit. The name '{ARCHIVE}' is reserved"
        ))),
    }
}

/// Applies changed settings to the stored ones.
pub fn merge(stored: &SinkSettings, changed: &SinkSettings) -> Result<SinkSettings, InvalidValue> {
    if stored.password.is_some()
        && changed.password.is_none()
        && changed.kafka.is_some()
        && changed.kafka != stored.kafka
    {
        return Err(InvalidValue::of(
            "password",
            "missing. A stored password is never sent to other brokers",
        ));
    }
    if stored.headers.is_some()
        && changed.headers.is_none()
        && changed.url.is_some()
        && changed.url != stored.url
    {
        return Err(InvalidValue::of(
            "headers",
            "missing. Stored headers are never sent to another URL, so give them again or remove them",
        ));
    }
    let mut all = given(stored);
    all.extend(given(changed));
    all.retain(|_, value| *value != "" && *value != json!([]));
    Ok(serde_json::from_value(all.into()).expect("the fields have kept their types"))
}

fn given(settings: &SinkSettings) -> Map<String, Value> {
    let Value::Object(mut all) = json!(settings) else {
        unreachable!("it is a struct")
    };
    all.retain(|_, value| !value.is_null());
    all
}
