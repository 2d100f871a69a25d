//! Implements `kingbus consumers`.

use clap::Subcommand;
use kingbus_core::api::input::position::Position;
use kingbus_core::api::status::ConsumerStatus;
use serde_json::json;

use super::client::{Method, encoded};
use super::find::locate;
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::status_text::table;
use crate::http::consumers::NewPlace;
use crate::os::timestamp;

const PATH: &str = "/v1/consumers";

/// What is done with them.
#[derive(Debug, Subcommand)]
pub enum ConsumersCommand {
    /// List them, with how far they are
    List {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Say how far a program is
    Set {
        #[command(flatten)]
        node: NodeArgs,
        /// What it is called
        name: String,
        /// The SCN or GTID of the last transaction that it has processed
        scn: String,
    },
    /// Keep nothing for a program any more
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// What it is called
        name: String,
    },
}

impl ConsumersCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        match self {
            ConsumersCommand::List { node, json } => {
                let value = node.client()?.ask(Method::Get, PATH)?;
                if json {
                    return say(&pretty(&value));
                }
                let all: Vec<ConsumerStatus> = serde_json::from_value(value).map_err(|error| {
                    format!("an answer of another version ({error}): use --json")
                })?;
                let rows = all.into_iter().map(|one| {
                    let silent = one.silent_s.map_or_else(String::new, |s| format!("{s} s"));
                    [
                        one.name,
                        one.scn.to_string(),
                        one.behind.to_string(),
                        silent,
                    ]
                });
                say(&table(
                    ["CONSUMER", "SCN", "BEHIND", "SILENT FOR"],
                    &rows.collect::<Vec<_>>(),
                ))
            }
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
                say("done: all nodes know it\n")
            }
            ConsumersCommand::Remove { node, name } => {
                let path = format!("{PATH}/{}", encoded(&name));
                node.client()?.ask(Method::Delete, &path)?;
                say("done: nothing is kept for it any more\n")
            }
        }
    }
}
