//! Implements `kingbus consumers`.

use clap::Subcommand;
use kingbus_core::api::input::position::Position;
use kingbus_core::api::status::ConsumerStatus;
use serde_json::json;

use super::client::{Method, encoded};
use super::find::locate;
use super::node_args::NodeArgs;
use super::output::{done, message, response};
use super::status_text::table;
use crate::config::units::span;
use crate::http::consumers::NewPlace;
use crate::os::timestamp;

const PATH: &str = "/v1/consumers";

#[derive(Debug, Subcommand)]
pub enum ConsumersCommand {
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
    pub fn run(self) -> Result<(), String> {
        match self {
            ConsumersCommand::List(node) => response(
                node.client()?.ask(Method::Get, PATH)?,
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
                        ]
                    });
                    table(
                        ["CONSUMER", "SCN", "LAG", "UPDATED"],
                        &rows.collect::<Vec<_>>(),
                    )
                },
            ),
            ConsumersCommand::Set { node, name, scn } => {
                let path = format!("{PATH}/{}", encoded(&name));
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
                client.ask(Method::Put(json!(NewPlace { scn })), &path)?;
                done(
                    &format!("Consumer '{name}' is at SCN {scn}."),
                    json!({ "consumer": name, "scn": scn }),
                )
            }
            ConsumersCommand::Remove { node, name } => {
                let path = format!("{PATH}/{}", encoded(&name));
                node.client()?.ask(Method::Delete, &path)?;
                message(&format!("Removed consumer '{name}'."))
            }
        }
    }
}
