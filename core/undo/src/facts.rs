//! Asks a server for a table's generated columns, triggers, foreign keys and indexes.

use std::collections::BTreeMap;

use kingbus_api::inspection::{ForeignKey, Index, ReferentialAction, TableFacts};
use kingbus_cdc::snapshot::Rows;
use kingbus_rows::sql;
use kingbus_schema::Name;

pub fn statements_for_facts(name: &Name) -> [String; 7] {
    let of_table = of_table("TABLE_SCHEMA", "TABLE_NAME", name);
    let foreign_keys = |clauses| {
        format!(
            "SELECT k.TABLE_NAME, REFERENCED_COLUMN_NAME, DELETE_RULE, UPDATE_RULE, k.TABLE_SCHEMA, \
             CONSTRAINT_NAME, COLUMN_NAME, k.REFERENCED_TABLE_SCHEMA, k.REFERENCED_TABLE_NAME {clauses} \
             ORDER BY ORDINAL_POSITION"
        )
    };
    [
        format!(
            "SELECT COLUMN_NAME, EXTRA, GENERATION_EXPRESSION FROM information_schema.COLUMNS {of_table}"
        ),
        format!("SELECT TRIGGER_NAME, EVENT_MANIPULATION {}", triggers(name)),
        foreign_keys(references(name)),
        foreign_keys(format!(
            "{FOREIGN_KEYS} {of_table} AND REFERENCED_COLUMN_NAME IS NOT NULL"
        )),
        format!(
            "SELECT INDEX_NAME, NON_UNIQUE, COLUMN_NAME FROM information_schema.STATISTICS {of_table}"
        ),
        format!("SELECT ENGINE, TABLE_TYPE, TABLE_ROWS FROM information_schema.TABLES {of_table}"),
        "SHOW GRANTS".to_owned(),
    ]
}

const FOREIGN_KEYS: &str = "FROM information_schema.KEY_COLUMN_USAGE AS k JOIN \
    information_schema.REFERENTIAL_CONSTRAINTS USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME, TABLE_NAME)";

/// Adds what one account sees.
pub fn add_facts(facts: &mut TableFacts, name: &Name, replies: [Rows; 7]) {
    let [columns, triggers, children, parents, indexes, table, grants] = replies;
    let objects = [
        "*.*".to_owned(),
        sql::identifier(&name.0) + ".*",
        sql::table(name),
    ];
    facts.sees_triggers |= is_granted(&grants, "TRIGGER", &objects);
    facts.sees_foreign_keys |= is_granted(&grants, "REFERENCES", &objects[..1]);
    facts.triggers.extend(triggers);
    facts.foreign_keys.extend(foreign_keys(&children));
    facts.foreign_keys.extend(foreign_keys(&parents));
    if columns.len() < facts.columns.len() {
        return;
    }
    facts.columns = columns;
    facts.indexes.clear();
    for row in indexes {
        if let Ok([name, non_unique, column]) = <[String; 3]>::try_from(row) {
            let index: &mut Index = facts.indexes.entry(name).or_default();
            index.is_unique = non_unique == "0";
            index.columns.push(column);
        }
    }
    if let [engine, table_type, rows] = &table.concat()[..] {
        facts.engine.clone_from(engine);
        facts.is_versioned = table_type == "SYSTEM VERSIONED";
        facts.rows = rows.parse().unwrap_or_default();
    }
}

fn is_granted(grants: &Rows, privilege: &str, objects: &[String]) -> bool {
    let mut grants = grants
        .iter()
        .flatten()
        .filter_map(|line| line.split_once(" ON "));
    grants.any(|(privileges, granted)| {
        // ANSI_QUOTES changes the quotes, and an underscore may be escaped.
        let plain = granted.replace('"', "`").replace("\\_", "_");
        (privileges.contains(privilege) || privileges.contains("ALL PRIVILEGES"))
            && objects
                .iter()
                .any(|object| granted.starts_with(object) || plain.starts_with(object))
    })
}

fn foreign_keys(rows: &Rows) -> impl Iterator<Item = ForeignKey> {
    let action = |rule: &str| match rule {
        "CASCADE" => ReferentialAction::Cascade,
        "SET NULL" => ReferentialAction::SetNull,
        _ => ReferentialAction::Restrict,
    };
    let mut keys = BTreeMap::new();
    for row in rows {
        let [
            child,
            referenced,
            on_delete,
            on_update,
            database,
            name,
            column,
            parent_database,
            parent,
        ] = &row[..]
        else {
            continue;
        };
        let key = keys
            .entry((database, child, name))
            .or_insert_with(|| ForeignKey {
                name: name.clone(),
                child: (database.clone(), child.clone()),
                parent: (parent_database.clone(), parent.clone()),
                on_delete: action(on_delete),
                on_update: action(on_update),
                ..ForeignKey::default()
            });
        key.child_columns.push(column.clone());
        key.parent_columns.push(referenced.clone());
    }
    keys.into_values()
}

/// Returns the WHERE clause that compares two columns of `information_schema` with a table's name.
pub(crate) fn of_table(
    database_column: &str,
    table_column: &str,
    (database, table): &Name,
) -> String {
    format!(
        "WHERE {database_column} = {} AND {table_column} = {}",
        sql::text(database),
        sql::text(table)
    )
}

/// Returns the FROM and WHERE clauses for a table's triggers.
pub(crate) fn triggers(name: &Name) -> String {
    let of_table = of_table("EVENT_OBJECT_SCHEMA", "EVENT_OBJECT_TABLE", name);
    format!("FROM information_schema.TRIGGERS {of_table}")
}

/// Returns the FROM and WHERE clauses for the foreign keys that refer to a table.
pub(crate) fn references(name: &Name) -> String {
    let of_table = of_table("k.REFERENCED_TABLE_SCHEMA", "k.REFERENCED_TABLE_NAME", name);
    format!("{FOREIGN_KEYS} {of_table}")
}

/// Returns clauses that have a row unless the session's account is seen to have `TRIGGER` on a table. The
/// privileges of roles are not listed. The quotes of a grantee, and the backslash before an underscore in a
/// database name, are removed.
pub(crate) fn hidden_triggers((database, table): &Name) -> String {
    let (database, table) = (sql::text(database), sql::text(table));
    let levels = [
        ("USER", String::new()),
        (
            "SCHEMA",
            format!(" AND REPLACE(TABLE_SCHEMA, CHAR(92 USING ascii), '') = {database}"),
        ),
        (
            "TABLE",
            format!(" AND TABLE_SCHEMA = {database} AND TABLE_NAME = {table}"),
        ),
    ];
    let conditions = levels.map(|(level, object)| {
        format!(
            "NOT EXISTS (SELECT 1 FROM information_schema.{level}_PRIVILEGES WHERE PRIVILEGE_TYPE = \
             'TRIGGER' AND REPLACE(GRANTEE, CHAR(39 USING ascii), '') = CURRENT_USER(){object})"
        )
    });
    format!("FROM DUAL WHERE {}", conditions.join(" AND "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trigger_privilege_is_found_however_the_grant_is_quoted() {
        for (object, sees_triggers) in [
            ("`my_shop`.*", true),
            ("\"my_shop\".\"t\"", true),
            ("`my\\_shop`.*", true),
            ("`shop`.*", false),
        ] {
            let (mut facts, mut replies) = (TableFacts::default(), <[Rows; 7]>::default());
            replies[6] = vec![vec![format!("GRANT SELECT, TRIGGER ON {object} TO dba")]];
            add_facts(&mut facts, &("my_shop".to_owned(), "t".to_owned()), replies);
            assert_eq!(facts.sees_triggers, sees_triggers, "{object}");
        }
    }
}
