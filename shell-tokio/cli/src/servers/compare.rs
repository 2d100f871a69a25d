//! Implements `kingbus replicas compare`.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, bail};
use clap::Args;
use kingbus_admin_api::endpoints;
use kingbus_admin_api::source::NewComparison;
use kingbus_api::input::duration;
use kingbus_base::text::printable;
use kingbus_compare::{
    Comparison, DatabaseResult, Difference, Mismatch, Report, RowDifference, TableResult, Verdict,
};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::on;
use kingbus_provision::{World as _, candidate_address};
use kingbus_schema::Name;
use serde_json::{Value, json};

use super::compare_world::CompareWorld;
use super::login_args::LoginArgs;
use super::provision_world::ProvisionWorld;
use super::server;
use crate::client::Client;
use crate::client::node_args::NodeArgs;
use crate::terminal::output::{Incomplete, done, is_json};
use crate::terminal::progress;
use crate::terminal::warning::{Warning, warn};

/// The text names this many rows of a table. JSON has all that were found.
const SHOWN_ROWS_MAX: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct CompareArgs {
    /// The MySQL server
    #[arg(value_name = "HOST[:PORT]", value_parser = server)]
    server: Server,
    /// Table patterns, such as 'shop.*,!shop.log' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
    #[command(flatten)]
    limits: LimitArgs,
    #[command(flatten)]
    login: LoginArgs,
    #[command(flatten)]
    node: NodeArgs,
}

#[derive(Debug, Args)]
pub(crate) struct LimitArgs {
    /// Compare at most this many rows per second [default: no limit]
    #[arg(long, value_name = "ROWS", value_parser = clap::value_parser!(u64).range(1..))]
    rate: Option<u64>,
    /// How long a comparison waits for a stalled replica, or for rows that keep changing
    #[arg(long, value_name = "DURATION", default_value = "1min")]
    timeout: String,
}

impl LimitArgs {
    pub(crate) fn comparison(&self, tables: String) -> Result<Comparison> {
        Ok(Comparison {
            tables,
            rows_per_s_max: self.rate,
            timeout_ms: duration::parse_seconds(&self.timeout)
                .context("--timeout")?
                .saturating_mul(1_000),
        })
    }
}

impl CompareArgs {
    pub(crate) fn run(self) -> Result<()> {
        let start = || {
            let comparison = self
                .limits
                .comparison(self.tables.clone().unwrap_or_default())?;
            let client = self.node.client()?;
            let connections = self.login.connections(&client)?;
            anyhow::Ok((comparison, client, connections))
        };
        let (comparison, client, connections) =
            start().map_err(|error| not_checked(&self.server, &error))?;
        let mut world = ProvisionWorld::new(connections, Some(client.clone()));
        run(&comparison, &self.server, &mut world, &client, json!({}))
    }
}

/// Compares a server, and records and prints the result along with `fields`. Only a difference fails with the
/// usual exit code.
pub(super) fn run(
    comparison: &Comparison,
    server: &Server,
    servers: &mut ProvisionWorld,
    client: &Client,
    mut fields: Value,
) -> Result<()> {
    let report = CompareWorld::new([&servers.connections; 2], client, server)
        .and_then(|mut world| Ok(comparison.run(&mut world)?));
    progress::show("");
    let report = report.map_err(|error| not_checked(server, &error))?;
    let tally = Tally::of(&report);
    if let Err(error) = record(comparison, server, servers, client, &tally) {
        warn(Warning::Advice(format!(
            "the cluster has not recorded this result: {error:#}"
        )));
    }
    let unreached = report
        .remaining
        .iter()
        .map(|name| json!({ "database": name.0, "table": name.1, "result": "not_checked" }));
    fields["tables"] = report
        .tables
        .iter()
        .map(table_json)
        .chain(unreached)
        .collect();
    fields["databases"] = report.databases.iter().map(database_json).collect();
    fields["error"] = json!(report.error.as_ref().map(ToString::to_string));
    fields["result"] = json!(tally.result());
    let details = if is_json() {
        String::new()
    } else {
        details(&report)
    };
    done(&(details + &tally.summary(server)), fields)?;
    if !tally.different.is_empty() {
        if servers
            .cluster()
            .is_ok_and(|cluster| cluster.doubts_source())
        {
            bail!(
                "{server} differs from the source, which was known to differ before its promotion. Find out \
                 which has the right rows before you rebuild either."
            );
        }
        bail!(
            "{server} differs from the source. To replace its data, run `kingbus replicas rebuild {server}`."
        );
    } else if !tally.is_whole {
        return Err(Incomplete(format!("{server} was not checked completely.")).into());
    }
    Ok(())
}

fn not_checked(server: &Server, error: &anyhow::Error) -> Incomplete {
    Incomplete(format!("{server} was not checked: {error:#}"))
}

/// The tables of a report, by their verdict.
pub(crate) struct Tally {
    pub(crate) equal: Vec<String>,
    pub(crate) different: Vec<String>,
    unchecked: usize,
    /// Each database whose triggers, routines, views and events are all equal, as `DATABASE.*`.
    equal_databases: Vec<String>,
    pub(crate) rows: u64,
    pub(crate) is_whole: bool,
}

impl Tally {
    pub(crate) fn of(report: &Report) -> Tally {
        let names = |is_wanted: fn(&Verdict) -> bool| -> Vec<String> {
            let tables = report
                .tables
                .iter()
                .filter(|table| is_wanted(&table.verdict));
            tables.map(|table| shown(&table.name)).collect()
        };
        let unchecked = names(|verdict| matches!(verdict, Verdict::NotChecked(_))).len()
            + report.remaining.len();
        let mut tally = Tally {
            equal: names(|verdict| *verdict == Verdict::Equal),
            different: names(|verdict| matches!(verdict, Verdict::Different(_))),
            unchecked,
            equal_databases: Vec::new(),
            rows: report.tables.iter().map(|table| table.rows).sum(),
            is_whole: unchecked == 0 && report.error.is_none(),
        };
        for database in &report.databases {
            let name = format!("{}.*", database.name);
            match database.verdict {
                Verdict::Equal if database.is_whole => tally.equal_databases.push(name),
                Verdict::Equal => {}
                Verdict::Different(_) => tally.different.push(name),
                Verdict::NotChecked(_) => tally.is_whole = false,
            }
        }
        tally
    }

    fn result(&self) -> &'static str {
        if !self.different.is_empty() {
            "different"
        } else if self.is_whole {
            "equal"
        } else {
            "not_checked"
        }
    }

    fn summary(&self, server: &Server) -> String {
        let Tally {
            unchecked, rows, ..
        } = self;
        let equal = self.equal.len();
        if self.result() == "equal" {
            return format!("{server} matches the source: {equal} table(s), {rows} row(s).");
        }
        format!(
            "Tables: {equal} equal, {} different, {unchecked} not checked.",
            self.different
                .iter()
                .filter(|name| !name.ends_with(".*"))
                .count()
        )
    }
}

fn record(
    comparison: &Comparison,
    server: &Server,
    servers: &mut ProvisionWorld,
    client: &Client,
    tally: &Tally,
) -> Result<()> {
    let (candidate, cluster) = (candidate_address(servers, server)?, servers.cluster()?);
    if candidate.is_none() && !cluster.records_any_comparison {
        return Ok(());
    }
    let seen = on(servers, server).observe()?;
    let complete = tally.is_whole && comparison.tables.is_empty();
    let result = NewComparison {
        different: tally.different.clone(),
        equal: if complete {
            Vec::new()
        } else {
            [&tally.equal[..], &tally.equal_databases].concat()
        },
        complete,
        server_uuid: cluster.records_any_comparison.then_some(seen.uuid),
        retrieved: (cluster.channel_of(&seen))
            .filter(|_| cluster.records_any_comparison)
            .map(|channel| channel.retrieved.clone()),
    };
    let address = candidate.as_ref().unwrap_or(server);
    client.call(&endpoints::RECORD_COMPARISON.of(address).body(&result))?;
    Ok(())
}

fn shown((database, table): &Name) -> String {
    format!("{database}.{table}")
}

pub(crate) fn details(report: &Report) -> String {
    let mut out = String::new();
    let mut line = |text: String| {
        let _ = writeln!(out, "{}", printable(&text));
    };
    for TableResult { name, verdict, .. } in &report.tables {
        match verdict {
            Verdict::Equal => {}
            Verdict::NotChecked(reason) => line(format!("{}: not checked: {reason}", shown(name))),
            Verdict::Different(difference) => {
                line(format!("{}: {difference}", shown(name)));
                let rows = rows_of(difference);
                for RowDifference { key, mismatch } in rows.iter().take(SHOWN_ROWS_MAX) {
                    line(format!("  {key}: {mismatch}"));
                }
                if rows.len() > SHOWN_ROWS_MAX {
                    line("  --json lists more".to_owned());
                }
            }
        }
    }
    for DatabaseResult { name, verdict, .. } in &report.databases {
        match verdict {
            Verdict::Equal => {}
            Verdict::NotChecked(reason) => {
                line(format!(
                    "{name}: triggers, routines, views and events not checked: {reason}"
                ));
            }
            Verdict::Different(difference) => line(format!("{name}: {difference}")),
        }
    }
    if let Some(error) = &report.error {
        line(format!("The comparison has ended early: {error}."));
    }
    out
}

fn rows_of(difference: &Difference) -> &[RowDifference] {
    match difference {
        Difference::Rows { rows, .. } => rows,
        Difference::Missing
        | Difference::Extra
        | Difference::Definition(_)
        | Difference::Objects(_) => &[],
    }
}

fn table_json(table: &TableResult) -> Value {
    let mut fields = verdict_json(&table.verdict);
    fields["database"] = json!(table.name.0);
    fields["table"] = json!(table.name.1);
    fields["rows"] = json!(table.rows);
    fields
}

fn database_json(database: &DatabaseResult) -> Value {
    let mut fields = verdict_json(&database.verdict);
    fields["database"] = json!(database.name);
    fields
}

fn verdict_json(verdict: &Verdict) -> Value {
    let row_json = |RowDifference { key, mismatch }: &RowDifference| match mismatch {
        Mismatch::Missing => json!({ "key": key, "kind": "missing" }),
        Mismatch::Extra => json!({ "key": key, "kind": "extra" }),
        Mismatch::Columns(columns) => json!({ "key": key, "kind": "changed", "columns": columns }),
    };
    match verdict {
        Verdict::Equal => json!({ "result": "equal" }),
        Verdict::NotChecked(reason) => json!({ "result": "not_checked", "reason": reason }),
        Verdict::Different(difference) => json!({
            "result": "different",
            "reason": difference.to_string(),
            "differences": rows_of(difference).iter().map(row_json).collect::<Value>(),
        }),
    }
}
