//! Compares a server's tables with the schema history, and with what the binlog expects.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::schema::KnownTable;
use kingbus_mysql::{Privilege, is_user_database, printable};
use kingbus_schema::{
    CreatedObjects, Ddl, DdlKind, Name, Statement, fold_case, is_system_database, service_tables,
};

use crate::error::RestoreError;
use crate::server::Server;

const DATABASES: &str = "SELECT SCHEMA_NAME FROM information_schema.schemata";

const COLUMNS: &str =
    "SELECT TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME FROM information_schema.columns";

const OBJECTS: [&str; 4] = [
    "SELECT 'TRIGGER', TRIGGER_SCHEMA, TRIGGER_NAME FROM information_schema.triggers",
    "SELECT ROUTINE_TYPE, ROUTINE_SCHEMA, ROUTINE_NAME FROM information_schema.routines",
    "SELECT 'VIEW', TABLE_SCHEMA, TABLE_NAME FROM information_schema.views",
    "SELECT 'EVENT', EVENT_SCHEMA, EVENT_NAME FROM information_schema.events",
];

/// The starts of the columns that a binlog has and `information_schema` may hide.
const HIDDEN_COLUMNS: [&str; 5] = [
    "row_start",
    "row_end",
    "db_row_hash_",
    "my_row_id",
    "!hidden!",
];

/// A message names this many tables.
const NAMES_MAX: usize = 10;

/// The databases, tables and columns of a server, in lower case.
#[derive(Clone, Debug, Default)]
pub struct Tables {
    databases: BTreeSet<String>,
    tables: BTreeMap<Name, BTreeSet<String>>,
}

/// How a server's tables compare with those that the source had.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct TableCheck {
    /// The number of tables that have the source's columns.
    pub matching: usize,
    /// A backup of some databases leaves these out.
    pub missing_databases: BTreeSet<String>,
    pub missing_tables: Vec<String>,
    pub different_tables: Vec<String>,
}

/// Follows the binlog to apply, and finds the tables that it needs and the server will not have.
pub struct Preview {
    tables: Tables,
    missing: BTreeSet<Name>,
    /// After DDL that cannot be parsed, any table may exist.
    is_lost: bool,
}

impl Tables {
    /// Returns `None` if the account cannot see all of them.
    pub fn of(server: &mut Server<'_>) -> Result<Option<Tables>, RestoreError> {
        if !server.seen.has(Privilege::References) {
            return Ok(None);
        }
        let databases = server.rows(DATABASES)?.concat();
        let mut tables = BTreeMap::<Name, BTreeSet<String>>::new();
        let query = format!("{COLUMNS} WHERE {}", is_user_database("TABLE_SCHEMA"));
        for row in server.rows(&query)? {
            if let [database, table, column] = &row[..] {
                let name = (fold_case(database), fold_case(table));
                tables.entry(name).or_default().insert(fold_case(column));
            }
        }
        Ok(Some(Tables {
            databases: databases.iter().map(|name| fold_case(name)).collect(),
            tables,
        }))
    }

    pub fn check(&self, expected: &[KnownTable]) -> TableCheck {
        let mut check = TableCheck::default();
        for table in expected {
            let name = (fold_case(&table.database), fold_case(&table.table));
            let shown = format!("{}.{}", table.database, table.table);
            let columns: BTreeSet<String> =
                table.columns.iter().map(|name| fold_case(name)).collect();
            let is_hidden =
                |column: &String| HIDDEN_COLUMNS.iter().any(|start| column.starts_with(start));
            match self.tables.get(&name) {
                None if self.databases.contains(&name.0) => check.missing_tables.push(shown),
                None => drop(check.missing_databases.insert(table.database.clone())),
                Some(own) if own.symmetric_difference(&columns).all(is_hidden) => {
                    check.matching += 1
                }
                Some(_) => check.different_tables.push(shown),
            }
        }
        check
    }
}

/// Names the objects that the binlog has created in the server's databases, and that the server does not
/// have.
pub fn missing_objects(
    server: &mut Server<'_>,
    created: &CreatedObjects,
) -> Result<Option<String>, RestoreError> {
    let databases = BTreeSet::from_iter(
        server
            .rows(DATABASES)?
            .concat()
            .iter()
            .map(|name| fold_case(name)),
    );
    let mut own = BTreeSet::new();
    for query in OBJECTS {
        for row in server.rows(query)? {
            own.insert(Vec::from_iter(row.iter().map(|part| fold_case(part))));
        }
    }
    // Without this privilege, the account sees no triggers.
    let sees_triggers = ["TRIGGER", "ALL PRIVILEGES"]
        .iter()
        .any(|name| server.seen.privileges.contains(*name));
    let mut missing = Vec::new();
    for (kind, (database, name)) in created.iter() {
        let is_visible = databases.contains(database) && (sees_triggers || *kind != "TRIGGER");
        let kind = fold_case(kind);
        if is_visible && !own.contains(&vec![kind.clone(), database.clone(), name.clone()]) {
            missing.push(format!("{kind} {database}.{name}"));
        }
    }
    Ok((!missing.is_empty()).then(|| listed(&missing)))
}

impl TableCheck {
    /// Says what is wrong, if anything. `is_whole` means that the backup was of the whole server.
    pub fn problem(&self, is_whole: bool) -> Option<String> {
        let databases = self.missing_databases.iter().filter(|_| is_whole);
        let all = [
            ("Missing databases", listed(databases)),
            ("Missing tables", listed(&self.missing_tables)),
            ("Tables with other columns", listed(&self.different_tables)),
        ];
        let lines = all.iter().filter(|(_, names)| !names.is_empty());
        let lines = Vec::from_iter(lines.map(|(label, names)| format!("{label}: {names}.")));
        (!lines.is_empty()).then(|| lines.join(" "))
    }

    pub fn missing_databases_text(&self) -> String {
        listed(&self.missing_databases)
    }
}

impl Preview {
    pub fn new(tables: Tables) -> Preview {
        Preview {
            tables,
            missing: BTreeSet::new(),
            is_lost: false,
        }
    }

    pub fn rows(&mut self, table: &Name) {
        if !self.tables.tables.contains_key(&folded(table)) {
            self.miss(table);
        }
    }

    pub fn ddl(&mut self, statement: &Statement<'_>) {
        let tokens = statement.tokens();
        let ddl = Ddl::parse(&tokens, &statement.database);
        self.is_lost |= matches!(ddl, Ddl::Unreadable);
        if let Ddl::Database {
            name, is_new: true, ..
        } = &ddl
        {
            self.tables.databases.insert(fold_case(name));
        }
        for effect in ddl.effects() {
            let name = folded(&effect.table);
            match effect.kind {
                DdlKind::Alter => self.rows(&effect.table),
                DdlKind::Drop => {}
                _ if !self.tables.databases.contains(&name.0) => self.miss(&effect.table),
                _ => drop(self.tables.tables.entry(name).or_default()),
            }
        }
    }

    pub fn finish(self) -> Result<(), RestoreError> {
        if self.missing.is_empty() {
            return Ok(());
        }
        let names = self
            .missing
            .iter()
            .map(|(database, table)| format!("{database}.{table}"));
        Err(RestoreError::Blocked(vec![format!(
            "The binlog changes tables that the backup does not have: {}. Load a backup of the whole server, \
             or use --from-backup with an empty one.",
            listed(&Vec::from_iter(names))
        )]))
    }

    fn miss(&mut self, table: &Name) {
        let is_own = !is_system_database(&table.0) && !service_tables::contains(table);
        if is_own && !self.is_lost && self.missing.len() <= NAMES_MAX {
            self.missing.insert(table.clone());
        }
    }
}

fn folded((database, table): &Name) -> Name {
    (fold_case(database), fold_case(table))
}

fn listed<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let mut names: Vec<String> = names
        .into_iter()
        .take(NAMES_MAX + 1)
        .map(|name| printable(name))
        .collect();
    if names.len() > NAMES_MAX {
        names[NAMES_MAX] = "and others".to_owned();
    }
    names.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn name(text: &str) -> Name {
        let (database, table) = text.split_once('.').expect("a table");
        (database.to_owned(), table.to_owned())
    }

    fn shop() -> Tables {
        Tables {
            databases: ["shop".to_owned()].into(),
            tables: [(name("shop.a"), ["id".to_owned()].into())].into(),
        }
    }

    #[test]
    fn binlog_may_write_only_tables_that_exist_by_then() {
        for (ddl, written, is_accepted) in [
            (&[][..], "Shop.A", true),
            (&[], "mysql.user", true),
            (&[], "shop.b", false),
            (&["CREATE TABLE shop.b (id INT)"], "shop.b", true),
            (&["RENAME TABLE shop.a TO shop.b"], "shop.b", true),
            (&["ALTER TABLE shop.b ADD c INT"], "shop.a", false),
            (&["CREATE TABLE other.b (id INT)"], "shop.a", false),
            (
                &["CREATE DATABASE other", "CREATE TABLE other.b (id INT)"],
                "other.b",
                true,
            ),
        ] {
            let mut preview = Preview::new(shop());
            for text in ddl {
                preview.ddl(&Statement {
                    // The binlog names a new database as the default one.
                    database: "other".into(),
                    text: (*text).into(),
                    ..Statement::default()
                });
            }
            preview.rows(&name(written));
            assert_eq!(preview.finish().is_ok(), is_accepted, "{ddl:?} {written}");
        }
    }

    #[test]
    fn missing_database_is_a_problem_only_for_a_whole_backup() {
        let problem = |table: &str, columns: &[&str], is_whole| {
            let (database, table) = name(table);
            let expected = KnownTable {
                database,
                table,
                columns: columns.iter().map(|column| (*column).to_owned()).collect(),
                definition: None,
                unlogged_cascades: false,
            };
            shop()
                .check(&[expected])
                .problem(is_whole)
                .unwrap_or_default()
        };
        assert_eq!(problem("shop.a", &["ID", "row_end"], true), "");
        assert_eq!(
            problem("shop.a", &["id", "b"], false),
            "Tables with other columns: shop.a."
        );
        assert_eq!(problem("shop.b", &[], false), "Missing tables: shop.b.");
        assert_eq!(problem("other.b", &[], false), "");
        assert_eq!(problem("other.b", &[], true), "Missing databases: other.");
    }
}
