//! Implements `kingbus schema`.

use clap::Subcommand;
use serde_json::json;

use super::client::Method;
use super::listings;
use super::node_args::NodeArgs;
use super::output::{pretty, say};
use super::status_text::table;
use crate::http::schema::KnownTable;

const PATH: &str = "/v1/schema";

/// What is done with it.
#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// Read the source's tables, and follow their definitions from now on
    Read {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the tables and their columns
    Show {
        #[command(flatten)]
        node: NodeArgs,
        /// As JSON
        #[arg(long)]
        json: bool,
    },
    /// Keep no history of tables any more
    Forget {
        #[command(flatten)]
        node: NodeArgs,
    },
}

impl SchemaCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        match self {
            SchemaCommand::Read { node } => {
                let client = node.client()?;
                let begun = client.ask(Method::Post(json!({})), PATH)?;
                say(&listings::wait_for_operation(&client, &begun)?)
            }
            SchemaCommand::Show { node, json } => {
                let value = node.client()?.ask(Method::Get, PATH)?;
                if json {
                    return say(&pretty(&value));
                }
                let all: Vec<KnownTable> = serde_json::from_value(value).map_err(|error| {
                    format!("an answer of another version ({error}): use --json")
                })?;
                let rows = all.into_iter().map(|one| {
                    let columns = match one.columns.is_empty() {
                        true => "(not known: kingbus schema read)".to_owned(),
                        false => one.columns.join(", "),
                    };
                    [format!("{}.{}", one.database, one.table), columns]
                });
                say(&table(["TABLE", "COLUMNS"], &rows.collect::<Vec<_>>()))
            }
            SchemaCommand::Forget { node } => {
                node.client()?.ask(Method::Delete, PATH)?;
                say("done: only the binlog names columns\n")
            }
        }
    }
}
