//! Says beforehand what will make a sink's tables stale, or keep kingbus from noticing it.

use std::collections::BTreeMap;

use kingbus_api::schema::KnownTable;
use kingbus_schema::{History, Selection};

use crate::{Config, OnStale};

/// A warning names this many tables.
const NAMED_MAX: usize = 5;

pub struct Evidence<'a> {
    /// The source's system variables.
    pub variables: &'a BTreeMap<String, String>,
    /// Its `binlog-do-db` and `binlog-ignore-db` options.
    pub binlog_filters: &'a str,
    /// The sink's tables. `None` if there is no schema history.
    pub tables: Option<&'a [KnownTable]>,
    pub has_query_server: bool,
    /// The tables and columns that its patterns name, but that do not exist.
    pub unmatched: Vec<String>,
}

/// Returns warnings that include their remedies.
pub fn assess(config: &Config, evidence: &Evidence<'_>) -> Vec<String> {
    let mut warnings = of_source(evidence);
    match evidence.tables {
        Some(tables) => warnings.extend(of_tables(config, tables)),
        None => warnings.push(
            "There is no schema history, so foreign key cascades go unnoticed, and columns have names only \
             with binlog_row_metadata = FULL. Grant REFERENCES ON *.* to the replication account."
                .to_owned(),
        ),
    }
    for name in evidence.unmatched.iter().take(NAMED_MAX) {
        warnings.push(format!(
            "{name} does not exist, so its pattern has no effect. Check its spelling and case."
        ));
    }
    let is_set = |setting: &Option<String>| setting.as_ref().is_some_and(|text| !text.is_empty());
    if is_set(&config.settings.mask_key) && !is_set(&config.settings.mask_columns) {
        warnings.push("There is a mask key, but nothing is masked. Set --mask-columns.".to_owned());
    }
    if config.policy.on_stale == OnStale::Resnapshot {
        if !evidence.has_query_server {
            let text =
                "Stale tables cannot be read again until you run `kingbus query-server set`.";
            warnings.push(text.to_owned());
        }
        if !config.policy.has_markers {
            let text = "Without --markers, a new snapshot deletes no rows at the destination, so a table \
                        that may have lost rows stays stale until you acknowledge it.";
            warnings.push(text.to_owned());
        }
    }
    warnings
}

/// Returns the patterns that may be typos, for [`Evidence::unmatched`].
pub fn unmatched_patterns(selection: &Selection, history: &History) -> Vec<String> {
    let tables: Vec<_> = history.tables().map(|(name, _)| name.clone()).collect();
    let mut unmatched = selection.unmatched_exclusions(history, &Selection::default());
    unmatched.extend(selection.unmatched_wildcards(history));
    unmatched.extend(selection.unmatched_inclusion(&tables));
    unmatched
}

fn of_source(evidence: &Evidence<'_>) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, wanted, effect) in [
        ("binlog_format", "ROW", "writes can be logged without rows"),
        (
            "binlog_row_image",
            "FULL",
            "rows can be logged incompletely",
        ),
    ] {
        if let Some(value) = evidence
            .variables
            .get(name)
            .filter(|value| *value != wanted)
        {
            warnings.push(format!(
                "The source has {name} = {value}, so {effect}, which makes tables stale. \
                 Set it to {wanted}."
            ));
        }
    }
    if !evidence.binlog_filters.is_empty() {
        warnings.push(format!(
            "The source filters its binlog ({}), so changes can go unnoticed. Remove the filters.",
            evidence.binlog_filters
        ));
    }
    warnings
}

fn of_tables(config: &Config, tables: &[KnownTable]) -> Vec<String> {
    let mut warnings = Vec::new();
    if let Some(names) = names(tables, |table| table.unlogged_cascades) {
        let remedy = match config.policy.on_stale {
            OnStale::Resnapshot => " until the next automatic snapshot",
            OnStale::Alert | OnStale::Ignore => {
                ". --on-stale resnapshot with --markers repairs that"
            }
        };
        warnings.push(format!(
            "The source does not log foreign key cascades, so deleting a parent row or changing its key \
             makes {names} stale{remedy}."
        ));
    }
    if let Some(names) = names(tables, |table| table.definition.is_none()) {
        warnings.push(format!(
            "The schema history has no definition of {names}, so column names and foreign keys may be \
             unknown. Run `kingbus schema snapshot`."
        ));
    }
    let lacks_key = |table: &KnownTable| {
        table
            .definition
            .as_ref()
            .is_some_and(|known| known.primary_key.is_empty())
    };
    if let Some(names) = names(tables, lacks_key) {
        warnings.push(format!(
            "The rows of {names} have no key, so they cannot be upserted, and a snapshot that restarts \
             repeats them. Add a primary key, or include all of its columns."
        ));
    }
    warnings
}

fn names(tables: &[KnownTable], applies: impl Fn(&KnownTable) -> bool) -> Option<String> {
    let mut matching = tables.iter().filter(|table| applies(table));
    let named: Vec<_> = matching
        .by_ref()
        .take(NAMED_MAX)
        .map(|table| format!("{}.{}", table.database, table.table))
        .collect();
    match matching.count() {
        _ if named.is_empty() => None,
        0 => Some(named.join(", ")),
        others => Some(format!("{} and {others} more", named.join(", "))),
    }
}
