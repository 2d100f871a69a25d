//! Implements `kingbus schema`.

use clap::Subcommand;
use serde_json::json;

use super::client::Method;
use super::listings;
use super::node_args::NodeArgs;
use super::output::{message, response};
use super::status_text::table;
use crate::http::schema::KnownTable;

const PATH: &str = "/v1/schema";

#[derive(Debug, Subcommand)]
pub enum SchemaCommand {
    /// List the tracked tables and their columns
    Show(NodeArgs),
    /// Read the source's table definitions, and track DDL from now on
    #[command(alias = "read")]
    Snapshot(NodeArgs),
    /// Delete the schema history, and stop tracking DDL
    #[command(alias = "forget")]
    Remove(NodeArgs),
}

impl SchemaCommand {
    /// Runs the command. The error is a message for the user.
    pub fn run(self) -> Result<(), String> {
        match self {
            SchemaCommand::Show(node) => response(node.client()?.ask(Method::Get, PATH)?, tables),
            SchemaCommand::Snapshot(node) => {
                message(&listings::run_operation(&node.client()?, PATH, json!({}))?)
            }
            SchemaCommand::Remove(node) => {
                node.client()?.ask(Method::Delete, PATH)?;
                message("Removed the schema history. Column names now come only from the binlog.")
            }
        }
    }
}

fn tables(all: Vec<KnownTable>) -> String {
    let rows = all.into_iter().map(|one| {
        let columns = match one.columns.is_empty() {
            true => "(unknown; run `kingbus schema snapshot`)".to_owned(),
            false => one.columns.join(", "),
        };
        [format!("{}.{}", one.database, one.table), columns]
    });
    table(["TABLE", "COLUMNS"], &rows.collect::<Vec<_>>())
}
