//! Says beforehand what can go wrong with a sink, and refuses the settings that are unsafe.

mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_api::refusal::Refusal;
use kingbus_api::schema::KnownTable;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_rows::Format;
use kingbus_schema::{History, Selection, SourceTraits};

use crate::{Config, OnStale, Outbox, hidden, unlogged};

/// A risk names this many tables.
const NAMED_MAX: usize = 5;

/// Each text includes its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Risk {
    /// The destination gets wrong rows or hidden data, or misses rows. A new sink is refused, and so is a
    /// change that adds this risk. A running sink raises an alert.
    Unsafe(String),
    /// A safeguard depends on the source being reachable. The sink is accepted, and raises the alert.
    Unguarded(String),
    /// The copy is right, or its tables are not reported as live.
    Advice(String),
}

#[derive(Default)]
pub struct Evidence {
    /// The source's system variables.
    pub variables: BTreeMap<String, String>,
    /// Its `binlog-do-db` and `binlog-ignore-db` options.
    pub binlog_filters: String,
    pub source: SourceTraits,
    pub history: Option<Arc<History>>,
    /// Set if there may be a history that the node cannot get, as without a quorum.
    pub history_error: Option<String>,
    pub has_query_server: bool,
}

/// A sink's settings, and the tables and columns that it delivers with them.
pub type Subject<'a> = (&'a Config, &'a Selection);

impl Risk {
    pub fn into_text(self) -> String {
        let (Risk::Unsafe(text) | Risk::Unguarded(text) | Risk::Advice(text)) = self;
        text
    }

    pub fn raises_alert(&self) -> bool {
        !matches!(self, Risk::Advice(_))
    }
}

/// Fails if a new sink is unsafe, or if a change makes a sink less safe than it was.
pub fn check(
    new: Subject<'_>,
    old: Option<Subject<'_>>,
    evidence: &Evidence,
) -> Result<(), Refusal> {
    let mut known = old.map_or_else(Vec::new, |old| assess(old, evidence));
    if old.is_some_and(|old| !new.1.changed_columns(old.1).is_empty()) {
        let of_rules = unenforceable_rules(new.0, evidence);
        known.retain(|risk| Some(risk) != of_rules.as_ref());
    }
    let mut added = assess(new, evidence);
    added.retain(|risk| matches!(risk, Risk::Unsafe(_)) && !known.contains(risk));
    if added.is_empty() {
        return Ok(());
    }
    let texts = Vec::from_iter(added.into_iter().map(Risk::into_text));
    Err(Refusal::rejected(texts.join(" ")))
}

pub fn assess(sink @ (config, selection): Subject<'_>, evidence: &Evidence) -> Vec<Risk> {
    let mut risks = of_source(sink, evidence);
    risks.extend(unenforceable_rules(config, evidence));
    risks.extend(of_row_metadata(selection, evidence).map(Risk::Unguarded));
    let mut tables = Vec::new();
    match &evidence.history {
        Some(history) => {
            tables = history.list(selection.clone(), selection.clone(), evidence.source);
            match &config.outbox {
                Some(outbox) => risks.extend(of_outbox(outbox, selection, &tables)),
                None => risks.extend(
                    of_tables(config, &tables, evidence)
                        .into_iter()
                        .map(Risk::Advice),
                ),
            }
            risks.extend(of_patterns(sink, history));
        }
        None => risks.extend(without_history(config, evidence)),
    }
    if config.outbox.is_none() {
        risks.extend(topics::assess(config, &tables));
    }
    risks.extend(of_options(config, evidence).into_iter().map(Risk::Advice));
    risks
}

/// Says why the column rules of a sink or a reader token cannot rely on the binlog of this source alone.
pub fn of_row_metadata(selection: &Selection, evidence: &Evidence) -> Option<String> {
    let value = evidence.variables.get("binlog_row_metadata")?;
    (value != "FULL" && selection.has_column_rules()).then(|| {
        format!(
            "The source has binlog_row_metadata = {value}, so column rules depend on checks of the source. \
             They wait while it is down, and can stop at DDL. They can also miss repeated DDL with \
             sql_log_bin = 0, which then reveals hidden values. Set it to FULL, as `kingbus source prepare` \
             does."
        )
    })
}

/// Whether a sink is unsafe until there is a schema history.
pub fn needs_history(Config { settings, .. }: &Config) -> bool {
    is_set(&settings.exclude_columns) || is_set(&settings.mask_columns)
}

fn of_source((config, selection): Subject<'_>, evidence: &Evidence) -> Vec<Risk> {
    let mut risks = Vec::new();
    for (name, wanted, effect, reason) in [
        (
            "binlog_format",
            "ROW",
            "writes can be logged without rows",
            StaleReason::Statement,
        ),
        (
            "binlog_row_image",
            "FULL",
            "rows can be logged incompletely",
            StaleReason::PartialImage,
        ),
    ] {
        let Some(value) = evidence
            .variables
            .get(name)
            .filter(|value| *value != wanted)
        else {
            continue;
        };
        let text = format!(
            "The source has {name} = {value}, so {effect}, which makes tables stale. Set it to {wanted}"
        );
        risks.push(if config.policy.on_stale.expects(reason) {
            Risk::Advice(format!("{text}."))
        } else {
            Risk::Unsafe(format!(
                "{text}, or accept that with --on-stale {reason}=alert."
            ))
        });
    }
    let filters = &evidence.binlog_filters;
    for tables in unlogged::tables(selection, filters).iter().take(NAMED_MAX) {
        risks.push(Risk::Unsafe(format!(
            "The source has {filters}, so changes of {tables} are missing from its binlog. Remove that \
             option and restart the source, or limit the sink's tables to the databases that it logs."
        )));
    }
    risks
}

fn unenforceable_rules(config: &Config, evidence: &Evidence) -> Option<Risk> {
    let text = "Without a schema history, a typo or a generated column can reveal a hidden column. Grant \
                REFERENCES ON *.* to the replication account, or use only --include-columns.";
    let text = if evidence.history_error.is_some() {
        "The column rules cannot be checked while the schema history is unavailable."
    } else {
        text
    };
    (evidence.history.is_none() && needs_history(config)).then(|| Risk::Unsafe(text.to_owned()))
}

fn is_set(setting: &Option<String>) -> bool {
    setting.as_ref().is_some_and(|text| !text.is_empty())
}

fn without_history(config: &Config, evidence: &Evidence) -> Vec<Risk> {
    if let Some(error) = &evidence.history_error {
        let text = format!(
            "The tables were not checked, because the schema history is unavailable: {error}"
        );
        return vec![Risk::Advice(text)];
    }
    let remedy = "Grant REFERENCES ON *.* to the replication account.";
    let mut risks = vec![Risk::Advice(format!(
        "There is no schema history, so foreign key cascades go unnoticed, and columns have names only \
         with binlog_row_metadata = FULL. {remedy}"
    ))];
    if config.stream.is_debezium_compatible && config.stream.with_schema {
        risks.push(Risk::Advice(format!(
            "Schemas have no column defaults until there is a schema history. The keys of a table with a \
             default in its primary key will change then, which makes it stale. {remedy}"
        )));
    }
    risks
}

fn of_patterns((config, selection): Subject<'_>, history: &History) -> Vec<Risk> {
    let relatives = hidden::relatives_of_excluded(selection, history);
    let mut risks = Vec::from_iter(
        relatives
            .iter()
            .map(|text| Risk::Unsafe(format!("{text}."))),
    );

    let tables = Vec::from_iter(history.tables().map(|(name, _)| name.clone()));
    let mut unmatched = selection.unmatched_wildcards(history);
    let selections = [selection]
        .into_iter()
        .chain(config.policy.on_stale.selections());
    unmatched.extend(selections.filter_map(|one| one.unmatched_inclusion(&tables)));
    risks.extend(unmatched.iter().take(NAMED_MAX).map(|name| {
        Risk::Advice(format!(
            "{name} does not exist, so its pattern has no effect. Check its spelling and case."
        ))
    }));

    let inherited = inherited_rules(selection, history);
    risks.extend(inherited.iter().take(NAMED_MAX).map(|(column, origin)| {
        Risk::Advice(format!(
            "{column} is withheld or masked, because it may have been renamed, copied or computed from \
             {origin}. If only the names are equal, add its table to --tables without wildcards."
        ))
    }));
    if let others @ 1.. = inherited.len().saturating_sub(NAMED_MAX) {
        risks.push(Risk::Advice(format!(
            "The same applies to {others} more column(s)."
        )));
    }
    risks
}

/// Returns each column that is hidden by the rule for another one, with that other one.
fn inherited_rules(selection: &Selection, history: &History) -> Vec<(String, String)> {
    let mut selection = selection.clone();
    selection.follow_renames(history.renames(), u64::MAX);
    let mut inherited = Vec::new();
    for (name @ (database, table), columns) in history.tables() {
        let has_rules =
            selection.may_exclude_columns(database, table) || selection.may_inherit_by_name(name);
        if !selection.wants(database, table) || !has_rules {
            continue;
        }
        for column in columns.into_iter().flatten() {
            let origin = selection.inherited_from(name, column);
            inherited.extend(origin.map(|origin| (format!("{database}.{table}.{column}"), origin)));
        }
    }
    inherited
}

fn of_options(config: &Config, evidence: &Evidence) -> Vec<String> {
    let mut warnings = Vec::new();
    if config.policy.has_markers
        && config.topics.is_some()
        && config.stream.format == Format::Debezium
    {
        let text = "Markers are not Debezium records. A consumer that does not expect them, such as Flink, \
                    fails at the first one or keeps the deleted rows. If you have one, set --markers=false \
                    --repair compare.";
        warnings.push(text.to_owned());
    }
    if is_set(&config.settings.mask_key) && !is_set(&config.settings.mask_columns) {
        warnings.push("There is a mask key, but nothing is masked. Set --mask-columns.".to_owned());
    }
    if config.policy.verify_interval_ms.is_some() && !evidence.has_query_server {
        warnings.push("No table is verified until you run `kingbus query-server set`.".to_owned());
    }
    if config.policy.on_stale.has(OnStale::Resnapshot) {
        if !evidence.has_query_server {
            let text =
                "Stale tables cannot be read again until you run `kingbus query-server set`.";
            warnings.push(text.to_owned());
        }
        if let Some(option) = missing_sweep(config) {
            warnings.push(format!(
                "Without {option}, a new snapshot deletes no rows at the destination, so a table that may \
                 have lost rows stays stale until you acknowledge it."
            ));
        }
    }
    warnings
}

/// Returns the option that a repair needs to delete rows, unless the sink has one.
fn missing_sweep(config: &Config) -> Option<&'static str> {
    match config.topics {
        _ if config.policy.sweeps() => None,
        Some(_) => Some("--repair compare"),
        None => Some("--markers"),
    }
}

fn of_outbox(outbox: &Outbox, selection: &Selection, tables: &[KnownTable]) -> Option<Risk> {
    outbox.columns.iter().find_map(|column| {
        let names = names(tables, |table| {
            let has_it = table.columns.iter().any(|name| name.eq_ignore_ascii_case(column));
            table.definition.is_some()
                && (!has_it || selection.excludes_column(&table.database, &table.table, column))
        })?;
        Some(Risk::Unsafe(format!(
            "An event needs the column {column}, which is missing from {names}. Name the right ones with \
             --outbox-topic, --outbox-key, --outbox-payload and --outbox-headers."
        )))
    })
}

/// Describes what stale marks will report.
fn of_tables(config: &Config, tables: &[KnownTable], evidence: &Evidence) -> Vec<String> {
    let mut warnings = Vec::new();
    let on_cascade = |table: &KnownTable| {
        let name = (table.database.clone(), table.table.clone());
        config
            .policy
            .on_stale
            .action(&TableSet::Table(name), StaleReason::Cascade)
    };
    let needs = match missing_sweep(config) {
        Some(option) => format!(" with {option}"),
        None if evidence.has_query_server => String::new(),
        None => " with a query server".to_owned(),
    };
    let advice = format!(
        ". If the destination has the same foreign keys, set --on-stale cascade=ignore. Otherwise, \
         --on-stale repair{needs} corrects that"
    );
    let automatic = " until the next automatic snapshot";
    let mut remedies = vec![
        (OnStale::Resnapshot, automatic),
        (
            OnStale::Repair,
            if needs.is_empty() { automatic } else { &advice },
        ),
        (OnStale::Alert, &advice),
    ];
    if config.policy.on_stale.ignores_all() && !config.policy.has_status_records {
        remedies.push((
            OnStale::Ignore,
            ". To tell the destination, add --status-records",
        ));
    }
    for (action, remedy) in remedies {
        let Some(names) = names(tables, |table| {
            table.unlogged_cascades && on_cascade(table) == action
        }) else {
            continue;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn config(settings: &str) -> Config {
        let json = serde_json::from_str(&format!(r#"{{"kafka":"x"{settings}}}"#));
        Config::new("s", json.expect("settings")).expect("valid")
    }

    fn refusal(new: &str, old: Option<&str>, variable: &str, has_history: bool) -> String {
        let variable = variable.split_once('=');
        let variable = variable.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let evidence = Evidence {
            variables: variable.into_iter().collect(),
            history: has_history.then(Arc::default),
            ..Evidence::default()
        };
        let (new, old) = (config(new), old.map(config));
        let old = old.as_ref().map(|old| (old, &old.stream.filter));
        let result = check((&new, &new.stream.filter), old, &evidence);
        result.err().map(|refusal| refusal.text).unwrap_or_default()
    }

    const RULE: &str = r#","exclude_columns":"d.t.ssn""#;
    const LIST: &str = r#","include_columns":"d.t.id""#;
    const MINIMAL: &str = "binlog_row_metadata=MINIMAL";

    #[test]
    fn unsafe_sink_is_refused_unless_it_names_the_risk() {
        let images = "binlog_row_image=MINIMAL";
        for (settings, variable, has_history, expected) in [
            ("", images, true, "--on-stale partial-image=alert"),
            (r#","on_stale":"resnapshot""#, images, true, "MINIMAL"),
            (r#","on_stale":"partial-image=alert""#, images, true, ""),
            ("", "binlog_format=MIXED", true, "statement=alert"),
            ("", MINIMAL, false, ""),
            (RULE, MINIMAL, true, ""),
            (RULE, "", true, ""),
            (RULE, "", false, "generated column"),
            (LIST, "", false, ""),
        ] {
            let text = refusal(settings, None, variable, has_history);
            assert!(
                text.contains(expected) && text.is_empty() == expected.is_empty(),
                "{settings} {variable}: {text}"
            );
        }
    }

    #[test]
    fn unsafe_sink_can_be_changed_but_gets_no_new_column_rule() {
        let with_batches = format!(r#"{RULE},"batch_size":5"#);
        assert_eq!(refusal(&with_batches, Some(RULE), "", false), "");
        assert_ne!(refusal(&format!("{RULE}{LIST}"), Some(RULE), "", false), "");
        assert_ne!(refusal(RULE, Some(""), "", false), "");
    }
}
