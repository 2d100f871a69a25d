//! Defines the settings of a sink.

use serde::{Deserialize, Serialize};

/// The settings of a sink. In a `PATCH`, omitted ones are kept, and an empty string or 0 restores the
/// default.
#[derive(Clone, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SinkSettings {
    /// Kafka brokers, as `HOST:PORT,...`.
    pub kafka: Option<String>,
    /// The URL of a webhook, instead of `kafka`. Only its scheme and host are shown.
    pub url: Option<String>,
    /// Table patterns; defaults to all tables.
    pub tables: Option<String>,
    /// Patterns of columns to leave out.
    pub exclude_columns: Option<String>,
    /// `kingbus`, `debezium`, `maxwell` or `avro`. Defaults to `debezium` for Kafka, otherwise `kingbus`.
    pub format: Option<String>,
    /// Whether Debezium records carry their Kafka Connect schema.
    pub schema: Option<bool>,
    /// Debezium's `decimal.handling.mode`: `string` (the default), `precise` or `double`.
    pub decimals: Option<String>,
    /// Maximum rows per second of a snapshot; 0 for no limit.
    pub snapshot_rate: Option<u64>,
    /// Debezium's `topic.prefix`; defaults to the sink's name.
    pub topic_prefix: Option<String>,
    /// The topic of a table; defaults to `{prefix}.{database}.{table}`.
    pub topic: Option<String>,
    /// The topic for DDL; defaults to the prefix.
    pub ddl_topic: Option<String>,
    /// The topic for records that the broker rejects. Without one, such a record stops the sink.
    pub dead_letter_topic: Option<String>,
    /// Whether to create missing topics.
    pub create_topics: Option<bool>,
    /// Partitions of a created topic; defaults to the broker's setting.
    pub partitions: Option<u16>,
    /// Replication factor of a created topic; defaults to the broker's setting.
    pub replication_factor: Option<u16>,
    /// Whether a tombstone follows each delete; defaults to true.
    pub tombstones: Option<bool>,
    /// `lz4` (the default), `zstd`, `snappy`, `gzip` or `none`.
    pub compression: Option<String>,
    /// The size of the largest Kafka record; defaults to `1MiB`.
    pub max_record_size: Option<String>,
    /// Whether to use TLS with the brokers. Defaults to true if a certificate is given.
    pub tls: Option<bool>,
    /// CA certificates in PEM format; defaults to those of the system.
    pub ssl_ca: Option<String>,
    /// A client certificate in PEM format.
    pub ssl_cert: Option<String>,
    /// Its private key. Never shown.
    pub ssl_key: Option<String>,
    /// `PLAIN`, `SCRAM-SHA-256`, `SCRAM-SHA-512` or `OAUTHBEARER`.
    pub sasl_mechanism: Option<String>,
    /// The SASL user name.
    pub user: Option<String>,
    /// The SASL password. Never shown.
    pub password: Option<String>,
    /// The key that signs a webhook's requests. Generated if it is omitted, and shown only then.
    pub secret: Option<String>,
    // Nodes and clients of version 1.0 reject the following fields, even if they are null.
    /// Patterns of the only columns to deliver. Tables that they do not name are unaffected.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub include_columns: Option<String>,
    /// Patterns of columns whose values are replaced by a keyed hash, or with `=TEXT` by that text.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mask_columns: Option<String>,
    /// The key of that hash. Generated if it is omitted. Never shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mask_key: Option<String>,
    /// Whether to leave out the shadow tables of online schema changes, and to judge a cutover as its
    /// `ALTER TABLE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub skip_shadow_tables: Option<bool>,
    /// What to do when a table becomes stale: `alert` (the default), `resnapshot` or `ignore`.
    /// Rules for tables and reasons may follow, as in `alert,shop.log=ignore,shop.*:cascade=resnapshot`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_stale: Option<String>,
    /// The shortest pause between two automatic snapshots of a table; defaults to `1m`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resnapshot_interval: Option<String>,
    /// Whether records mark the start and the end of each table's snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub markers: Option<bool>,
    /// What to do when the destination rejects a record: `stop` (the default) or `skip`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub on_reject: Option<String>,
    /// A webhook's additional headers, each as `NAME:VALUE`. Only their names are shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub headers: Option<Vec<String>>,
    /// The most records in one request or Kafka transaction; 0 for no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub batch_size: Option<u32>,
    /// How long a webhook may take to respond; defaults to `30s`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timeout: Option<String>,
    /// `at-least-once` (the default), or for Kafka `exactly-once`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub delivery: Option<String>,
    /// Whether Kafka transactions fence the sink's earlier producers; defaults to true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fencing: Option<bool>,
    /// The start of the sink's `transactional.id`; defaults to `kingbus-`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub transactional_id_prefix: Option<String>,
    /// The compacted topic for an exactly-once sink's position; defaults to `{prefix}-kingbus-position`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub position_topic: Option<String>,
    /// Whether DDL is sent to the DDL topic; defaults to true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ddl: Option<bool>,
    /// The configuration of the topics that are created for tables, each as `NAME=VALUE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic_config: Option<Vec<String>>,
    /// librdkafka properties, each as `NAME=VALUE`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub producer_properties: Option<Vec<String>>,
    /// The token endpoint for `OAUTHBEARER`. `user` and `password` are the client ID and secret.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oauth_token_url: Option<String>,
    /// The scope of those tokens.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oauth_scope: Option<String>,
    /// SASL extensions for `OAUTHBEARER`, as `NAME=VALUE,...`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oauth_extensions: Option<String>,
    /// Whether keys, values, schemas and headers are those of Debezium with its default settings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub debezium_compatible: Option<bool>,
    /// When a key also names its table: `auto` if tables can share a topic, `always` or `never`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub table_in_key: Option<String>,
    /// The URL of the schema registry for the `avro` format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_registry: Option<String>,
    /// How Avro fields and subjects are named: `standard` for a new sink, or `legacy` as in version 1.1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub avro_names: Option<String>,
    /// The user name for the registry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_user: Option<String>,
    /// Its password. Never shown.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_password: Option<String>,
    /// The registry's CA certificates in PEM format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub registry_ca: Option<String>,
}
