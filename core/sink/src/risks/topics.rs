//! Finds the tables of a Kafka sink whose topics, keys or schemas get in each other's way.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::schema::KnownTable;
use kingbus_cdc::routing::{Routing, TableInKey};
use kingbus_log::state::delivery::TOPICS_MAX;
use kingbus_rows::Format;

use super::{Risk, names};
use crate::{AvroNames, Config};

pub(super) fn assess(config: &Config, tables: &[KnownTable]) -> Vec<Risk> {
    let Some(routing) = &config.stream.routing else {
        return Vec::new();
    };
    let all = [
        shared_keys(config, routing, tables),
        colliding_topics(routing, tables).map(Risk::Unsafe),
        reused_topics(config, routing, tables).map(Risk::Unsafe),
        legacy_avro_names(config, routing, tables),
        unwatched_topics(config, routing, tables),
    ];
    all.into_iter().flatten().collect()
}

fn unwatched_topics(config: &Config, routing: &Routing, tables: &[KnownTable]) -> Option<Risk> {
    let topics = tables
        .iter()
        .map(|table| routing.topic(&table.database, &table.table));
    let count = BTreeSet::from_iter(topics).len();
    (count >= TOPICS_MAX / 5 * 4 && config.policy.verify_interval_ms.is_none()).then(|| {
        Risk::Unguarded(format!(
            "The sink has at least {} topics. From {TOPICS_MAX} on, it cannot check them after a restart, \
             and all its tables become stale. Set --verify-interval.",
            TOPICS_MAX / 5 * 4
        ))
    })
}

fn shared_keys(config: &Config, routing: &Routing, tables: &[KnownTable]) -> Option<Risk> {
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
    let sharing = names(tables, |table| counts[&topic(table)] > 1);
    let subject = match &sharing {
        Some(names) => format!("{names} share"),
        None if can_share => "Tables can share".to_owned(),
        None => return None,
    };
    let mode = if config.settings.debezium_compatible == Some(true) {
        "always"
    } else {
        "auto"
    };
    let text = format!(
        "{subject} a topic, so a row replaces another table's row with the same key. \
         Set --table-in-key {mode}, which changes the keys"
    );
    let chosen = config.settings.table_in_key.as_deref().unwrap_or_default();
    Some(
        if sharing.is_none() || chosen.trim().eq_ignore_ascii_case("never") {
            Risk::Advice(format!("{text}."))
        } else {
            Risk::Unsafe(format!(
                "{text}, or never if no two of them have the same key."
            ))
        },
    )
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

fn legacy_avro_names(config: &Config, routing: &Routing, tables: &[KnownTable]) -> Option<Risk> {
    if !config.is_avro() || config.avro_names != AvroNames::Legacy {
        return None;
    }
    let has_own_subject =
        |table: &KnownTable| routing.key_names_table(&table.database, &table.table);
    let remedy = "Set --avro-names standard, which makes all tables stale.";
    let is_renamed = |table: &KnownTable| table.columns.iter().any(|name| !name.is_ascii());
    if let Some(names) = names(tables, is_renamed) {
        return Some(Risk::Unsafe(format!(
            "In {names}, the Avro field name of a column can pass to another one. {remedy}"
        )));
    }
    let has_subjects =
        config.policy.has_markers || routing.merges_tables() || tables.iter().any(has_own_subject);
    has_subjects.then(|| {
        Risk::Advice(format!(
            "Kafka Connect cannot find the subjects of a shared topic, or of markers. {remedy}"
        ))
    })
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

#[test]
fn shared_and_colliding_topics_are_reported() {
    for (settings, names, expected) in [
        ("", "a.t b.t", ""),
        (
            r#","dead_letter_topic":"s.a.t""#,
            "a.t",
            "Unsafe(\"--dead-letter-topic is also the topic of a.t",
        ),
        ("", "a.订 a.单 a.t", "Unsafe(\"a.订, a.单 share a topic"),
        (r#","table_in_key":"never""#, "a.订 a.单", "Advice("),
        (r#","table_in_key":"auto""#, "a.订 a.单", ""),
        (
            r#","table_in_key":"auto","debezium_compatible":true"#,
            "a.订 a.单",
            "key always",
        ),
        (r#","topic":"{table}""#, "a.t", "Advice(\"Tables can share"),
        (r#","topic":"{table}","tables":"a.*""#, "a.t", ""),
        (
            "",
            "a.b_c a_b.c a.t",
            "Unsafe(\"The topics of a.b_c, a_b.c differ only",
        ),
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
        let risks = assess(&config, &tables);
        assert!(
            format!("{risks:?}").contains(expected) && risks.is_empty() == expected.is_empty(),
            "{settings}: {risks:?}"
        );
    }
}

#[test]
fn sink_with_nearly_too_many_topics_needs_a_verification() {
    let table = |number| KnownTable {
        database: "d".to_owned(),
        table: format!("t{number}"),
        columns: Vec::new(),
        definition: None,
        unlogged_cascades: false,
    };
    for (count, interval, raises_alert) in [
        (799, None, false),
        (800, None, true),
        (800, Some("1d"), false),
    ] {
        let settings = serde_json::json!({ "kafka": "k", "verify_interval": interval });
        let config = Config::new("s", serde_json::from_value(settings).expect("settings"));
        let risks = assess(
            &config.expect("valid"),
            &Vec::from_iter((0..count).map(table)),
        );
        assert_eq!(
            risks.iter().any(Risk::raises_alert),
            raises_alert,
            "{count}"
        );
    }
}
