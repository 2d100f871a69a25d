//! Implements `kingbus sink`.

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};
use kingbus_admin_api::cdc::SinkDetails;
use kingbus_api::cdc::SinkStatus;
use kingbus_base::text::printable;
use kingbus_platform::config::units::span;
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::node_args::NodeArgs;
use crate::client::{Method, encoded};
use crate::option_files::{optional_text, secret};
use crate::status::text::table;
use crate::terminal::confirm::ConfirmArgs;
use crate::terminal::output::{done, message, parse, response};

const PATH: &str = "/v1/sinks";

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

#[derive(Debug, Args, Serialize)]
pub struct StartArgs {
    /// Deliver the changes after this position [default: latest for a new sink]
    #[arg(long, value_name = "POSITION")]
    after: Option<String>,
    /// Also deliver the existing rows, from the query server
    #[arg(long)]
    snapshot: bool,
}

#[derive(Debug, Args, Serialize)]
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
    #[serde(skip)]
    ssl_ca: Option<PathBuf>,
    /// File with a client certificate
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    ssl_cert: Option<PathBuf>,
    /// File with its private key
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    ssl_key: Option<PathBuf>,
    /// File with the key that signs a webhook's requests; or set KINGBUS_SINK_SECRET [default: generated]
    #[arg(long, value_name = "FILE")]
    #[serde(skip)]
    secret_file: Option<PathBuf>,
    #[command(flatten)]
    #[serde(flatten)]
    of_kafka: KafkaArgs,
}

#[derive(Debug, Args, Serialize)]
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
    #[serde(skip)]
    password_file: Option<PathBuf>,
}

impl SinkCommand {
    pub fn run(self) -> Result<(), String> {
        match self {
            SinkCommand::List(node) => response(node.client()?.ask(Method::Get, PATH)?, list),
            SinkCommand::Show(sink) => response(sink.ask(Method::Get, "")?, details),
            SinkCommand::Add {
                sink: Named { node, name },
                start,
                settings,
            } => {
                let mut body = json!(start);
                (body["name"], body["settings"]) = (json!(name), settings.body()?);
                let added = node.client()?.ask(Method::Post(body), PATH)?;
                let secret = added["settings"]["secret"]
                    .as_str()
                    .map(|key| format!("Signing secret, shown only now: {key}"));
                let text =
                    format!("Added sink '{name}'. Check it with `kingbus sink show {name}`.\n");
                done(&(text + &secret.unwrap_or_default()), added)
            }
            SinkCommand::Set { sink, settings } => match settings.body()? {
                Value::Object(all) if all.values().all(Value::is_null) => {
                    Err("Nothing to change. Give an option.".to_owned())
                }
                body => sink.change(Method::Patch(body), "", "Changed"),
            },
            SinkCommand::Pause(sink) => sink.change(Method::Post(json!({})), "/pause", "Paused"),
            SinkCommand::Resume(sink) => sink.change(Method::Post(json!({})), "/resume", "Resumed"),
            SinkCommand::Reset {
                sink,
                start,
                confirm,
            } => match confirm.proceed("Reset it?", || {
                sink.standing(
                    "A later position skips changes. An earlier one, or a snapshot, repeats them.",
                )
            })? {
                true => sink.change(Method::Post(json!(start)), "/reset", "Reset"),
                false => Ok(()),
            },
            SinkCommand::Remove { sink, confirm } => match confirm
                .proceed("Remove it?", || sink.standing("Its position will be lost."))?
            {
                true => sink.change(Method::Delete, "", "Removed"),
                false => Ok(()),
            },
        }
    }
}

impl Named {
    fn ask(&self, method: Method, action: &str) -> Result<Value, String> {
        self.node
            .client()?
            .ask(method, &format!("{PATH}/{}{action}", encoded(&self.name)))
    }

    fn change(&self, method: Method, action: &str, verb: &str) -> Result<(), String> {
        self.ask(method, action)?;
        message(&format!("{verb} sink '{}'.", self.name))
    }

    fn standing(&self, consequence: &str) -> Result<String, String> {
        let SinkDetails {
            position, status, ..
        } = parse(self.ask(Method::Get, "")?)?;
        Ok(format!(
            "Sink '{}' is at {position} and lags by {} transaction(s). {consequence}\n",
            self.name, status.lag_transactions
        ))
    }
}

impl SettingsArgs {
    fn body(&self) -> Result<Value, String> {
        let mut body = json!(self);
        for (field, file) in [
            ("ssl_ca", &self.ssl_ca),
            ("ssl_cert", &self.ssl_cert),
            ("ssl_key", &self.ssl_key),
        ] {
            body[field] = json!(optional_text(
                file,
                &format!("--{}", field.replace('_', "-"))
            )?);
        }
        // A variable that was exported for another sink must not apply on the side.
        let KafkaArgs {
            password_file,
            user,
            ..
        } = &self.of_kafka;
        for (field, file, owner) in [
            ("password", password_file, user),
            ("secret", &self.secret_file, &self.url),
        ] {
            let given = secret(
                file.as_ref(),
                &format!("--{field}-file"),
                &format!("KINGBUS_SINK_{}", field.to_uppercase()),
            )?;
            body[field] = match owner.as_deref() {
                Some("") => json!(""),
                owner => json!(
                    given
                        .filter(|_| file.is_some() || owner.is_some())
                        .as_ref()
                        .map(|one| one.reveal())
                ),
            };
        }
        Ok(body)
    }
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
