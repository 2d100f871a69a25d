//! Defines the requests and responses for row changes, their consumers and sinks.

use std::ops::Not;

use kingbus_api::cdc::SinkStatus;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::SinkTable;
use serde::{Deserialize, Serialize};

use crate::Done;

/// Query parameters of `GET /v1/changes`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct WantedChanges {
    /// Start after this position: the `scn` or `position` of a line, `SCN/LINE`, a GTID, a GTID set, a
    /// time, `FILE:OFFSET`, `earliest` or `latest`.
    /// Default: `latest`
    pub after: Option<String>,
    /// Start at the stored position of this consumer, instead of `after`.
    pub consumer: Option<String>,
    /// Stop after this `scn` or GTID, before this time or `FILE:OFFSET`, or with `latest` at the
    /// current end of the binlog.
    /// Default: never
    pub until: Option<String>,
    /// Table patterns, such as `shop.*,!shop.log`.
    /// Default: all
    pub tables: Option<String>,
    /// Columns to leave out, such as `shop.users.email,*.*.password`.
    pub exclude_columns: Option<String>,
    /// `skip`: report each undecodable change in an `unreadable` line and continue.
    /// Default: end the stream
    pub errors: Option<String>,
    /// Line format: `kingbus`, `debezium` or `maxwell`.
    /// Default: `kingbus`
    pub format: Option<String>,
    /// `rows`: omit heartbeats, DDL and other statements.
    /// Default: `all`
    pub lines: Option<String>,
    /// Add the primary key to the Debezium or Maxwell format.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub keys: bool,
    /// Add the Kafka Connect schema to the Debezium format.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub schema: bool,
    /// When the rows of an XA transaction are sent: `prepared` or `committed`.
    /// Default: `committed` with `lines=rows` or a snapshot, otherwise that of the `position`,
    /// or `prepared`
    pub xa: Option<String>,
    /// Also send the existing rows, unless the position shows that they have been sent.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub snapshot: bool,
    /// Maximum rows per second of a snapshot.
    /// Default: no limit
    pub snapshot_rate: Option<u64>,
    /// Only the transactions of this connection to the source.
    /// Default: all
    pub connection: Option<u32>,
    /// Add the connection's ID to each line, if the binlog has it.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub show_connection: bool,
}

/// Body of `PUT /v1/consumers/{name}`.
#[derive(Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewPlace {
    /// The `scn` of the last transaction that the consumer has processed.
    pub scn: Option<u64>,
    /// Instead of `scn`: the line's `position`, if it has one.
    pub position: Option<String>,
}

/// Body of `POST /v1/consumers/{name}/snapshot`.
#[derive(Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSnapshot {
    /// Table patterns. The consumer's streams include these tables from now on.
    pub tables: String,
    /// The first key to read, or its first columns.
    pub from: Option<String>,
    /// The last key to read, or its first columns.
    pub to: Option<String>,
}

/// Query parameters of `GET /v1/schema`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WantedTables {
    /// Table patterns, such as `shop.*,!shop.log`.
    /// Default: all
    pub tables: Option<String>,
    /// List the tables whose definitions are known as of this SCN.
    /// Default: the end of the binlog, including tables with unknown definitions
    pub scn: Option<u64>,
}

/// Query parameters of `POST /v1/schema`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SchemaSnapshot {
    /// Hidden columns that unlogged DDL has changed, and whose tables may be delivered again.
    pub reveal: Option<String>,
}

/// Query parameters of `DELETE /v1/schema`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SchemaRemoval {
    /// Proceed although sinks or tokens may then get hidden data that has been renamed or copied.
    #[serde(default)]
    pub reveal: bool,
}

/// Query parameters of `GET /v1/schema/avro`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct WantedAvroSchemas {
    /// The table, as `DB.TABLE`.
    pub table: String,
    /// The sink whose settings apply.
    /// Default: the Avro sink that delivers the table, or else a new one named `kingbus`
    pub sink: Option<String>,
    /// Applies the settings of a new sink with this name or topic prefix instead.
    pub topic_prefix: Option<String>,
}

/// The Avro schemas of a table's records, as the exact text that a sink registers.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct AvroSchemas {
    /// The key's schema. Null if the records have no key.
    pub key: Option<String>,
    /// The value's schema.
    pub value: String,
}

/// Body of `PUT /v1/query-server`. Omitted TLS settings are kept, as for a source.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewQueryServer {
    /// Use the current source and its TLS settings, instead of `host`.
    #[serde(default)]
    pub source: bool,
    /// Host name or IP address.
    pub host: Option<String>,
    /// TCP port; defaults to 3306.
    pub port: Option<u16>,
    /// An account that can read the tables.
    pub user: String,
    /// The account's password.
    pub password: String,
    /// `disabled`, `preferred`, `required`, `verify_ca` or `verify_identity`.
    pub ssl_mode: Option<String>,
    /// CA certificates for verifying the server, in PEM format.
    pub ssl_ca: Option<String>,
    /// Client certificate.
    pub ssl_cert: Option<String>,
    /// The certificate's private key.
    pub ssl_key: Option<String>,
    /// The server's RSA public key, which encrypts the password without TLS.
    pub public_key: Option<String>,
    /// Whether to accept any RSA key or certificate, so that an impostor can obtain the password.
    pub get_public_key: Option<bool>,
}

/// Confirms a new query server.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct QueryServerSet {
    #[serde(flatten)]
    pub done: Done,
    /// Present if its account can read passwords.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Body of `POST /v1/sinks`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSink {
    /// The name of the sink and of its consumer.
    pub name: String,
    /// The position after which it starts; defaults to `latest`.
    pub after: Option<String>,
    /// Whether it also delivers the existing rows.
    #[serde(default)]
    pub snapshot: bool,
    /// The destination and the format.
    pub settings: SinkSettings,
}

/// Body of `POST /v1/sinks/{name}/reset`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct SinkReset {
    /// The position after which it continues; defaults to its stored one.
    pub after: Option<String>,
    /// Whether it delivers the existing rows again.
    #[serde(default)]
    pub snapshot: bool,
}

/// A sink with its settings.
#[derive(Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SinkDetails {
    /// What it is doing.
    pub status: SinkStatus,
    /// Its stored position.
    pub position: String,
    /// Progress of its snapshot, if it has had one.
    pub snapshot: Option<String>,
    /// The patterns that `kingbus consumers snapshot` has added. `settings.tables` includes them.
    pub added_tables: Vec<String>,
    /// The state of each table that the schema history knows, and of all stale ones.
    #[serde(default)]
    pub tables: Vec<SinkTable>,
    /// What will make its tables stale or keep kingbus from noticing that, with the remedies.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// The settings that were given, without secrets. A generated `secret` is shown when the sink is added.
    pub settings: SinkSettings,
}

/// The stale tables of a sink to repair or acknowledge.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct StaleSelection {
    /// Table patterns; defaults to all.
    pub tables: Option<String>,
    /// For an acknowledgement, instead of `tables`: only the dead letters.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub dead_letters: bool,
}

/// The table to compare with its topic.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct VerifyTable {
    /// `DATABASE.TABLE`.
    pub table: String,
}
