//! Implements `kingbus schema`.

use anyhow::{Result, bail};
use clap::{Args, Subcommand};
use kingbus_admin_api::cdc::{SchemaRemoval, SchemaSnapshot, WantedAvroSchemas, WantedTables};
use kingbus_admin_api::endpoints;
use kingbus_api::schema::{ColumnDescription, KnownTable};

use crate::client::node_args::NodeArgs;
use crate::client::operation;
use crate::client::response;
use crate::status::text::table;
use crate::terminal::output::{is_json, json_only, message, show};

#[derive(Debug, Subcommand)]
pub(crate) enum SchemaCommand {
    /// List the tracked tables, with their columns and types
    Show(NodeArgs),
    /// Print the Avro schema that a sink registers for a table
    Avro(AvroArgs),
    /// Read the source's table definitions now, and resume tracking if it was stopped
    Snapshot {
        #[command(flatten)]
        node: NodeArgs,
        /// Confirm that no visible column has the values of these hidden ones, which unlogged DDL has
        /// changed. It applies to all sinks and tokens
        #[arg(long, value_name = "PATTERNS")]
        reveal: Option<String>,
    },
    /// Delete the schema history, and stop tracking until the next snapshot
    Remove {
        #[command(flatten)]
        node: NodeArgs,
        /// Proceed although sinks or tokens may then get hidden data that has been renamed or copied
        #[arg(long)]
        reveal: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct AvroArgs {
    /// The table
    #[arg(value_name = "DB.TABLE")]
    table: String,
    /// Print the schema of the record key instead of the value
    #[arg(long)]
    key: bool,
    /// Use this sink's settings [default: the Avro sink that delivers the table]
    #[arg(long, value_name = "NAME")]
    sink: Option<String>,
    /// Use the default settings of a new sink with this name or topic prefix
    #[arg(long, value_name = "PREFIX", conflicts_with = "sink")]
    topic_prefix: Option<String>,
    #[command(flatten)]
    node: NodeArgs,
}

impl SchemaCommand {
    /// Runs the command. The error is a message for the user.
    pub(crate) fn run(self) -> Result<()> {
        match self {
            SchemaCommand::Show(node) => {
                let request = endpoints::SCHEMA.query(&WantedTables {
                    tables: None,
                    scn: None,
                });
                if is_json() {
                    response(node.client()?.call(&request)?, tables)
                } else {
                    show(&tables(node.client()?.get(&request)?))
                }
            }
            SchemaCommand::Avro(args) => avro(args),
            SchemaCommand::Snapshot { node, reveal } => message(&operation::run_operation(
                &node.client()?,
                &endpoints::SNAPSHOT_SCHEMA.query(&SchemaSnapshot { reveal }),
            )?),
            SchemaCommand::Remove { node, reveal } => {
                let removal = SchemaRemoval { reveal };
                node.client()?
                    .call(&endpoints::REMOVE_SCHEMA.query(&removal))?;
                message(
                    "Removed the schema history. Column names come only from the binlog until the next \
                     `kingbus schema snapshot`.",
                )
            }
        }
    }
}

fn avro(args: AvroArgs) -> Result<()> {
    let wanted = WantedAvroSchemas {
        table: args.table,
        sink: args.sink,
        topic_prefix: args.topic_prefix,
    };
    let json = args
        .node
        .client()?
        .call(&endpoints::AVRO_SCHEMAS.query(&wanted))?;
    if is_json() {
        return json_only(&json.value);
    }
    let schemas = json.parse()?;
    if !args.key {
        return show(&(schemas.value + "\n"));
    }
    let Some(key) = schemas.key else {
        bail!("the records of {} have no key", wanted.table);
    };
    show(&(key + "\n"))
}

fn tables(all: Vec<KnownTable>) -> String {
    let rows = all.into_iter().map(|one| {
        let typed = |column: &ColumnDescription| match &column.column_type {
            Some(column_type) => format!("{} {column_type}", column.name),
            None => column.name.clone(),
        };
        let columns = match &one.definition {
            Some(known) => known
                .columns
                .iter()
                .map(typed)
                .collect::<Vec<_>>()
                .join(", "),
            None => "(unknown; see `kingbus status`)".to_owned(),
        };
        [format!("{}.{}", one.database, one.table), columns]
    });
    table(["TABLE", "COLUMNS"], &rows.collect::<Vec<_>>())
}
