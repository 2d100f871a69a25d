//! Implements `kingbus sink`.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::{ArgGroup, Args, Subcommand};
use kingbus_admin_api::cdc::{NewSink, SinkDetails, SinkReset};
use kingbus_admin_api::request::{Endpoint, Id};
use kingbus_admin_api::{Done, endpoints};
use kingbus_api::cdc::SinkStatus;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::text::printable;
use kingbus_platform::config::units::span;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::node_args::NodeArgs;
use crate::client::{Json, is_unset};
use crate::option_files::{optional_text, secret};
use crate::status::text::table;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, message, response};

#[derive(Debug, Subcommand)]
pub enum SinkCommand {
    /// List the sinks, with their state, lag and rate
    List(NodeArgs),
    /// Show a sink's settings, position and errors
    Show(Named),
    /// Start delivering row changes to Kafka or to a webhook
    #[command(group(ArgGroup::new("destination").required(true).args(["kafka", "url"])))]
    Add {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        start: StartArgs,
        #[command(flatten)]
        settings: Box<SettingsArgs>,
    },
    /// Change a sink's settings, and restart it if it has stopped. An empty value restores the default
    Set {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        settings: Box<SettingsArgs>,
    },
    /// Stop delivering until the sink is resumed
    Pause(Named),
    /// Continue a paused or stopped sink at its position
    Resume(Named),
    /// Move a sink's position, or deliver the existing rows again
    #[command(group(ArgGroup::new("start").required(true).multiple(true).args(["after", "snapshot"])))]
    Reset {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        start: StartArgs,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Remove a sink and its position. Topics are kept
    Remove {
        #[command(flatten)]
        sink: Named,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
}

#[derive(Debug, Args)]
pub struct Named {
    #[command(flatten)]
    node: NodeArgs,
    /// Name of the sink
    name: String,
}

#[derive(Debug, Args)]
pub struct StartArgs {
    /// Deliver the changes after this position [default: latest for a new sink]
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// Also deliver the existing rows, from the query server
    #[arg(long)]
    snapshot: bool,
}

#[derive(Debug, Args)]
pub struct SettingsArgs {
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
    /// kingbus, debezium or maxwell [default: debezium for Kafka, otherwise kingbus]
    #[arg(long, value_name = "NAME")]
    format: Option<String>,
    /// Add the Kafka Connect schema to the Debezium format
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    schema: Option<bool>,
    /// DECIMAL in the Debezium format: string, precise or double [default: string]
    #[arg(long, value_name = "MODE")]
    decimals: Option<String>,
    /// Maximum rows per second of a snapshot [default: 0, no limit]
    #[arg(long, value_name = "ROWS")]
    snapshot_rate: Option<u64>,
    /// File with the CA certificates of the destination [default: the system's]
    #[arg(long, value_name = "FILE")]
    ssl_ca: Option<PathBuf>,
    /// File with a client certificate
    #[arg(long, value_name = "FILE")]
    ssl_cert: Option<PathBuf>,
    /// File with its private key
    #[arg(long, value_name = "FILE")]
    ssl_key: Option<PathBuf>,
    /// File with the key that signs a webhook's requests; or set KINGBUS_SINK_SECRET [default: generated]
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    of_kafka: KafkaArgs,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Kafka")]
struct KafkaArgs {
    /// Debezium's topic.prefix [default: the sink's name]
    #[arg(long, value_name = "NAME")]
    topic_prefix: Option<String>,
    /// Topic of a table [default: {prefix}.{database}.{table}]
    #[arg(long, value_name = "TEMPLATE")]
    topic: Option<String>,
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
    #[arg(long, value_name = "COUNT")]
    partitions: Option<u16>,
    /// Replication factor of a created topic [default: the broker's]
    #[arg(long, value_name = "COUNT")]
    replication_factor: Option<u16>,
    /// Send a tombstone after each delete [default: true]
    #[arg(long, value_name = "BOOL")]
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
    /// PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512
    #[arg(long, value_name = "NAME")]
    sasl_mechanism: Option<String>,
    /// SASL user name
    #[arg(long)]
    user: Option<String>,
    /// File containing the SASL password; or set KINGBUS_SINK_PASSWORD with --user
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

impl SinkCommand {
    pub fn run(self) -> Result<()> {
        match self {
            SinkCommand::List(node) => response(node.client()?.call(&endpoints::SINKS)?, list),
            SinkCommand::Show(sink) => response(sink.details()?, details),
            SinkCommand::Add {
                sink: Named { node, name },
                start,
                settings,
            } => {
                let body = NewSink {
                    name: name.clone(),
                    after: start.after,
                    snapshot: start.snapshot,
                    settings: settings.body()?,
                };
                let added = node.client()?.call(&endpoints::ADD_SINK.body(&body))?;
                let secret = generated_secret(&added.value)
                    .map(|key| format!("Signing secret, shown only now: {key}"));
                let text =
                    format!("Added sink '{name}'. Check it with `kingbus sink show {name}`.\n");
                done(&(text + &secret.unwrap_or_default()), added.value)
            }
            SinkCommand::Set { sink, settings } => {
                let body = settings.body()?;
                if is_unset(&body) {
                    bail!("Nothing to change. Give an option.");
                }
                sink.change(endpoints::CHANGE_SINK.body(&body), "Changed")
            }
            SinkCommand::Pause(sink) => sink.change(endpoints::PAUSE_SINK, "Paused"),
            SinkCommand::Resume(sink) => sink.change(endpoints::RESUME_SINK, "Resumed"),
            SinkCommand::Reset {
                sink,
                start: StartArgs { after, snapshot },
                confirm,
            } => match confirm.proceed("Reset it?", || {
                sink.standing(
                    "A later position skips changes. An earlier one, or a snapshot, repeats them.",
                )
            })? {
                true => sink.change(
                    endpoints::RESET_SINK.body(&SinkReset { after, snapshot }),
                    "Reset",
                ),
                false => Ok(()),
            },
            SinkCommand::Remove { sink, confirm } => match confirm
                .proceed("Remove it?", || sink.standing("Its position will be lost."))?
            {
                true => sink.change(endpoints::REMOVE_SINK, "Removed"),
                false => Ok(()),
            },
        }
    }
}

impl Named {
    fn details(&self) -> Result<Json<SinkDetails>> {
        Ok(self.node.client()?.call(&endpoints::SINK.of(&self.name))?)
    }

    fn change(&self, endpoint: Endpoint<Id, (), (), Done>, verb: &str) -> Result<()> {
        self.node.client()?.call(&endpoint.of(&self.name))?;
        message(&format!("{verb} sink '{}'.", self.name))
    }

    fn standing(&self, consequence: &str) -> Result<String> {
        let SinkDetails {
            position, status, ..
        } = self.details()?.parse()?;
        Ok(format!(
            "Sink '{}' is at {position} and lags by {} transaction(s). {consequence}\n",
            self.name, status.lag_transactions
        ))
    }
}

impl SettingsArgs {
    fn body(self) -> Result<SinkSettings> {
        let kafka = self.of_kafka;
        Ok(SinkSettings {
            ssl_ca: optional_text(&self.ssl_ca, "--ssl-ca")?,
            ssl_cert: optional_text(&self.ssl_cert, "--ssl-cert")?,
            ssl_key: optional_text(&self.ssl_key, "--ssl-key")?,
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
            ..SinkSettings::default()
        })
    }
}

/// Reads the password of a user, or the secret of a URL. An empty `owner` removes it.
fn credential(name: &str, file: Option<PathBuf>, owner: Option<&str>) -> Result<Option<String>> {
    let variable = format!("KINGBUS_SINK_{}", name.to_uppercase());
    let given = secret(file.as_ref(), &format!("--{name}-file"), &variable)?;
    if owner == Some("") {
        return Ok(Some(String::new()));
    }
    // A variable that was exported for another sink must not apply on the side.
    let given = given.filter(|_| file.is_some() || owner.is_some());
    Ok(given.map(|secret| secret.reveal().to_owned()))
}

/// Reads only the secret of a [`SinkDetails`]. It is sent once, and [`SinkSettings`] would reject the
/// settings of a newer node.
fn generated_secret(added: &Value) -> Option<String> {
    #[derive(Deserialize)]
    struct Details {
        settings: Settings,
    }
    #[derive(Deserialize)]
    struct Settings {
        secret: Option<String>,
    }
    Details::deserialize(added).ok()?.settings.secret
}

/// Describes a sink in one line.
pub(crate) fn describe(sink: &SinkStatus) -> String {
    let node = sink
        .node
        .map(|id| format!(" on node {id}"))
        .unwrap_or_default();
    format!(
        "{} to {}: {}{node}, lag {}, {} records/s",
        sink.name,
        sink.destination,
        sink.state,
        span(sink.report.lag_ms / 1_000),
        sink.report.records_per_s
    )
}

fn list(all: Vec<SinkStatus>) -> String {
    let rows = all.into_iter().map(
        |SinkStatus {
             name,
             destination,
             state,
             node,
             report,
             ..
         }| {
            [
                name,
                destination,
                state.to_string(),
                node.map(|id| id.to_string()).unwrap_or_default(),
                span(report.lag_ms / 1_000),
                report.records_per_s.to_string(),
                report.error.unwrap_or_default(),
            ]
        },
    );
    table(
        [
            "SINK",
            "DESTINATION",
            "STATE",
            "NODE",
            "LAG",
            "RECORDS/S",
            "ERROR",
        ],
        &rows.collect::<Vec<_>>(),
    )
}

fn details(
    SinkDetails {
        status,
        position,
        added_tables,
        snapshot,
        settings,
    }: SinkDetails,
) -> String {
    let report = &status.report;
    let state = json!({
        "position": position,
        "snapshot": snapshot,
        "tables added by snapshots": (!added_tables.is_empty()).then(|| added_tables.join(",")),
        "error": report.error,
        "warning": report.warning,
        "records": report.records,
        "failed attempts": report.errors,
        "dead letters": report.dead_letters,
    });
    let lines = |fields: Value| -> String {
        let line = |(name, value): (&String, &Value)| match value {
            Value::Null => String::new(),
            Value::String(text) if text.contains("-----BEGIN") => format!("  {name}: (PEM)\n"),
            Value::String(text) => format!("  {name}: {}\n", printable(text)),
            other => format!("  {name}: {other}\n"),
        };
        fields.as_object().into_iter().flatten().map(line).collect()
    };
    format!(
        "{}\n{}Settings:\n{}",
        describe(&status),
        lines(state),
        lines(json!(settings))
    )
}

#[test]
fn secret_is_shown_despite_unknown_settings() {
    let added = json!({ "settings": { "secret": "key", "from_a_newer_node": 1 } });
    assert_eq!(generated_secret(&added).as_deref(), Some("key"));
}
