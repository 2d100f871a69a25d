//! Implements `kingbus history` and `kingbus row-index`.

use anyhow::{Context as _, Result, anyhow, bail};
use clap::{Args, Subcommand};
use kingbus_admin_api::endpoints;
use kingbus_admin_api::inspection::{HistoryQuery, IndexedTables, RowIndexStatus};
use kingbus_admin_api::request::Request;
use kingbus_api::inspection::{RowChange, RowHistory, RowState, Values};
use kingbus_base::text::printable;
use kingbus_platform::config::units::bytes;

use super::top::{by_connection, unrelated};
use crate::client::node_args::NodeArgs;
use crate::client::note;
use crate::client::response;
use crate::terminal::output::{Incomplete, is_json, message, show};
use crate::terminal::warning::{Warning, warn};

/// A longer value of a change is cut, except with `--json`.
const VALUE_CHARS_MAX: usize = 200;

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// The table
    #[arg(value_name = "DATABASE.TABLE")]
    table: String,
    /// The primary key: 7, or 7,abc, or id=7,code=abc, or JSON
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// Start at this time or position; earliest includes the archive [default: the node's oldest binlog]
    #[arg(long, value_name = "POSITION")]
    since: Option<String>,
    /// Stop before this time, or after this SCN or GTID [default: latest]
    #[arg(long, value_name = "POSITION")]
    until: Option<String>,
    /// Show the row as it was at this time, or after this SCN or GTID
    #[arg(long, value_name = "POSITION")]
    as_of: Option<String>,
    /// Leave out the changes of other connections to the source
    #[arg(long, value_name = "ID", conflicts_with = "as_of")]
    connection: Option<u32>,
    /// Scan the binlog even if the row index has the table
    #[arg(long)]
    scan: bool,
}

#[derive(Debug, Subcommand)]
pub(crate) enum RowIndexCommand {
    /// Show the indexed tables, and the size and lag of this node's index
    Show(NodeArgs),
    /// Choose the tables to index. Every node then rebuilds its index
    Set {
        #[command(flatten)]
        node: NodeArgs,
        /// Tables, such as 'shop.*,!shop.log'
        #[arg(value_name = "PATTERNS")]
        tables: String,
    },
    /// Delete the index on all nodes
    Unset(NodeArgs),
}

pub(super) const START_PURGED: &str =
    "The binlog starts after the time in --since, so earlier changes are missing.";

impl HistoryArgs {
    pub(crate) fn run(self) -> Result<()> {
        let request: Request<RowHistory> = endpoints::ROW_HISTORY.query(&HistoryQuery {
            table: self.table,
            key: self.key,
            since: self.since,
            until: self.until.clone(),
            as_of: self.as_of.clone(),
            connection: self.connection,
            scan: self.scan,
        });
        // A generic JSON value would round long numbers.
        let mut body = Vec::new();
        self.node.client()?.download(&request, |bytes| {
            body.extend_from_slice(bytes);
            Ok(())
        })?;
        let history: RowHistory =
            serde_json::from_slice(&body).context("cannot parse the response")?;
        let end = self.as_of.as_deref().or(self.until.as_deref());
        let doubt = doubt(&history, end.is_some_and(|end| end != "latest"));
        if let Some(stale) = history.stale.as_deref().map(printable)
            && doubt.as_deref() != Some(&stale)
        {
            warn(Warning::Advice(stale.into_owned()));
        }
        if history.unrelated_statements > 0 {
            note(&unrelated(history.unrelated_statements));
        }
        let by = self.connection.map(|id| format!(" by connection {id}"));
        let nothing = format!(
            "No change of this row{} is in the binlog from SCN {} on. Table and key must match exactly, \
             including case. --since earliest also searches the archive.",
            by.unwrap_or_default(),
            history.first_scn
        );
        let shown = match history.as_of {
            _ if is_json() => show(&format!("{}\n", String::from_utf8_lossy(&body))),
            Some(RowState { exists: None, .. }) => Err(anyhow!(
                "The searched binlog does not show the row at that time. \
                 If it has not changed since, read it from the table."
            )),
            Some(RowState { row, .. }) => {
                let line =
                    |(name, value)| printable(&format!("{name} = {value}")).into_owned() + "\n";
                show(
                    &row.map_or("The row did not exist at that time.\n".to_owned(), |row| {
                        row.into_iter().map(line).collect()
                    }),
                )
            }
            None => {
                show(&history.changes.iter().map(change).collect::<String>())?;
                if history.changes.iter().all(|change| change.key.is_none()) {
                    message(&nothing)
                } else {
                    Ok(())
                }
            }
        };
        shown?;
        match doubt {
            Some(text) => bail!(Incomplete(text)),
            None => Ok(()),
        }
    }
}

/// Says why a history may be incomplete or outdated.
fn doubt(history: &RowHistory, has_end: bool) -> Option<String> {
    if history.truncated {
        return Some(
            "The history is too long, and some of it is left out. Narrow it with --until."
                .to_owned(),
        );
    }
    let has_no_rows =
        |change: &&RowChange| matches!(&*change.op, "statement" | "incident" | "unreadable");
    match &history.as_of {
        None if history.start_purged => Some(START_PURGED.to_owned()),
        None if let Some(name) = history.renamed_from.as_deref().map(printable) => Some(format!(
            "The table was renamed from {name}, and the changes under that name are not shown. Run this \
             command for {name} too."
        )),
        None if history.unlogged_cascades => Some(
            "A foreign key cascades into this table, and the source does not log the rows that it changes. \
             Check the history of the parent row too."
                .to_owned(),
        ),
        None if let Some(change) = history.changes.iter().find(has_no_rows) => Some(format!(
            "The binlog does not have all rows of {}, which may have changed this one.",
            change.gtid
        )),
        Some(state) if state.uncertain => Some(
            "The row may have differed, because of DDL, a statement-format write, a partial row image or an \
             unlogged cascade."
                .to_owned(),
        ),
        _ if has_end => None,
        _ => history.stale.as_deref().map(|text| printable(text).into_owned()),
    }
}

fn change(change: &RowChange) -> String {
    let columns = change.columns.iter().map(|name| {
        let value = |row: &Values| match row.get(name).map(|value| value.get()) {
            Some(text) if text.chars().count() > VALUE_CHARS_MAX => {
                format!("{text:.VALUE_CHARS_MAX$}...")
            }
            text => text.unwrap_or("(not logged)").to_owned(),
        };
        format!(
            "{name}: {}",
            change
                .before
                .iter()
                .chain(&change.after)
                .map(value)
                .collect::<Vec<_>>()
                .join(" -> ")
        )
    });
    let lines: String = columns
        .chain(change.text.clone())
        .map(|line| format!("    {}\n", printable(&line)))
        .collect();
    let (RowChange { at, gtid, op, .. }, by) = (change, by_connection(change.connection));
    format!("{at}  {gtid}  {op}{by}\n{lines}")
}

impl RowIndexCommand {
    pub(crate) fn run(self) -> Result<()> {
        match self {
            RowIndexCommand::Show(node) => response(
                node.client()?.call(&endpoints::ROW_INDEX)?,
                |index: RowIndexStatus| {
                    let Some(tables) = index.tables else {
                        return "No table is indexed.\n".to_owned();
                    };
                    let state = format!(
                        "{} transactions indexed, {} to go, {}",
                        index.transactions,
                        index.lag_transactions,
                        bytes(index.bytes)
                    );
                    format!("{}: {}\n", printable(&tables), index.error.unwrap_or(state))
                },
            ),
            RowIndexCommand::Set { node, tables } => {
                node.client()?
                    .call(&endpoints::SET_ROW_INDEX.body(&IndexedTables { tables }))?;
                message(
                    "The nodes build the index in the background. `kingbus row-index` shows the progress.",
                )
            }
            RowIndexCommand::Unset(node) => {
                node.client()?.call(&endpoints::UNSET_ROW_INDEX)?;
                message("Removed the row index.")
            }
        }
    }
}
