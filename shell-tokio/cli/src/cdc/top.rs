//! Implements `kingbus top`.

use anyhow::Result;
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::inspection::TopQuery;
use kingbus_api::inspection::{TableChanges, Top, TopConnection, TopTransaction};
use kingbus_base::text::printable;

use super::history::START_PURGED;
use crate::client::node_args::NodeArgs;
use crate::client::response;
use crate::status::text::table;
use crate::terminal::warning::{Warning, warn};

/// How many of a transaction's tables are shown.
const TABLES_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Start at this time or position [default: 1 hour ago]
    #[arg(long, value_name = "POSITION")]
    since: Option<String>,
    /// Stop before this time, or after this SCN or GTID [default: latest]
    #[arg(long, value_name = "POSITION")]
    until: Option<String>,
    /// Tables, such as 'shop.*,!shop.log' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    /// Length of each list
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    limit: usize,
}

impl TopArgs {
    pub(crate) fn run(self) -> Result<()> {
        let request = endpoints::TOP.query(&TopQuery {
            since: self.since,
            until: self.until,
            tables: self.tables,
            limit: Some(self.limit),
        });
        response(self.node.client()?.scan(&request)?, |top: Top| {
            if top.start_purged {
                warn(Warning::Incomplete(START_PURGED.to_owned()));
            }
            text(top)
        })
    }
}

fn text(
    Top {
        transactions,
        tables,
        uncounted,
        connections,
        unrelated_statements,
        ..
    }: Top,
) -> String {
    let mut text = "No rows changed in this range.\n".to_owned();
    if !tables.is_empty() {
        let rows = tables.iter().map(|one| {
            [
                format!("{}.{}", one.database, one.table),
                one.inserts.to_string(),
                one.updates.to_string(),
                one.deletes.to_string(),
            ]
        });
        let tables = table(
            ["TABLE", "INSERTED", "UPDATED", "DELETED"],
            &rows.collect::<Vec<_>>(),
        );
        text = format!(
            "Largest transactions:\n{}\nBusiest tables:\n{tables}",
            transactions.iter().map(transaction).collect::<String>()
        );
    }
    if !connections.is_empty() {
        text += "\nBusiest connections:\n";
        text.extend(connections.iter().map(connection));
    }
    if !uncounted.is_empty() {
        text += "\nLatest DDL and other changes without rows:\n";
        text.extend(uncounted.iter().map(transaction));
    }
    if unrelated_statements > 0 {
        text += &format!("\n{}\n", unrelated(unrelated_statements));
    }
    text
}

pub(super) fn unrelated(count: u64) -> String {
    format!("Left out {count} statement-format write(s) to unrelated tables.")
}

pub(super) fn by_connection(id: Option<u32>) -> String {
    id.map(|id| format!("  connection {id}"))
        .unwrap_or_default()
}

fn transaction(one: &TopTransaction) -> String {
    let statement = one
        .statement
        .as_ref()
        .map(|text| text.replace(['\n', '\r', '\t'], " "));
    format!(
        "{}  {}  SCN {}{}\n{}",
        one.at,
        one.gtid,
        one.scn,
        by_connection(one.connection),
        details(&one.tables, statement)
    )
}

fn connection(one: &TopConnection) -> String {
    let command = format!(
        "kingbus undo --connection {} --since scn:{} --until scn:{}",
        one.connection, one.first_scn, one.last_scn
    );
    format!(
        "connection {}  {} row(s) in {} transaction(s), from {} to {}\n{}",
        one.connection,
        one.rows,
        one.transactions,
        one.first_at,
        one.last_at,
        details(&one.tables, Some(command))
    )
}

/// Returns an indented line for each table, and then the last line.
fn details(tables: &[TableChanges], last: Option<String>) -> String {
    let shown = tables.iter().take(TABLES_MAX).map(|one| {
        let counts = [
            (one.inserts, "inserted"),
            (one.updates, "updated"),
            (one.deletes, "deleted"),
        ];
        let counts = counts.iter().filter(|(count, _)| *count > 0);
        let counts = Vec::from_iter(counts.map(|(count, verb)| format!("{count} {verb}")));
        format!("{}.{}: {}", one.database, one.table, counts.join(", "))
    });
    let more = (tables.len() > TABLES_MAX)
        .then(|| format!("and {} more tables", tables.len() - TABLES_MAX));
    let lines = shown.chain(more).chain(last);
    lines
        .map(|line| format!("    {}\n", printable(&line)))
        .collect()
}
