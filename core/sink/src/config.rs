//! Validates a sink's settings, and derives the options of its stream and of its Kafka producer.

use kingbus_api::input::{named, size};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;
use kingbus_cdc::StreamOptions;
use kingbus_log::state::consumers::{ARCHIVE, CONSUMER_NAME_BYTES_MAX};
use kingbus_rows::{Decimals, Format};
use kingbus_schema::Selection;
use serde_json::{Map, Value, json};

const TOPIC_BYTES_MAX: usize = 249;

/// A broker closes the connection at a request of 100 MiB.
const RECORD_BYTES: std::ops::RangeInclusive<u64> = 1 << 10..=96 << 20;

/// The settings that apply to a webhook.
const OF_WEBHOOK: [&str; 11] = [
    "url",
    "secret",
    "tables",
    "exclude_columns",
    "format",
    "schema",
    "decimals",
    "snapshot_rate",
    "ssl_ca",
    "ssl_cert",
    "ssl_key",
];

/// The librdkafka properties that the guarantee depends on, and those that bound its delays.
const PRODUCER: [(&str, &str); 12] = [
    ("acks", "all"),
    // Its retries keep the order of a partition.
    ("enable.idempotence", "true"),
    ("message.timeout.ms", "0"),
    // As the Java client, except that the records of a table without a key share one partition.
    ("partitioner", "murmur2"),
    ("sticky.partitioning.linger.ms", "0"),
    ("linger.ms", "1"),
    ("socket.nagle.disable", "true"),
    ("socket.keepalive.enable", "true"),
    ("reconnect.backoff.max.ms", "2000"),
    ("topic.metadata.propagation.max.ms", "5000"),
    ("enable.metrics.push", "false"),
    ("log_level", "0"),
];

/// Valid settings.
pub struct Config {
    pub settings: SinkSettings,
    pub stream: StreamOptions,
    /// `None` for a webhook.
    pub topics: Option<Topics>,
    pub producer: Vec<(&'static str, String)>,
}

#[derive(Clone, Debug)]
pub struct Topics {
    template: String,
    pub(crate) ddl: String,
    pub(crate) has_tombstones: bool,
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
                key != "secret"
            } else {
                OF_WEBHOOK.contains(&key)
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
            settings,
        })
    }
}

impl Topics {
    fn new(settings: &SinkSettings, prefix: &str) -> Result<Topics, InvalidValue> {
        let template = settings
            .topic
            .as_deref()
            .unwrap_or("{prefix}.{database}.{table}")
            .replace("{prefix}", prefix);
        let ddl = settings
            .ddl_topic
            .as_deref()
            .unwrap_or(prefix)
            .replace("{prefix}", prefix);
        let topics = Topics {
            template,
            ddl,
            has_tombstones: settings.tombstones != Some(false),
        };
        let dead = settings.dead_letter_topic.as_deref().unwrap_or(prefix);
        for (key, topic) in [
            ("topic_prefix", prefix),
            ("topic", &topics.of_table("db", "table")),
            ("ddl_topic", &topics.ddl),
            ("dead_letter_topic", dead),
        ] {
            if !topic.chars().all(is_legal)
                || topic.trim_matches('.').is_empty()
                || topic.len() > TOPIC_BYTES_MAX
            {
                return Err(InvalidValue::of(
                    key,
                    format!(
                        "{topic:?} is not a topic name. Use letters, digits, dots, dashes and \
                     underscores, and in `topic` also {{prefix}}, {{database}} and {{table}}"
                    ),
                ));
            }
        }
        Ok(topics)
    }

    /// Replaces the characters that Kafka does not allow, as Debezium does.
    pub(crate) fn of_table(&self, database: &str, table: &str) -> String {
        let [database, table] = [database, table].map(|name| name.replace(|c| !is_legal(c), "_"));
        self.template
            .replace("{database}", &database)
            .replace("{table}", &table)
            .chars()
            .take(TOPIC_BYTES_MAX)
            .collect()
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
    let mut all = given(stored);
    all.extend(given(changed));
    all.retain(|_, value| *value != "");
    Ok(serde_json::from_value(all.into()).expect("the fields have kept their types"))
}

fn given(settings: &SinkSettings) -> Map<String, Value> {
    let Value::Object(mut all) = json!(settings) else {
        unreachable!("it is a struct")
    };
    all.retain(|_, value| !value.is_null());
    all
}

fn is_legal(c: char) -> bool {
    c.is_ascii_alphanumeric() || "._-".contains(c)
}

fn stream_options(settings: &SinkSettings, prefix: &str) -> Result<StreamOptions, InvalidValue> {
    let is_kafka = settings.kafka.is_some();
    let tables = settings
        .tables
        .as_deref()
        .unwrap_or_default()
        .parse::<Selection>();
    let filter = tables
        .map_err(|error| InvalidValue::of("tables", error))?
        .without_columns(settings.exclude_columns.as_deref().unwrap_or_default());
    let format =
        settings
            .format
            .as_deref()
            .unwrap_or(if is_kafka { "debezium" } else { "kingbus" });
    let format = format
        .parse()
        .map_err(|error| InvalidValue::of("format", error))?;
    let with_schema = settings.schema == Some(true);
    if (with_schema || settings.decimals.is_some()) && format != Format::Debezium {
        return Err(InvalidValue::of(
            "format",
            "schema and decimals apply only to the debezium format",
        ));
    }
    let modes = [
        ("string", Decimals::String),
        ("precise", Decimals::Precise),
        ("double", Decimals::Double),
    ];
    Ok(StreamOptions {
        filter: filter.map_err(|error| InvalidValue::of("exclude_columns", error))?,
        // Accounts and their password hashes are not for a sink.
        privileges: "!mysql.*".parse().expect("a pattern"),
        format,
        with_keys: true,
        with_schema,
        xa_at_commit: true,
        tolerant: true,
        splits_key_changes: is_kafka,
        server_name: Some(prefix.to_owned()),
        decimals: named(settings.decimals.as_deref().unwrap_or("string"), &modes)
            .map_err(|error| InvalidValue::of("decimals", error))?,
        ..StreamOptions::default()
    })
}

fn producer(
    name: &str,
    settings: &SinkSettings,
) -> Result<Vec<(&'static str, String)>, InvalidValue> {
    let one_of = |key, text: &str, all: &[&'static str]| {
        let pairs: Vec<_> = all.iter().map(|one| (*one, *one)).collect();
        named(text, &pairs).map_err(|error| InvalidValue::of(key, error))
    };
    let compression = one_of(
        "compression",
        settings.compression.as_deref().unwrap_or("lz4"),
        &["lz4", "zstd", "snappy", "gzip", "none"],
    )?;
    let mechanism = match (&settings.sasl_mechanism, &settings.user, &settings.password) {
        (Some(text), Some(_), Some(_)) => Some(one_of(
            "sasl_mechanism",
            text,
            &["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"],
        )?),
        (None, None, None) => None,
        _ => {
            return Err(InvalidValue::of(
                "sasl_mechanism",
                "give it together with user and password",
            ));
        }
    };
    let record_bytes = size::parse(settings.max_record_size.as_deref().unwrap_or("1MiB"))
        .map_err(|error| InvalidValue::of("max_record_size", error))?;
    if !RECORD_BYTES.contains(&record_bytes) {
        return Err(InvalidValue::of("max_record_size", "must be 1KiB to 96MiB"));
    }
    for (key, count) in [
        ("partitions", settings.partitions),
        ("replication_factor", settings.replication_factor),
    ] {
        if count.is_some_and(|count| count == 0 || settings.create_topics.is_none()) {
            return Err(InvalidValue::of(
                key,
                "must be at least 1, and needs create_topics",
            ));
        }
    }
    let protocol = match (
        mechanism,
        settings
            .tls
            .unwrap_or(settings.ssl_ca.is_some() || settings.ssl_cert.is_some()),
    ) {
        (None, false) => "plaintext",
        (None, true) => "ssl",
        (Some(_), false) => "sasl_plaintext",
        (Some(_), true) => "sasl_ssl",
    };
    let (client, record_bytes) = (format!("kingbus-{name}"), record_bytes.to_string());
    let own = [
        ("bootstrap.servers", settings.kafka.as_deref()),
        ("client.id", Some(&*client)),
        ("compression.type", Some(compression)),
        ("message.max.bytes", Some(&*record_bytes)),
        ("security.protocol", Some(protocol)),
        ("ssl.ca.pem", settings.ssl_ca.as_deref()),
        ("ssl.certificate.pem", settings.ssl_cert.as_deref()),
        ("ssl.key.pem", settings.ssl_key.as_deref()),
        ("sasl.mechanism", mechanism),
        ("sasl.username", settings.user.as_deref()),
        ("sasl.password", settings.password.as_deref()),
    ];
    let own = own
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)));
    Ok(own
        .chain(PRODUCER)
        .map(|(key, value)| (key, value.to_owned()))
        .collect())
}
