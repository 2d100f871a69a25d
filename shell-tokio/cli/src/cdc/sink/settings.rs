//! Defines the options for a sink's settings, and reads the files that they name.

use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Result, bail};
use clap::{Args, ValueHint};
use kingbus_api::sink_settings::SinkSettings;

use crate::option_files::{optional_text, secret};

#[derive(Debug, Args)]
pub(crate) struct SettingsArgs {
    /// Kafka brokers
    #[arg(long, value_name = "HOST:PORT,...")]
    kafka: Option<String>,
    /// URL of a webhook
    #[arg(long)]
    url: Option<String>,
    /// Tables, such as 'shop.*,!shop.log' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    /// Columns to leave out, such as 'shop.users.email'
    #[arg(long, value_name = "PATTERNS")]
    exclude_columns: Option<String>,
    /// Deliver only these columns, such as 'shop.users.id,shop.users.name'. Other tables are unaffected
    #[arg(long, value_name = "PATTERNS")]
    include_columns: Option<String>,
    /// Columns to replace by a keyed hash, or by a constant: 'shop.users.email,shop.users.phone=hidden'
    #[arg(long, value_name = "PATTERNS")]
    mask_columns: Option<String>,
    /// File with the key of that hash; or set KINGBUS_SINK_MASK_KEY [default: generated]
    #[arg(long, value_name = "FILE")]
    mask_key_file: Option<PathBuf>,
    /// kingbus, debezium, maxwell or avro [default: debezium for Kafka, otherwise kingbus]
    #[arg(long, value_name = "NAME")]
    format: Option<String>,
    /// Add the Kafka Connect schema to the Debezium format
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    schema: Option<bool>,
    /// DECIMAL in the Debezium format: string, precise or double [default: string]
    #[arg(long, value_name = "MODE")]
    decimals: Option<String>,
    /// Maximum rows per second of a snapshot [default: 0, no limit]
    #[arg(long, value_name = "ROWS", value_parser = number::<u64>)]
    snapshot_rate: Option<u64>,
    /// Leave out the shadow tables of pt-online-schema-change, gh-ost and LHM, and treat a cutover as its
    /// ALTER
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    skip_shadow_tables: Option<bool>,
    /// When a table becomes stale: alert, resnapshot or ignore, also by table and reason, as in
    /// 'resnapshot,shop.orders:cascade=ignore' [default: alert]
    #[arg(long, value_name = "RULES")]
    on_stale: Option<String>,
    /// Shortest pause between two automatic snapshots of a table [default: 1m]
    #[arg(long, value_name = "DURATION")]
    resnapshot_interval: Option<String>,
    /// Mark the start and the end of each table's snapshot, so that the destination can delete old rows
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    markers: Option<bool>,
    /// When the destination rejects a record: stop or skip [default: stop]
    #[arg(long, value_name = "ACTION")]
    on_reject: Option<String>,
    /// Maximum records in one request or Kafka transaction [default: 0, as many as fit]
    #[arg(long, value_name = "RECORDS", value_parser = number::<u32>)]
    batch_size: Option<u32>,
    /// File with the CA certificates of the destination [default: the system's]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    ssl_ca: Option<OsString>,
    /// File with a client certificate
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    ssl_cert: Option<OsString>,
    /// File with its private key
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    ssl_key: Option<OsString>,
    /// File with the key that signs a webhook's requests; or set KINGBUS_SINK_SECRET [default: generated]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Header of a webhook's requests, or @FILE with one per line. Repeatable; replaces the earlier ones
    #[arg(long, value_name = "NAME:VALUE")]
    header: Option<Vec<String>>,
    /// Time for a webhook to respond [default: 30s]
    #[arg(long, value_name = "DURATION")]
    timeout: Option<String>,
    #[command(flatten)]
    of_kafka: KafkaArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Kafka")]
struct KafkaArgs {
    /// at-least-once or exactly-once [default: at-least-once]
    #[arg(long, value_name = "GUARANTEE")]
    delivery: Option<String>,
    /// Use transactions, so that the broker fences earlier producers [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    fencing: Option<bool>,
    /// Start of the transactional ID [default: kingbus-]
    #[arg(long, value_name = "TEXT")]
    transactional_id_prefix: Option<String>,
    /// Compacted topic for an exactly-once sink's position [default: {prefix}-kingbus-position]
    #[arg(long, value_name = "NAME")]
    position_topic: Option<String>,
    /// Write the keys, values, schemas and headers that Debezium writes by default
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    debezium_compatible: Option<bool>,
    /// Debezium's topic.prefix [default: the sink's name]
    #[arg(long, value_name = "NAME")]
    topic_prefix: Option<String>,
    /// Topic of a table [default: {prefix}.{database}.{table}]
    #[arg(long, value_name = "TEMPLATE")]
    topic: Option<String>,
    /// Name the table in each key: auto if tables can share a topic, always or never [default: auto]
    #[arg(long, value_name = "WHEN")]
    table_in_key: Option<String>,
    /// Send DDL to the DDL topic [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    ddl: Option<bool>,
    /// Topic for DDL [default: the prefix]
    #[arg(long, value_name = "NAME")]
    ddl_topic: Option<String>,
    /// Topic for rejected records, which otherwise stop the sink
    #[arg(long, value_name = "NAME")]
    dead_letter_topic: Option<String>,
    /// Create missing topics
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    create_topics: Option<bool>,
    /// Partitions of a created topic [default: the broker's]
    #[arg(long, value_name = "COUNT", value_parser = number::<u16>)]
    partitions: Option<u16>,
    /// Replication factor of a created topic [default: the broker's]
    #[arg(long, value_name = "COUNT", value_parser = number::<u16>)]
    replication_factor: Option<u16>,
    /// Setting of a table's created topic. Repeatable; replaces the earlier ones
    #[arg(long, value_name = "NAME=VALUE")]
    topic_config: Option<Vec<String>>,
    /// librdkafka property. Repeatable; replaces the earlier ones
    #[arg(long, value_name = "NAME=VALUE")]
    producer_property: Option<Vec<String>>,
    /// Send a tombstone after each delete [default: true]
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    tombstones: Option<bool>,
    /// lz4, zstd, snappy, gzip or none [default: lz4]
    #[arg(long, value_name = "CODEC")]
    compression: Option<String>,
    /// Size of the largest record [default: 1MiB]
    #[arg(long, value_name = "SIZE")]
    max_record_size: Option<String>,
    /// Use TLS. It is implied by --ssl-ca and --ssl-cert
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    tls: Option<bool>,
    /// PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER
    #[arg(long, value_name = "NAME")]
    sasl_mechanism: Option<String>,
    /// SASL user name, or OAuth client ID
    #[arg(long)]
    user: Option<String>,
    /// File containing the SASL password or client secret; or set KINGBUS_SINK_PASSWORD with --user
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Token endpoint for OAUTHBEARER
    #[arg(long, value_name = "URL")]
    oauth_token_url: Option<String>,
    /// Scope of the tokens
    #[arg(long, value_name = "SCOPE")]
    oauth_scope: Option<String>,
    /// SASL extensions for OAUTHBEARER
    #[arg(long, value_name = "NAME=VALUE,...")]
    oauth_extensions: Option<String>,
    /// Schema registry for the avro format
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Names of Avro fields and subjects: standard, or legacy as in version 1.1 [default: standard]
    #[arg(long, value_name = "STYLE")]
    avro_names: Option<String>,
    /// User name for the registry
    #[arg(long, value_name = "USER")]
    registry_user: Option<String>,
    /// File containing its password; or set KINGBUS_SINK_REGISTRY_PASSWORD with --registry-user
    #[arg(long, value_name = "FILE")]
    registry_password_file: Option<PathBuf>,
    /// File with the CA certificates of the registry [default: the system's]
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    registry_ca: Option<OsString>,
}

impl SettingsArgs {
    pub(super) fn body(self) -> Result<SinkSettings> {
        let kafka = self.of_kafka;
        let mask_key = credential("mask-key", self.mask_key_file, self.mask_columns.as_deref())?;
        if mask_key.as_deref() == Some("") && self.mask_columns.as_deref() != Some("") {
            bail!("The mask key is empty. Leave it out to have one generated.");
        }
        Ok(SinkSettings {
            ssl_ca: pem(self.ssl_ca, "--ssl-ca")?,
            ssl_cert: pem(self.ssl_cert, "--ssl-cert")?,
            ssl_key: pem(self.ssl_key, "--ssl-key")?,
            password: credential("password", kafka.password_file, kafka.user.as_deref())?,
            secret: credential("secret", self.secret_file, self.url.as_deref())?,
            kafka: self.kafka,
            url: self.url,
            tables: self.tables,
            exclude_columns: self.exclude_columns,
            format: self.format,
            schema: self.schema,
            decimals: self.decimals,
            snapshot_rate: self.snapshot_rate,
            topic_prefix: kafka.topic_prefix,
            topic: kafka.topic,
            ddl_topic: kafka.ddl_topic,
            dead_letter_topic: kafka.dead_letter_topic,
            create_topics: kafka.create_topics,
            partitions: kafka.partitions,
            replication_factor: kafka.replication_factor,
            tombstones: kafka.tombstones,
            compression: kafka.compression,
            max_record_size: kafka.max_record_size,
            tls: kafka.tls,
            sasl_mechanism: kafka.sasl_mechanism,
            user: kafka.user,
            mask_key,
            include_columns: self.include_columns,
            mask_columns: self.mask_columns,
            skip_shadow_tables: self.skip_shadow_tables,
            on_stale: self.on_stale,
            resnapshot_interval: self.resnapshot_interval,
            markers: self.markers,
            on_reject: self.on_reject,
            headers: self.header.map(read_headers).transpose()?,
            batch_size: self.batch_size,
            timeout: self.timeout,
            topic_config: kafka.topic_config.map(without_blanks),
            producer_properties: kafka.producer_property.map(without_blanks),
            registry_ca: pem(kafka.registry_ca, "--registry-ca")?,
            registry_password: credential(
                "registry-password",
                kafka.registry_password_file,
                kafka.registry_user.as_deref(),
            )?,
            delivery: kafka.delivery,
            fencing: kafka.fencing,
            transactional_id_prefix: kafka.transactional_id_prefix,
            position_topic: kafka.position_topic,
            ddl: kafka.ddl,
            oauth_token_url: kafka.oauth_token_url,
            oauth_scope: kafka.oauth_scope,
            oauth_extensions: kafka.oauth_extensions,
            debezium_compatible: kafka.debezium_compatible,
            table_in_key: kafka.table_in_key,
            schema_registry: kafka.schema_registry,
            avro_names: kafka.avro_names,
            registry_user: kafka.registry_user,
        })
    }
}

/// Reads certificates or a key. An empty name or `/dev/null` removes them.
fn pem(file: Option<OsString>, option: &str) -> Result<Option<String>> {
    if file
        .as_ref()
        .is_some_and(|name| name.is_empty() || name == "/dev/null")
    {
        return Ok(Some(String::new()));
    }
    let text = optional_text(&file.map(PathBuf::from), option)?;
    // It would turn off the TLS that the option implies.
    if text.as_ref().is_some_and(String::is_empty) {
        bail!("{option}: the file is empty. To remove the setting, give {option} ''.");
    }
    Ok(text)
}

/// Parses a number. An empty value is 0, which restores the default.
fn number<T: FromStr + Default>(text: &str) -> Result<T, T::Err> {
    if text.is_empty() {
        Ok(T::default())
    } else {
        text.parse()
    }
}

/// Replaces each `@FILE` by its lines.
fn read_headers(given: Vec<String>) -> Result<Vec<String>> {
    let mut headers = Vec::new();
    for header in given {
        match optional_text(&header.strip_prefix('@').map(PathBuf::from), "--header")? {
            Some(text) if text.trim().is_empty() => bail!("--header {header}: the file is empty"),
            Some(text) => headers.extend(text.lines().map(str::to_owned)),
            None => headers.push(header),
        }
    }
    Ok(without_blanks(headers))
}

/// An empty list removes a setting.
fn without_blanks(mut values: Vec<String>) -> Vec<String> {
    values.retain(|value| !value.trim().is_empty());
    values
}

/// Reads a user's password, or the key of a URL or of masks. An empty `owner` removes it.
fn credential(name: &str, file: Option<PathBuf>, owner: Option<&str>) -> Result<Option<String>> {
    let variable = format!("KINGBUS_SINK_{}", name.to_uppercase().replace('-', "_"));
    let given = secret(file.as_ref(), &format!("--{name}-file"), &variable)?;
    if owner == Some("") {
        return Ok(Some(String::new()));
    }
    // A variable that was exported for another sink must not apply on the side.
    let given = given.filter(|_| file.is_some() || owner.is_some());
    Ok(given.map(|secret| secret.reveal().to_owned()))
}
