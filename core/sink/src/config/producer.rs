//! Derives the librdkafka properties of a Kafka sink, and the settings of the topics that it creates.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use kingbus_api::input::{named, size};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;

use super::stream::routing;
use super::topics::is_legal;

/// A broker closes the connection at a request of 100 MiB.
const RECORD_BYTES: RangeInclusive<u64> = 1 << 10..=96 << 20;
const DEFAULT_RECORD_BYTES: usize = 1 << 20;
/// For the headers of a record and of its batch.
const FRAMING_BYTES: usize = 1 << 10;

const CLEANUP: &str = "cleanup.policy";
/// A consumer gets every change for as long as it would with Kafka's default retention.
const COMPACTION_LAG_MS: u64 = 7 * 86_400_000;

/// The properties that the guarantee depends on, and those that bound delays and memory.
const DEFAULTS: [(&str, &str); 11] = [
    ("acks", "all"),
    // Its retries keep the order of a partition.
    ("enable.idempotence", "true"),
    // As the Java client, except that the records of a table without a key share one partition.
    ("partitioner", "murmur2"),
    ("sticky.partitioning.linger.ms", "0"),
    // The end of a batch flushes the queue.
    ("linger.ms", "20"),
    ("queue.buffering.max.messages", "0"),
    ("socket.nagle.disable", "true"),
    ("socket.keepalive.enable", "true"),
    ("reconnect.backoff.max.ms", "2000"),
    ("topic.metadata.propagation.max.ms", "5000"),
    ("enable.metrics.push", "false"),
];

/// The properties that an operator may set, or their prefixes. Others would weaken the guarantee, hold
/// secrets, or have the node read files and run programs.
const TUNABLE: [&str; 21] = [
    "allow.auto.create.topics",
    "batch.*",
    "broker.address.*",
    "client.*",
    "compression.level",
    "connections.max.idle.ms",
    "enable.ssl.certificate.verification",
    "linger.ms",
    "max.in.flight*",
    "metadata.max.age.ms",
    "metadata.recovery.*",
    "reconnect.backoff.*",
    "request.timeout.ms",
    "retry.backoff.*",
    "socket.*",
    "ssl.cipher.suites",
    "ssl.curves.list",
    "ssl.endpoint.identification.algorithm",
    "ssl.sigalgs.list",
    "topic.metadata.*",
    "transaction.timeout.ms",
];

pub type Properties = BTreeMap<String, String>;

pub struct ProducerConfig {
    /// They include secrets.
    pub properties: Properties,
    pub record_bytes_max: usize,
    pub oauth_extensions: Properties,
    /// Up to the sink's ID.
    pub transactional_id_prefix: String,
    topic_config: Properties,
    /// Whether a table with a key gets a compacted topic although `topic_config` does not say so.
    compacts: bool,
}

/// What a topic is for, which decides how it is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicRole {
    Table,
    KeylessTable,
    Ddl,
    DeadLetters,
    Position,
}

impl ProducerConfig {
    pub(super) fn new(name: &str, settings: &SinkSettings) -> Result<ProducerConfig, InvalidValue> {
        check_topic_creation(settings)?;
        let record_bytes_max = record_bytes_max(settings)?;
        let compression = one_of(
            "compression",
            settings.compression.as_deref().unwrap_or("lz4"),
            &["lz4", "zstd", "snappy", "gzip", "none"],
        )?;
        let mut properties = security(settings)?;
        let own = [
            (
                "bootstrap.servers",
                settings.kafka.clone().unwrap_or_default(),
            ),
            ("client.id", format!("kingbus-{name}")),
            ("compression.type", compression.to_owned()),
            // The broker would create a deleted topic with its own defaults.
            (
                "allow.auto.create.topics",
                (settings.create_topics != Some(true)).to_string(),
            ),
            // A topic's limit applies to a whole batch.
            ("batch.size", record_bytes_max.min(1_000_000).to_string()),
            // The sink checks its own limit, which does not apply to position records.
            (
                "message.max.bytes",
                (record_bytes_max.max(DEFAULT_RECORD_BYTES) + FRAMING_BYTES).to_string(),
            ),
        ];
        properties.extend(own.map(|(key, value)| (key.to_owned(), value)));
        properties.extend(DEFAULTS.map(|(key, value)| (key.to_owned(), value.to_owned())));
        properties.extend(tuning(settings)?);

        let prefix = settings
            .transactional_id_prefix
            .as_deref()
            .unwrap_or("kingbus-");
        if !prefix.chars().all(is_legal) || prefix.len() > 128 {
            return Err(InvalidValue::of(
                "transactional_id_prefix",
                "use up to 128 letters, digits, dots, dashes and underscores",
            ));
        }
        let extensions = settings
            .oauth_extensions
            .iter()
            .flat_map(|list| list.split(','));
        let mut topic_config = parse_pairs("topic_config", settings.topic_config.iter().flatten())?;
        if settings.outbox == Some(true) {
            let policy = topic_config.insert(CLEANUP.to_owned(), "delete".to_owned());
            if policy.is_some_and(|policy| policy.contains("compact")) {
                let text = "compaction would remove all but the last event of each key";
                return Err(InvalidValue::of("topic_config", text));
            }
        }
        // A table without a key may come to share a topic.
        let compacts = settings.compact_topics == Some(true)
            && !topic_config.contains_key(CLEANUP)
            && !routing(settings, name)?.merges_tables();
        Ok(ProducerConfig {
            properties,
            record_bytes_max,
            oauth_extensions: parse_pairs("oauth_extensions", extensions)?,
            transactional_id_prefix: format!("{prefix}{name}-"),
            topic_config,
            compacts,
        })
    }

    /// Returns how much a request can have for one partition.
    pub fn request_bytes(&self) -> usize {
        self.properties["batch.size"]
            .parse()
            .unwrap_or(DEFAULT_RECORD_BYTES)
    }

    pub fn transactional_id(&self, sink_id: u64) -> String {
        format!("{}{sink_id:016x}", self.transactional_id_prefix)
    }

    /// Returns the configuration of a new topic.
    pub fn topic_config(&self, role: TopicRole) -> Properties {
        let mut config = self.topic_config.clone();
        if !matches!(role, TopicRole::Table | TopicRole::KeylessTable) {
            config.retain(|key, _| key == "min.insync.replicas");
        }
        if self.record_bytes_max > DEFAULT_RECORD_BYTES {
            let bytes = self.record_bytes_max + FRAMING_BYTES;
            config
                .entry("max.message.bytes".to_owned())
                .or_insert(bytes.to_string());
        }
        let cleanup = match role {
            TopicRole::Table if self.compacts => {
                let lag = config.entry("min.compaction.lag.ms".to_owned());
                lag.or_insert_with(|| COMPACTION_LAG_MS.to_string());
                "compact"
            }
            TopicRole::Table => return config,
            // Compaction rejects records without a key, and would remove DDL and dead letters.
            TopicRole::KeylessTable | TopicRole::Ddl | TopicRole::DeadLetters => "delete",
            TopicRole::Position => "compact",
        };
        config.insert(CLEANUP.to_owned(), cleanup.to_owned());
        config
    }
}

fn security(settings: &SinkSettings) -> Result<Properties, InvalidValue> {
    let mechanism = sasl_mechanism(settings)?;
    let has_tls = settings
        .tls
        .unwrap_or(settings.ssl_ca.is_some() || settings.ssl_cert.is_some());
    let protocol = match (mechanism, has_tls) {
        (None, false) => "plaintext",
        (None, true) => "ssl",
        (Some(_), false) => "sasl_plaintext",
        (Some(_), true) => "sasl_ssl",
    };
    let all = [
        ("security.protocol", Some(protocol)),
        ("ssl.ca.pem", settings.ssl_ca.as_deref()),
        ("ssl.certificate.pem", settings.ssl_cert.as_deref()),
        ("ssl.key.pem", settings.ssl_key.as_deref()),
        ("sasl.mechanism", mechanism),
        ("sasl.username", settings.user.as_deref()),
        ("sasl.password", settings.password.as_deref()),
    ];
    Ok(all
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?.to_owned())))
        .collect())
}

fn sasl_mechanism(settings: &SinkSettings) -> Result<Option<&'static str>, InvalidValue> {
    let known = ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"];
    let mechanism = match (&settings.sasl_mechanism, &settings.user, &settings.password) {
        (Some(text), Some(_), Some(_)) => Some(one_of("sasl_mechanism", text, &known)?),
        (None, None, None) => None,
        _ => {
            return Err(InvalidValue::of(
                "sasl_mechanism",
                "give it together with user and a password that is not empty",
            ));
        }
    };
    let is_oauth = mechanism == Some("OAUTHBEARER");
    if is_oauth && settings.oauth_token_url.is_none() {
        return Err(InvalidValue::of(
            "oauth_token_url",
            "missing. OAUTHBEARER gets its tokens there",
        ));
    }
    for (key, value) in [
        ("oauth_token_url", &settings.oauth_token_url),
        ("oauth_scope", &settings.oauth_scope),
        ("oauth_extensions", &settings.oauth_extensions),
    ] {
        if value.is_some() && !is_oauth {
            return Err(InvalidValue::of(
                key,
                "applies only to the sasl_mechanism OAUTHBEARER",
            ));
        }
    }
    Ok(mechanism)
}

fn record_bytes_max(settings: &SinkSettings) -> Result<usize, InvalidValue> {
    let Some(text) = &settings.max_record_size else {
        return Ok(DEFAULT_RECORD_BYTES);
    };
    let bytes = size::parse(text).map_err(|error| InvalidValue::of("max_record_size", error))?;
    if !RECORD_BYTES.contains(&bytes) {
        return Err(InvalidValue::of("max_record_size", "must be 1KiB to 96MiB"));
    }
    Ok(bytes as usize)
}

fn check_topic_creation(settings: &SinkSettings) -> Result<(), InvalidValue> {
    for (key, count) in [
        ("partitions", settings.partitions),
        ("replication_factor", settings.replication_factor),
    ] {
        if count == Some(0) {
            return Err(InvalidValue::of(key, "must be at least 1"));
        }
        // An exactly-once sink creates its position topic in any case.
        let applies = key == "replication_factor" && settings.delivery.is_some();
        if count.is_some() && settings.create_topics.is_none() && !applies {
            return Err(InvalidValue::of(key, "needs --create-topics"));
        }
    }
    if settings.topic_config.is_some() && settings.create_topics != Some(true) {
        return Err(InvalidValue::of("topic_config", "needs --create-topics"));
    }
    Ok(())
}

fn tuning(settings: &SinkSettings) -> Result<Properties, InvalidValue> {
    let properties = parse_pairs(
        "producer_properties",
        settings.producer_properties.iter().flatten(),
    )?;
    let is_tunable = |name: &str| {
        TUNABLE
            .iter()
            .any(|pattern| match pattern.strip_suffix('*') {
                Some(prefix) => name.starts_with(prefix),
                None => name == *pattern,
            })
    };
    if let Some(name) = properties.keys().find(|name| !is_tunable(name)) {
        let text = format!(
            "{name} cannot be set. These librdkafka properties can: {}",
            TUNABLE.join(", ")
        );
        return Err(InvalidValue::of("producer_properties", text));
    }
    Ok(properties)
}

fn parse_pairs(
    key: &str,
    pairs: impl Iterator<Item = impl AsRef<str>>,
) -> Result<Properties, InvalidValue> {
    let mut properties = Properties::new();
    for pair in pairs {
        let (name, value) = pair.as_ref().split_once('=').unwrap_or_default();
        let [name, value] = [name, value].map(str::trim);
        if name.is_empty() || !name.chars().all(is_legal) || value.contains(char::is_control) {
            return Err(InvalidValue::of(key, "give each as NAME=VALUE"));
        }
        properties.insert(name.to_owned(), value.to_owned());
    }
    Ok(properties)
}

fn one_of(key: &str, text: &str, all: &[&'static str]) -> Result<&'static str, InvalidValue> {
    let pairs: Vec<_> = all.iter().map(|name| (*name, *name)).collect();
    named(text, &pairs).map_err(|error| InvalidValue::of(key, error))
}

#[test]
fn position_topic_takes_a_replication_factor() {
    let is_valid = |more: &str| {
        let json = format!(r#"{{"kafka":"k","replication_factor":3{more}}}"#);
        ProducerConfig::new("s", &serde_json::from_str(&json).expect("settings")).is_ok()
    };
    assert!(is_valid(r#","delivery":"exactly-once""#) && !is_valid(""));
}
