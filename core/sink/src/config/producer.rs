//! Derives the producer properties of a Kafka sink.

use kingbus_api::input::{named, size};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;

/// A broker closes the connection at a request of 100 MiB.
const RECORD_BYTES: std::ops::RangeInclusive<u64> = 1 << 10..=96 << 20;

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

pub(super) fn producer(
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
