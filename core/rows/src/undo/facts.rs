//! Builds the statements that ask a server for a table's generated columns, triggers and foreign keys.

use kingbus_api::inspection::TableFacts;

use crate::schema::Name;
use crate::snapshot::Rows;
use crate::sql;

pub fn statements_for_facts(name: &Name) -> [String; 5] {
    let of_table = format!(
        "WHERE TABLE_SCHEMA = {} AND TABLE_NAME = {}",
        sql::text(&name.0),
        sql::text(&name.1)
    );
    [
        format!("SELECT COLUMN_NAME, EXTRA FROM information_schema.COLUMNS {of_table}"),
        format!("SELECT TRIGGER_NAME, EVENT_MANIPULATION {}", triggers(name)),
        format!(
            "SELECT k.TABLE_NAME, REFERENCED_COLUMN_NAME, DELETE_RULE, UPDATE_RULE, k.TABLE_SCHEMA, \
             CONSTRAINT_NAME, COLUMN_NAME {}",
            references(name)
        ),
        format!("SELECT ENGINE FROM information_schema.TABLES {of_table}"),
        "SHOW GRANTS".to_owned(),
    ]
}

/// Adds what one account sees.
pub fn add_facts(
    facts: &mut TableFacts,
    name: &Name,
    [columns, triggers, references, engine, grants]: [Rows; 5],
) {
    let objects = [
        "*.*".to_owned(),
        sql::identifier(&name.0) + ".*",
        sql::table(name),
    ];
    let shows_triggers = |(privileges, object): (&str, &str)| {
        (privileges.contains("TRIGGER") || privileges.contains("ALL PRIVILEGES"))
            && objects.iter().any(|one| object.starts_with(one))
    };
    facts.sees_triggers |= grants
        .iter()
        .flatten()
        .filter_map(|line| line.split_once(" ON "))
        .any(shows_triggers);
    facts.triggers.extend(triggers);
    facts.references.extend(references);
    if columns.len() >= facts.columns.len() {
        (facts.columns, facts.engine) = (columns, engine.concat().concat());
    }
}

/// Returns the FROM and WHERE clauses for a table's triggers.
pub(super) fn triggers((database, table): &Name) -> String {
    format!(
        "FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {} AND EVENT_OBJECT_TABLE = {}",
        sql::text(database),
        sql::text(table)
    )
}

/// Returns the same for the foreign keys that refer to it.
pub(super) fn references((database, table): &Name) -> String {
    format!(
        "FROM information_schema.KEY_COLUMN_USAGE AS k JOIN information_schema.REFERENTIAL_CONSTRAINTS \
         USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME) WHERE k.REFERENCED_TABLE_SCHEMA = {} AND \
         k.REFERENCED_TABLE_NAME = {}",
        sql::text(database),
        sql::text(table)
    )
}
