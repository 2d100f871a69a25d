//! Builds the statements that ask a server for a table's generated columns, triggers and foreign keys.

use kingbus_api::inspection::TableFacts;
use kingbus_cdc::snapshot::Rows;
use kingbus_rows::sql;
use kingbus_schema::Name;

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
        (privileges.contains("TRIGGER") || privileges.contains("ALL PRIVILEGES")) && {
            // ANSI_QUOTES changes the quotes, and an underscore may be escaped.
            let plain = object.replace('"', "`").replace("\\_", "_");
            objects
                .iter()
                .any(|one| object.starts_with(one) || plain.starts_with(one))
        }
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
pub(crate) fn triggers((database, table): &Name) -> String {
    format!(
        "FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {} AND EVENT_OBJECT_TABLE = {}",
        sql::text(database),
        sql::text(table)
    )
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

/// Returns the FROM and WHERE clauses for the foreign keys that refer to a table.
pub(crate) fn references((database, table): &Name) -> String {
    format!(
        "FROM information_schema.KEY_COLUMN_USAGE AS k JOIN information_schema.REFERENTIAL_CONSTRAINTS \
         USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME) WHERE k.REFERENCED_TABLE_SCHEMA = {} AND \
         k.REFERENCED_TABLE_NAME = {}",
        sql::text(database),
        sql::text(table)
    )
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
            let (mut facts, mut replies) = (TableFacts::default(), <[Rows; 5]>::default());
            replies[4] = vec![vec![format!("GRANT SELECT, TRIGGER ON {object} TO dba")]];
            add_facts(&mut facts, &("my_shop".to_owned(), "t".to_owned()), replies);
            assert_eq!(facts.sees_triggers, sees_triggers, "{object}");
        }
    }
}
