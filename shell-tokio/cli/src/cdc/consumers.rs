//! Implements `kingbus consumers`.

use anyhow::Result;
use clap::Subcommand;
use kingbus_admin_api::cdc::{NewPlace, NewSnapshot};
use kingbus_admin_api::endpoints;
use kingbus_api::input::position::Position;
use kingbus_api::status::ConsumerStatus;
use kingbus_platform::config::units::span;
use kingbus_platform::os::timestamp;
use serde_json::json;

use crate::binlog::find::locate;
use crate::client::node_args::NodeArgs;
use crate::client::response;
use crate::status::text::table;
use crate::terminal::output::{done, message};

#[derive(Debug, Subcommand)]
pub(crate) enum ConsumersCommand {
    /// List the consumers, with their position and lag in transactions
    List(NodeArgs),
    /// Store a consumer's position. The binlog after it is retained
    Set {
        #[command(flatten)]
        node: NodeArgs,
        /// Name of the consumer
        name: String,
        /// SCN or GTID of the last transaction that it has processed
        #[arg(value_name = "POSITION")]
        scn: String,
    },
    /// Add tables to the stream of a consumer or sink, or send their rows again, while it continues
    Snapshot {
        #[command(flatten)]
        node: NodeArgs,
        /// Name of the consumer or sink
        name: String,
        /// Tables, such as 'shop.orders,crm.*'
        #[arg(long, value_name = "PATTERNS", required_unless_present = "cancel")]
        tables: Option<String>,
        /// The first primary key to read, or its first columns
        #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
        from: Option<String>,
        /// The last primary key to read, or its first columns
        #[arg(long, value_name = "KEY", allow_negative_numbers = true)]
        to: Option<String>,
        /// Abandon the consumer's running and pending snapshots
        #[arg(long, conflicts_with_all = ["tables", "from", "to"])]
        cancel: bool,
    },
    /// Remove a consumer, and stop retaining binlog for it
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// Name of the consumer
        name: String,
    },
}

impl ConsumersCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        match self {
            ConsumersCommand::List(node) => response(
                node.client()?.call(&endpoints::CONSUMERS)?,
                |all: Vec<ConsumerStatus>| {
                    let rows = all.into_iter().map(|one| {
                        let updated = one
                            .silent_s
                            .map_or_else(String::new, |s| format!("{} ago", span(s)));
                        [
                            one.name,
                            one.scn.to_string(),
                            one.behind.to_string(),
                            updated,
                            one.snapshot.unwrap_or_default(),
                        ]
                    });
                    table(
                        ["CONSUMER", "SCN", "LAG", "UPDATED", "SNAPSHOT"],
                        &rows.collect::<Vec<_>>(),
                    )
                },
            ),
            ConsumersCommand::Set { node, name, scn } => {
                let client = node.client()?;
                let scn = match Position::parse(&scn, &timestamp::clock())? {
                    Position::Scn(scn) => scn.0,
                    last @ (Position::Gtid(_) | Position::Gtids(_) | Position::Latest) => {
                        locate(&client, &last)?.scn.0
                    }
                    next @ (Position::Earliest | Position::Time(_) | Position::File { .. }) => {
                        locate(&client, &next)?.scn.0.saturating_sub(1)
                    }
                };
                client.call(&endpoints::SET_CONSUMER.of(&name).body(&NewPlace {
                    scn: Some(scn),
                    position: None,
                }))?;
                done(
                    &format!("Consumer '{name}' is at SCN {scn}."),
                    json!({ "consumer": name, "scn": scn }),
                )
            }
            ConsumersCommand::Snapshot {
                node,
                name,
                tables,
                from,
                to,
                cancel,
            } => {
                let client = node.client()?;
                if cancel {
                    client.call(&endpoints::CANCEL_SNAPSHOTS.of(name))?;
                    return message(
                        "Cancelled any unfinished snapshots. Their tables may be incomplete.",
                    );
                }
                let tables = tables.expect("it is required without --cancel");
                let body = NewSnapshot { tables, from, to };
                client.call(&endpoints::REQUEST_SNAPSHOT.of(name).body(&body))?;
                message("Requested the snapshot. `kingbus consumers` shows its progress.")
            }
            ConsumersCommand::Remove { node, name } => {
                node.client()?.call(&endpoints::REMOVE_CONSUMER.of(&name))?;
                message(&format!("Removed consumer '{name}'."))
            }
        }
    }
}
