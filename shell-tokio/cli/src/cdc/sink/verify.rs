//! Compares a sink's tables with their topics, for `sinks verify` and `sinks repair --dry-run`.

use anyhow::{Result, anyhow, bail};
use clap::Args;
use kingbus_admin_api::cdc::{SinkDetails, VerifyTable};
use kingbus_admin_api::endpoints;
use kingbus_api::sink_tables::{
    SinkTable, TableState, TopicDifferences, VerifiedTable, VerifyResult,
};
use kingbus_base::text::printable;
use kingbus_schema::Selection;
use kingbus_sink::advice::compares;
use serde_json::json;

use super::Named;
use crate::terminal::output::{Incomplete, done, message};
use crate::terminal::progress::show;

#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    sink: Named,
    /// Tables, such as 'shop.orders' [default: all]
    #[arg(long, value_name = "PATTERNS")]
    tables: Option<String>,
}

impl VerifyArgs {
    pub(super) fn run(&self) -> Result<()> {
        let name = &self.sink.name;
        let SinkDetails {
            settings, tables, ..
        } = self.sink.details()?.parse()?;
        if settings.kafka.is_none() {
            bail!(
                "Sink '{name}' has a webhook, which cannot be read back. Only Kafka sinks can be verified."
            );
        }
        require_tables(name, &tables, self.tables.as_deref())?;
        let names = select(tables, self.tables.as_deref())?;
        if names.is_empty() {
            bail!("Sink '{name}' has no such tables. `kingbus sinks show {name}` lists them.");
        }
        let all = compare(&self.sink, names)?;
        let count = |result| all.iter().filter(|table| table.result == result).count();
        let equal = count(VerifyResult::Equal);
        let different = count(VerifyResult::Different);
        let unchecked = all.len() - equal - different;
        let mut text = String::from_iter(all.iter().map(describe));
        text += &format!("Equal: {equal}. Different: {different}. Not checked: {unchecked}.");
        done(&text, json!({ "tables": all }))?;
        if let Some(first) = all
            .iter()
            .find(|table| table.result == VerifyResult::Different)
        {
            let table = printable(&first.table).replace('\'', r"'\''");
            let repair = format!("`kingbus sinks repair {name} --tables '{table}'`");
            if first.differences.undeletable > 0 {
                bail!(
                    "{different} table(s) differ from their topics. To remove the old rows of {}, delete \
                     its topic if nothing else writes to it, clear the table at its consumers, and run \
                     {repair}.",
                    printable(&first.table)
                );
            }
            bail!(
                "{different} table(s) differ from their topics, and are stale. To repair one, run {repair}."
            );
        }
        require_checked(unchecked)
    }
}

/// Shows what a repair of these tables, or else of the stale ones, would send.
pub(super) fn dry_run(sink: &Named, patterns: Option<&str>) -> Result<()> {
    let SinkDetails {
        settings, tables, ..
    } = sink.details()?.parse()?;
    require_tables(&sink.name, &tables, patterns)?;
    let names = select(repairable(tables, patterns), patterns)?;
    if names.is_empty() {
        return message(&format!(
            "No stale table is selected. To compare the live ones, run `kingbus sinks verify {}`.",
            sink.name
        ));
    }
    if !compares(&settings) {
        return message(&format!(
            "A repair would send all rows of {}.",
            printable(&names.join(", "))
        ));
    }
    let all = compare(sink, names)?;
    let text = String::from_iter(
        all.iter()
            .map(|table| describe(table) + &consequence(table)),
    );
    let end = if all
        .iter()
        .any(|table| table.result == VerifyResult::Different)
    {
        "Nothing was sent. A table that differs is stale, so --on-stale applies to it."
    } else {
        "Nothing was sent."
    };
    done(&(text + end), json!({ "tables": all }))?;
    require_checked(all.iter().filter(|table| table.reason.is_some()).count())
}

/// Returns the stale tables, and those that are named without wildcards.
pub(super) fn repairable(mut tables: Vec<SinkTable>, patterns: Option<&str>) -> Vec<SinkTable> {
    let given = patterns.and_then(|text| text.parse::<Selection>().ok());
    let named = given.map_or_else(Vec::new, |given| given.table_sets());
    let named = Vec::from_iter(named.iter().map(ToString::to_string));
    tables.retain(|table| table.state == TableState::Stale || named.contains(&table.table));
    tables
}

/// Fails if one of the patterns matches no table.
pub(super) fn require_tables(
    name: &str,
    tables: &[SinkTable],
    patterns: Option<&str>,
) -> Result<()> {
    // A quoted name can have a comma.
    let parts = patterns
        .into_iter()
        .filter(|all| !all.contains('`'))
        .flat_map(|all| all.split(','));
    for part in parts.filter(|part| !part.trim().starts_with('!')) {
        if select(tables.to_vec(), Some(part))?.is_empty() {
            bail!(
                "Sink '{name}' has no table {part}. `kingbus sinks show {name}` lists its tables."
            );
        }
    }
    Ok(())
}

fn require_checked(unchecked: usize) -> Result<()> {
    if unchecked > 0 {
        return Err(Incomplete(format!("{unchecked} table(s) were not checked.")).into());
    }
    Ok(())
}

/// Returns the names of single tables. A group's tables are also listed on their own.
fn select(tables: Vec<SinkTable>, patterns: Option<&str>) -> Result<Vec<String>> {
    let given: Selection = patterns
        .unwrap_or_default()
        .parse()
        .map_err(|error| anyhow!("--tables: {error}"))?;
    let is_given = |name: &String| {
        let tables = name
            .parse::<Selection>()
            .ok()
            .and_then(|name| name.as_set());
        tables.is_some_and(|tables| tables.table().is_some() && given.covers(&tables))
    };
    Ok(tables
        .into_iter()
        .map(|table| table.table)
        .filter(is_given)
        .collect())
}

fn compare(sink: &Named, names: Vec<String>) -> Result<Vec<VerifiedTable>> {
    let client = sink.node.client()?;
    let mut all = Vec::new();
    for table in names {
        show(&format!("Comparing {}", printable(&table)));
        let verified = client.scan(
            &endpoints::VERIFY_SINK
                .body(&VerifyTable { table })
                .of(&sink.name),
        );
        show("");
        all.push(verified?.parse()?);
    }
    Ok(all)
}

fn describe(table: &VerifiedTable) -> String {
    let TopicDifferences {
        rows,
        missing,
        different,
        leftover,
        undeletable,
        undeletable_reason,
        examples,
        ..
    } = &table.differences;
    let result = match &table.reason {
        Some(reason) => format!("not checked: {reason}"),
        None if examples.is_empty() => format!("equal, {rows} row(s)"),
        None => format!(
            "{missing} missing, {different} different, {leftover} leftover, of {rows} row(s)"
        ),
    };
    let mut text = format!("{}: {}\n", printable(&table.table), printable(&result));
    for example in examples {
        text += &format!("  {} {}\n", example.kind, printable(&example.key));
    }
    if let Some(reason) = undeletable_reason {
        text += &format!(
            "  A repair cannot delete {undeletable} old row(s), because {}.\n",
            printable(reason)
        );
    }
    text
}

fn consequence(table: &VerifiedTable) -> String {
    let TopicDifferences {
        missing,
        different,
        leftover,
        undeletable,
        ..
    } = &table.differences;
    if table.reason.is_some() {
        return String::new();
    }
    format!(
        "  A repair would send {} upsert(s) and {} delete(s).\n",
        missing + different,
        leftover - undeletable,
    )
}
