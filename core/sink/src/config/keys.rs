//! Declares for each setting of a sink where it applies, which cluster version it needs, and whether it is
//! a secret.

use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::version::Version;

pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) destination: Destination,
    /// The lowest cluster version in which every node can read it.
    pub(super) version: Version,
    pub(super) secrecy: Secrecy,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Destination {
    Any,
    Kafka,
    Webhook,
}

#[derive(PartialEq, Eq)]
pub(super) enum Secrecy {
    Public,
    Secret,
}

/// The pattern has no `..`, so a new setting does not compile until it is declared.
macro_rules! keys {
    ($($name:ident: $destination:ident, $version:ident, $secrecy:ident;)*) => {
        /// Returns the keys that have a value.
        pub(super) fn keys_of(settings: &SinkSettings) -> impl Iterator<Item = Key> {
            let SinkSettings { $($name),* } = settings;
            let all = [$($name.is_some().then_some(Key {
                name: stringify!($name),
                destination: Destination::$destination,
                version: Version::$version,
                secrecy: Secrecy::$secrecy,
            })),*];
            all.into_iter().flatten()
        }
    };
}

keys! {
    kafka: Kafka, FOURTH, Public;
    url: Webhook, FOURTH, Secret;
    tables: Any, FOURTH, Public;
    exclude_columns: Any, FOURTH, Public;
    format: Any, FOURTH, Public;
    schema: Any, FOURTH, Public;
    decimals: Any, FOURTH, Public;
    snapshot_rate: Any, FOURTH, Public;
    topic_prefix: Kafka, FOURTH, Public;
    topic: Kafka, FOURTH, Public;
    ddl_topic: Kafka, FOURTH, Public;
    dead_letter_topic: Kafka, FOURTH, Public;
    create_topics: Kafka, FOURTH, Public;
    partitions: Kafka, FOURTH, Public;
    replication_factor: Kafka, FOURTH, Public;
    tombstones: Kafka, FOURTH, Public;
    compression: Kafka, FOURTH, Public;
    max_record_size: Kafka, FOURTH, Public;
    tls: Kafka, FOURTH, Public;
    ssl_ca: Any, FOURTH, Public;
    ssl_cert: Any, FOURTH, Public;
    ssl_key: Any, FOURTH, Secret;
    sasl_mechanism: Kafka, FOURTH, Public;
    user: Kafka, FOURTH, Public;
    password: Kafka, FOURTH, Secret;
    secret: Webhook, FOURTH, Secret;
    include_columns: Any, FIFTH, Public;
    mask_columns: Any, FIFTH, Public;
    mask_key: Any, FIFTH, Secret;
    on_stale: Any, FIFTH, Public;
    resnapshot_interval: Any, FIFTH, Public;
    markers: Any, FIFTH, Public;
    on_reject: Any, FIFTH, Public;
    headers: Webhook, FIFTH, Secret;
    batch_size: Any, FIFTH, Public;
    timeout: Webhook, FIFTH, Public;
    delivery: Kafka, FIFTH, Public;
    fencing: Kafka, FIFTH, Public;
    transactional_id_prefix: Kafka, FIFTH, Public;
    position_topic: Kafka, FIFTH, Public;
    ddl: Kafka, FIFTH, Public;
    topic_config: Kafka, FIFTH, Public;
    producer_properties: Kafka, FIFTH, Public;
    oauth_token_url: Kafka, FIFTH, Public;
    oauth_scope: Kafka, FIFTH, Public;
    oauth_extensions: Kafka, FIFTH, Public;
    debezium_compatible: Kafka, FIFTH, Public;
    table_in_key: Kafka, FIFTH, Public;
    schema_registry: Kafka, FIFTH, Public;
    registry_user: Kafka, FIFTH, Public;
    registry_password: Kafka, FIFTH, Secret;
    registry_ca: Kafka, FIFTH, Public;
    avro_names: Kafka, SIXTH, Public;
    skip_shadow_tables: Any, SIXTH, Public;
}
