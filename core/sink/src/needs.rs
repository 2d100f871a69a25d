//! Lists the topics that a sink will need, and judges their configuration, for `kingbus sinks test`.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::doctor::Verdict;
use kingbus_api::schema::KnownTable;
use kingbus_log::state::delivery::Fencing;

use crate::worker::Assignment;
use crate::{Config, Guarantee, Properties, TopicRole};

/// Stands for the tables that do not exist yet.
const EXAMPLE_TABLE: &str = "new_table";
/// Stands for a column in the topic of an outbox.
const EXAMPLE_VALUE: &str = "example";

#[derive(Clone)]
pub struct Needs {
    /// Those that all tables depend on come first.
    pub topics: Vec<TopicNeed>,
    pub has_fenced: bool,
}

#[derive(Clone)]
pub struct TopicNeed {
    pub name: String,
    pub role: TopicRole,
    /// Whether it is for a table that the sink would deliver if it were created.
    pub is_example: bool,
}

impl Needs {
    pub fn of(config: &Config, stored: &Assignment, tables: &[KnownTable]) -> Needs {
        Needs {
            topics: topics(config, stored, tables),
            has_fenced: stored.delivery.fencing == Fencing::Active,
        }
    }
}

impl TopicNeed {
    /// Returns the configuration that the sink may create it with.
    pub fn initial_settings(&self, config: &Config) -> Properties {
        let is_shared = config
            .stream
            .routing
            .as_ref()
            .is_some_and(|routing| routing.merges_tables());
        config.producer.topic_config(match self.role {
            // A table with a key may be the first to need it.
            TopicRole::KeylessTable if is_shared => TopicRole::Table,
            role => role,
        })
    }

    /// Returns what is wrong with the topic's configuration, as far as that is known.
    pub fn judge(&self, settings: &Properties, config: &Config) -> Option<(Verdict, String)> {
        let cleanup = settings.get("cleanup.policy");
        let compacts = cleanup.is_some_and(|policy| policy.contains("compact"));
        let deletes = cleanup.is_some_and(|policy| policy.contains("delete"));
        let bytes_max = settings
            .get("max.message.bytes")
            .and_then(|bytes| bytes.parse().ok());
        let is_narrow =
            bytes_max.is_some_and(|bytes: usize| bytes < config.producer.record_bytes_max);
        let (verdict, problem) = match self.role {
            TopicRole::Position if deletes => (
                Verdict::Failed,
                "can lose the sink's position. Use a topic with cleanup.policy=compact",
            ),
            TopicRole::KeylessTable if compacts => (
                Verdict::Failed,
                "is compacted, so it rejects rows without a key. Set its cleanup.policy to delete",
            ),
            TopicRole::Table if compacts && config.outbox.is_some() => (
                Verdict::Failed,
                "is compacted, so it loses events. Set its cleanup.policy to delete",
            ),
            TopicRole::Ddl | TopicRole::DeadLetters if compacts => (
                Verdict::Warning,
                "is compacted, so it loses records. Use a topic with cleanup.policy=delete",
            ),
            TopicRole::Table | TopicRole::KeylessTable if is_narrow => (
                Verdict::Warning,
                "rejects records that --max-record-size allows. Raise its max.message.bytes",
            ),
            _ => return None,
        };
        Some((verdict, format!("topic {} {problem}", self.name)))
    }
}

fn topics(config: &Config, stored: &Assignment, tables: &[KnownTable]) -> Vec<TopicNeed> {
    let Some(topics) = &config.topics else {
        return Vec::new();
    };
    let need = |name: &String, role| TopicNeed {
        name: name.clone(),
        role,
        is_example: false,
    };
    let mut all = Vec::new();
    if config.policy.guarantee == Guarantee::ExactlyOnce {
        all.push(need(&topics.position, TopicRole::Position));
    }
    if config.policy.sends_ddl {
        all.push(need(&topics.ddl, TopicRole::Ddl));
    }
    if config.policy.has_status_records {
        all.push(need(&topics.status, TopicRole::Ddl));
    }
    if let Some(name) = &config.settings.dead_letter_topic {
        all.push(need(name, TopicRole::DeadLetters));
    }
    if let Some(outbox) = &config.outbox {
        let name = outbox.topic_parts.join(EXAMPLE_VALUE);
        all.push(TopicNeed {
            is_example: outbox.topic_parts.len() > 1,
            ..need(&name, TopicRole::Table)
        });
        return all;
    }

    let mut of_tables = BTreeMap::new();
    for table in tables {
        let role = of_tables
            .entry(topics.of_table(&table.database, &table.table))
            .or_insert(TopicRole::Table);
        if table
            .definition
            .as_ref()
            .is_some_and(|known| known.primary_key.is_empty())
        {
            *role = TopicRole::KeylessTable;
        }
    }
    all.extend(of_tables.iter().map(|(name, role)| need(name, *role)));

    let selection = stored.selection(config);
    let sets = selection.table_sets();
    let named = sets
        .iter()
        .map(|set| set.database().unwrap_or("new_database"));
    let examples: BTreeSet<_> = named
        .filter(|database| selection.wants(database, EXAMPLE_TABLE))
        .map(|database| topics.of_table(database, EXAMPLE_TABLE))
        .filter(|name| !of_tables.contains_key(name))
        .collect();
    all.extend(examples.into_iter().map(|name| TopicNeed {
        name,
        role: TopicRole::Table,
        is_example: true,
    }));
    all
}
