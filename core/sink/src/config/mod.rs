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

pub use self::policy::{Guarantee, OnReject, OnStale, Policy};
pub use self::producer::{ProducerConfig, Properties, TopicRole};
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
/// Each secret with a setting that says where it is sent.
const SECRETS: [(&str, &str); 4] = [
    ("password", "kafka"),
    ("password", "oauth_token_url"),
    ("registry_password", "schema_registry"),
    ("headers", "url"),
];

/// Valid settings.
pub struct Config {
    pub name: String,
    pub settings: SinkSettings,
    pub policy: Policy,
    pub stream: StreamOptions,
    /// `None` for a webhook.
    pub topics: Option<Topics>,
    pub producer: ProducerConfig,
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
            producer: ProducerConfig::new(name, &settings)?,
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
            (Some(topics), Partition::ByKey | Partition::Every { .. }) => {
                topics.of_table(&table.0, &table.1)
            }
        };
        Arc::new(Route {
            topic,
            table,
            partition,
            is_dead_letter: false,
        })
    }

    /// The position topic is always created, because the broker's default would not compact it.
    pub fn creates_topic(&self, role: TopicRole) -> bool {
        self.settings.create_topics == Some(true) || role == TopicRole::Position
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

/// Applies the defaults that would change the records of an existing sink.
pub fn initialize(settings: &mut SinkSettings, cluster_version: Version) {
    if settings.kafka.is_some() && cluster_version >= Version::FIFTH {
        settings
            .table_in_key
            .get_or_insert_with(|| "auto".to_owned());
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
    let mut all = given(stored);
    let changed = given(changed);
    for (secret, address) in SECRETS {
        let moves = changed
            .get(address)
            .is_some_and(|new| all.get(address) != Some(new));
        if moves && all.contains_key(secret) && !changed.contains_key(secret) {
            let text = format!(
                "missing. A stored secret is never sent to another address, so give it again with {address}, \
                 or remove it"
            );
            return Err(InvalidValue::of(secret, text));
        }
    }
    // The operator has not necessarily given it, so it must not prevent a change to a webhook.
    if changed.get("kafka").is_some_and(|brokers| brokers == "") {
        all.remove("table_in_key");
    }
    all.extend(changed);
    // Without it, the sink would behave like one from version 1.0.
    if let Some(mode) = all.get_mut("table_in_key").filter(|mode| *mode == "") {
        *mode = "auto".into();
    }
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
