//! Says beforehand what will make a sink's tables stale, or keep kingbus from noticing it.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::schema::KnownTable;
use kingbus_api::sink_tables::{StaleReason, TableSet};
use kingbus_cdc::routing::{Routing, TableInKey};
use kingbus_rows::Format;
use kingbus_schema::{History, Selection};

use crate::{AvroNames, Config, OnStale};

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
    /// The result of [`inherited_rules`].
    pub inherited: Vec<(String, String)>,
    /// The result of [`relatives_of_excluded`](crate::hidden::relatives_of_excluded).
    pub relatives: Vec<String>,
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
    if evidence.tables.is_none()
        && config.stream.is_debezium_compatible
        && config.stream.with_schema
    {
        let text = "Schemas have no column defaults until there is a schema history. The keys of a table \
                    with a default in its primary key will change then.";
        warnings.push(text.to_owned());
    }
    if let Some(routing) = &config.stream.routing {
        let tables = evidence.tables.unwrap_or_default();
        warnings.extend(shared_keys(config, routing, tables));
        warnings.extend(colliding_topics(routing, tables));
        warnings.extend(reused_topics(config, routing, tables));
        warnings.extend(legacy_avro_names(config, routing, tables));
    }
    for name in evidence.unmatched.iter().take(NAMED_MAX) {
        warnings.push(format!(
            "{name} does not exist, so its pattern has no effect. Check its spelling and case."
        ));
    }
    warnings.extend(of_column_rules(config, evidence));
    warnings.extend(evidence.relatives.iter().map(|text| format!("{text}.")));
    if config.policy.has_markers
        && config.topics.is_some()
        && config.stream.format == Format::Debezium
    {
        let text = "Markers are not Debezium records. A consumer that does not expect them, such as Flink, \
                    fails at the first one or keeps the deleted rows. If you have one, set --markers=false \
                    --repair compare.";
        warnings.push(text.to_owned());
    }
    let is_set = |setting: &Option<String>| setting.as_ref().is_some_and(|text| !text.is_empty());
    if is_set(&config.settings.mask_key) && !is_set(&config.settings.mask_columns) {
        warnings.push("There is a mask key, but nothing is masked. Set --mask-columns.".to_owned());
    }
    if config.policy.on_stale.resnapshots_any() {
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
        _ if config.policy.has_markers || config.policy.compares() => None,
        Some(_) => Some("--repair compare"),
        None => Some("--markers"),
    }
}

/// Returns the patterns that may be typos, for [`Evidence::unmatched`].
pub fn unmatched_patterns(
    config: &Config,
    selection: &Selection,
    history: &History,
) -> Vec<String> {
    let tables: Vec<_> = history.tables().map(|(name, _)| name.clone()).collect();
    let mut unmatched = selection.unmatched_wildcards(history);
    let selections = [selection]
        .into_iter()
        .chain(config.policy.on_stale.selections());
    unmatched.extend(selections.filter_map(|one| one.unmatched_inclusion(&tables)));
    unmatched
}

/// Returns each column that is hidden by the rule for another one, with that other one.
pub fn inherited_rules(selection: &Selection, history: &History) -> Vec<(String, String)> {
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

fn of_column_rules(config: &Config, evidence: &Evidence<'_>) -> Vec<String> {
    let filter = &config.stream.filter;
    let inherited = evidence.inherited.iter().take(NAMED_MAX);
    let mut warnings = Vec::from_iter(inherited.map(|(column, origin)| {
        format!(
            "{column} is withheld or masked, because it may have been renamed, copied or computed from \
             {origin}. If only the names are equal, add its table to --tables without wildcards."
        )
    }));
    if let others @ 1.. = evidence.inherited.len().saturating_sub(NAMED_MAX) {
        warnings.push(format!("The same applies to {others} more column(s)."));
    }
    if filter.has_column_rules() && evidence.tables.is_none() {
        let text =
            "Without a schema history, an existing generated column can reveal a hidden one.";
        warnings.push(text.to_owned());
    }
    warnings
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
    let on_cascade = |table: &KnownTable| {
        let name = (table.database.clone(), table.table.clone());
        config
            .policy
            .on_stale
            .action(&TableSet::Table(name), StaleReason::Cascade)
    };
    let advice = format!(
        ". If the destination has the same foreign keys, set --on-stale cascade=ignore. Otherwise, \
         --on-stale resnapshot{} repairs that",
        missing_sweep(config)
            .map(|option| format!(" with {option}"))
            .unwrap_or_default()
    );
    for (action, remedy) in [
        (OnStale::Resnapshot, " until the next automatic snapshot"),
        (OnStale::Alert, &advice),
    ] {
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

fn shared_keys(config: &Config, routing: &Routing, tables: &[KnownTable]) -> Option<String> {
    if routing.table_in_key != TableInKey::Never || config.stream.format == Format::Maxwell {
        return None;
    }
    let topic = |table: &KnownTable| routing.topic(&table.database, &table.table);
    let mut counts = BTreeMap::<_, usize>::new();
    for table in tables {
        *counts.entry(topic(table)).or_default() += 1;
    }
    let is_unambiguous = config.stream.filter.as_set().is_some_and(|selected| {
        selected.table().is_some()
            || selected.database().is_some() && routing.template.contains("{table}")
    });
    // An operator who has chosen `never` is only told of actual cases.
    let can_share =
        routing.merges_tables() && !is_unambiguous && config.settings.table_in_key.is_none();
    let subject = match names(tables, |table| counts[&topic(table)] > 1) {
        Some(names) => format!("{names} share"),
        None if can_share => "Tables can share".to_owned(),
        None => return None,
    };
    let mode = if config.settings.debezium_compatible == Some(true) {
        "always"
    } else {
        "auto"
    };
    Some(format!(
        "{subject} a topic, so a row replaces another table's row with the same key. \
         Set --table-in-key {mode}, which changes the keys."
    ))
}

fn reused_topics(config: &Config, routing: &Routing, tables: &[KnownTable]) -> Option<String> {
    let position = config.topics.as_ref().map(|topics| &topics.position);
    let reserved = [
        ("--position-topic", position),
        (
            "--dead-letter-topic",
            config.settings.dead_letter_topic.as_ref(),
        ),
    ];
    reserved.into_iter().find_map(|(option, topic)| {
        let names = names(tables, |table| {
            Some(&routing.topic(&table.database, &table.table)) == topic
        })?;
        Some(format!(
            "{option} is also the topic of {names}. Give it a topic of its own."
        ))
    })
}

fn legacy_avro_names(config: &Config, routing: &Routing, tables: &[KnownTable]) -> Option<String> {
    if !config.is_avro() || config.avro_names != AvroNames::Legacy {
        return None;
    }
    let has_own_subject =
        |table: &KnownTable| routing.key_names_table(&table.database, &table.table);
    let problem = if config.policy.has_markers
        || routing.merges_tables()
        || tables.iter().any(has_own_subject)
    {
        "Kafka Connect cannot find the subjects of a shared topic, or of markers".to_owned()
    } else {
        let names = names(tables, |table| {
            table.columns.iter().any(|name| !name.is_ascii())
        })?;
        format!("In {names}, the Avro field name of a column can pass to another one")
    };
    Some(format!(
        "{problem}. Set --avro-names standard, which makes all tables stale."
    ))
}

fn colliding_topics(routing: &Routing, tables: &[KnownTable]) -> Option<String> {
    let topic = |table: &KnownTable| routing.topic(&table.database, &table.table);
    let mut spellings = BTreeMap::<_, BTreeSet<_>>::new();
    for topic in tables.iter().map(topic) {
        spellings
            .entry(topic.replace('.', "_"))
            .or_default()
            .insert(topic);
    }
    let names = names(tables, |table| {
        spellings[&topic(table).replace('.', "_")].len() > 1
    })?;
    Some(format!(
        "The topics of {names} differ only in dots and underscores, so Kafka creates only one of them, and \
         the sink stalls. Exclude a table, or set --topic '{{prefix}}.{{database}}-{{table}}'."
    ))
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

#[test]
fn shared_and_colliding_topics_are_reported() {
    for (settings, names, expected) in [
        ("", "a.t b.t", ""),
        (
            r#","dead_letter_topic":"s.a.t""#,
            "a.t",
            "also the topic of a.t",
        ),
        ("", "a.订 a.单 a.t", "a.订, a.单 share a topic"),
        (r#","table_in_key":"auto""#, "a.订 a.单", ""),
        (
            r#","table_in_key":"auto","debezium_compatible":true"#,
            "a.订 a.单",
            "key always",
        ),
        (r#","topic":"{table}""#, "a.t", "Tables can share"),
        (r#","topic":"{table}","tables":"a.*""#, "a.t", ""),
        ("", "a.b_c a_b.c a.t", "of a.b_c, a_b.c differ only"),
    ] {
        let json = serde_json::from_str(&format!(r#"{{"kafka":"x"{settings}}}"#));
        let config = Config::new("s", json.expect("settings")).expect("valid");
        let names = names.split(' ').filter_map(|name| name.split_once('.'));
        let tables = Vec::from_iter(names.map(|(database, table)| KnownTable {
            database: database.to_owned(),
            table: table.to_owned(),
            columns: Vec::new(),
            definition: None,
            unlogged_cascades: false,
        }));
        let routing = config.stream.routing.as_ref().expect("a Kafka sink");
        let warning = shared_keys(&config, routing, &tables)
            .or(colliding_topics(routing, &tables))
            .or(reused_topics(&config, routing, &tables))
            .unwrap_or_default();
        assert!(
            warning.contains(expected) && warning.is_empty() == expected.is_empty(),
            "{settings}: {warning}"
        );
    }
}
