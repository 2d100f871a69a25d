//! Asks a server for a table's generated columns, triggers, foreign keys and indexes.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::inspection::{ForeignKey, Index, ReferentialAction, TableFacts};
use kingbus_cdc::snapshot::Rows;
use kingbus_rows::sql;
use kingbus_schema::{Name, fold_case};

/// Returns the statements for some tables. MySQL 5.7 and MariaDB open all their tables to find the foreign
/// keys that refer to any, so only one statement asks for those.
pub fn statements_for_facts(names: &[Name]) -> Vec<String> {
    let mut statements = vec!["SHOW GRANTS".to_owned(), select_keys(&references(names))];
    statements.extend(names.iter().flat_map(statements_for_table));
    statements
}

fn statements_for_table(name: &Name) -> [String; 5] {
    let of_constraint = of_table("CONSTRAINT_SCHEMA", "TABLE_NAME", name);
    let of_table = of_table("TABLE_SCHEMA", "TABLE_NAME", name);
    let parents = foreign_keys_where(&of_table, &of_constraint);
    [
        format!(
            "SELECT COLUMN_NAME, EXTRA, GENERATION_EXPRESSION FROM information_schema.COLUMNS {of_table}"
        ),
        format!("SELECT TRIGGER_NAME, EVENT_MANIPULATION {}", triggers(name)),
        select_keys(&format!(
            "{parents} WHERE REFERENCED_COLUMN_NAME IS NOT NULL"
        )),
        format!(
            "SELECT INDEX_NAME, NON_UNIQUE, COLUMN_NAME FROM information_schema.STATISTICS {of_table} \
             ORDER BY SEQ_IN_INDEX"
        ),
        format!("SELECT ENGINE, TABLE_TYPE, TABLE_ROWS FROM information_schema.TABLES {of_table}"),
    ]
}

fn select_keys(clauses: &str) -> String {
    format!(
        "SELECT TABLE_NAME, REFERENCED_COLUMN_NAME, DELETE_RULE, UPDATE_RULE, TABLE_SCHEMA, CONSTRAINT_NAME, \
         COLUMN_NAME, REFERENCED_TABLE_SCHEMA, REFERENCED_TABLE_NAME {clauses} ORDER BY ORDINAL_POSITION"
    )
}

/// Returns a FROM clause. The limits keep the server from merging the subqueries, so that it reads each side
/// once, and joins them by an index.
fn foreign_keys_where(of_columns: &str, of_constraints: &str) -> String {
    let all = u64::MAX;
    format!(
        "FROM (SELECT * FROM information_schema.KEY_COLUMN_USAGE {of_columns} LIMIT {all}) AS k JOIN (SELECT \
         CONSTRAINT_SCHEMA, CONSTRAINT_NAME, TABLE_NAME, DELETE_RULE, UPDATE_RULE FROM \
         information_schema.REFERENTIAL_CONSTRAINTS {of_constraints} LIMIT {all}) AS r USING \
         (CONSTRAINT_SCHEMA, CONSTRAINT_NAME, TABLE_NAME)"
    )
}

/// Adds what one account sees, given the replies to [`statements_for_facts`].
pub fn add_facts(all: &mut [TableFacts], names: &[Name], replies: Vec<Rows>) {
    let mut replies = replies.into_iter();
    let mut next = || replies.next().expect("each statement has a reply");
    let (grants, references) = (next(), next());
    let folded = |(database, table): &Name| (fold_case(database), fold_case(table));
    let mut children = BTreeMap::<Name, Vec<ForeignKey>>::new();
    for key in foreign_keys(&references) {
        children.entry(folded(&key.parent)).or_default().push(key);
    }
    for (facts, name) in all.iter_mut().zip(names) {
        let keys = children.get(&folded(name)).into_iter().flatten();
        facts.foreign_keys.extend(keys.cloned());
        add_table_facts(facts, name, &grants, std::array::from_fn(|_| next()));
    }
}

fn add_table_facts(facts: &mut TableFacts, name: &Name, grants: &Rows, replies: [Rows; 5]) {
    let [columns, triggers, parents, indexes, table] = replies;
    let objects = [
        "*.*".to_owned(),
        sql::identifier(&name.0) + ".*",
        sql::table(name),
    ];
    facts.sees_triggers |= is_granted(grants, "TRIGGER", &objects);
    facts.sees_foreign_keys |= is_granted(grants, "REFERENCES", &objects[..1]);
    facts.triggers.extend(triggers);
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

/// Returns the FROM clause for the foreign keys that refer to some tables. It also has those for other
/// combinations of their databases and names.
pub(crate) fn references(names: &[Name]) -> String {
    let list = |part: fn(&Name) -> &String| {
        let distinct = BTreeSet::from_iter(names.iter().map(part));
        Vec::from_iter(distinct.into_iter().map(|text| sql::text(text))).join(", ")
    };
    let of_tables = format!("WHERE REFERENCED_TABLE_NAME IN ({})", list(|name| &name.1));
    let of_columns = format!(
        "{of_tables} AND REFERENCED_TABLE_SCHEMA IN ({})",
        list(|name| &name.0)
    );
    foreign_keys_where(&of_columns, &of_tables)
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
            let mut facts = TableFacts::default();
            let grants = vec![vec![format!("GRANT SELECT, TRIGGER ON {object} TO dba")]];
            let name = ("my_shop".to_owned(), "t".to_owned());
            add_table_facts(&mut facts, &name, &grants, Default::default());
            assert_eq!(facts.sees_triggers, sees_triggers, "{object}");
        }
    }
}
