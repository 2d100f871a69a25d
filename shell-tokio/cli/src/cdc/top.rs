//! Implements `kingbus top`.

use anyhow::Result;
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::inspection::TopQuery;
use kingbus_api::inspection::{TableChanges, Top, TopTransaction};
use kingbus_base::text::printable;

use crate::client::node_args::NodeArgs;
use crate::status::text::table;
use crate::terminal::output::response;

/// How many of a transaction's tables are shown.
const TABLES_MAX: usize = 5;

#[derive(Debug, Args)]
pub(crate) struct TopArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Start at this time or position [default: 1 hour ago]
    #[arg(long, alias = "from", value_name = "POSITION")]
    since: Option<String>,
    /// Stop before this time, or after this SCN or GTID [default: latest]
    #[arg(long, alias = "to", value_name = "POSITION")]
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
        response(self.node.client()?.scan(&request)?, text)
    }
}

fn text(
    Top {
        transactions,
        tables,
        uncounted,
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
    if !uncounted.is_empty() {
        text += "\nLatest DDL and other changes without rows:\n";
        text.extend(uncounted.iter().map(transaction));
    }
    text
}

fn transaction(one: &TopTransaction) -> String {
    let tables = one.tables.iter().take(TABLES_MAX).map(
        |TableChanges {
             database,
             table,
             inserts,
             updates,
             deletes,
         }| {
            let counts = [
                (inserts, "inserted"),
                (updates, "updated"),
                (deletes, "deleted"),
            ]
            .into_iter()
            .filter(|(count, _)| **count > 0);
            format!(
                "{database}.{table}: {}",
                counts
                    .map(|(count, verb)| format!("{count} {verb}"))
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        },
    );
    let more = (one.tables.len() > TABLES_MAX)
        .then(|| format!("and {} more tables", one.tables.len() - TABLES_MAX));
    let statement = one
        .statement
        .as_ref()
        .map(|text| text.replace(['\n', '\r', '\t'], " "));
    let lines: String = tables
        .chain(more)
        .chain(statement)
        .map(|line| format!("    {}\n", printable(&line)))
        .collect();
    format!("{}  {}  SCN {}\n{lines}", one.at, one.gtid, one.scn)
}
