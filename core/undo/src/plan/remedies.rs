//! Writes the commands that do what an undo cannot.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::inspection::TableFacts;
use kingbus_base::text::printable;
use kingbus_rows::sql;
use kingbus_schema::Name;

use super::table::Table;

const SUFFIX: &str = "_old";
const NAME_CHARS_MAX: usize = 64;

/// Linux limits one argument to 128 kB.
const TABLES_PER_ARGUMENT: usize = 200;

/// Returns the command that exports tables as they were before a position. Those that exist get a new name.
pub(super) fn restore(
    position: &str,
    tables: &BTreeSet<Name>,
    facts: &BTreeMap<Name, TableFacts>,
) -> String {
    let export = |name: &Name| {
        if name.1.is_empty() {
            return format!("{}.*", quoted(&name.0));
        }
        if facts
            .get(name)
            .is_some_and(|facts| facts.columns.is_empty())
        {
            return qualified(name);
        }
        let kept = NAME_CHARS_MAX - SUFFIX.len();
        let copy = quoted(&format!("{:.kept$}{SUFFIX}", name.1));
        format!("{}={copy}", qualified(name))
    };
    let (placeholders, list) = if tables.is_empty() {
        ("address, account and tables", "DB.TABLE,...".to_owned())
    } else {
        let is_in_lost_database =
            |name: &Name| !name.1.is_empty() && tables.contains(&(name.0.clone(), String::new()));
        let names = Vec::from_iter(tables.iter().filter(|name| !is_in_lost_database(name)));
        let lists = names
            .chunks(TABLES_PER_ARGUMENT)
            .map(|names| shell_list(names.iter().copied().map(export)));
        (
            "address and account",
            Vec::from_iter(lists).join(" --export-tables "),
        )
    };
    format!(
        "To get the tables from a backup, start an empty server, fill in the {placeholders}, and run:\n  \
         kingbus restore --host HOST --user USER --from-backup --before {position} --export-tables {list} \
         --output tables.sql\n"
    )
}

/// Returns advice for the changed tables that the restore does not export.
pub(super) fn undo_rest<'a>(
    tables: impl Iterator<Item = &'a Table>,
    lost: &BTreeSet<Name>,
) -> String {
    let names = tables.map(|table| &table.usage.logged.name);
    let is_lost =
        |name: &Name| lost.contains(name) || lost.contains(&(name.0.clone(), String::new()));
    let rest = BTreeSet::from_iter(names.filter(|name| !is_lost(name)));
    if lost.is_empty() || rest.is_empty() {
        return String::new();
    }
    let list = shell_list(rest.into_iter().map(qualified));
    format!("For the other tables, also run this command with --tables {list}.\n")
}

/// With GTIDs, MySQL refuses to write a non-transactional table after a transactional one. Returns advice if
/// the undo, which goes backwards, would do that.
pub(super) fn separate_engines<'a>(tables: impl Iterator<Item = &'a Table>) -> Option<String> {
    let (safe, other): (Vec<_>, Vec<_>) = tables.partition(|table| table.is_transactional());
    let last = safe
        .iter()
        .filter_map(|table| table.usage.span)
        .map(|span| span.1)
        .max()?;
    let first = other.iter().filter_map(|table| table.usage.span).min()?.0;
    let [safe, other] = [safe, other].map(|tables| {
        let names = tables
            .iter()
            .map(|table| qualified(&table.usage.logged.name));
        shell_list(BTreeSet::from_iter(names).into_iter())
    });
    (first < last).then(|| {
        format!(
            "MySQL cannot write transactional and non-transactional tables in one transaction. Run this \
             command once with each of these:\n  --tables {safe}\n  --tables {other}"
        )
    })
}

fn qualified((database, table): &Name) -> String {
    format!("{}.{}", quoted(database), quoted(table))
}

fn quoted(name: &str) -> String {
    if name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_') {
        name.to_owned()
    } else {
        sql::identifier(name)
    }
}

fn shell_list(items: impl Iterator<Item = String>) -> String {
    let list = Vec::from_iter(items).join(",");
    format!("'{}'", printable(&list).replace('\'', r"'\''"))
}

#[test]
fn names_stay_one_word_of_the_command() {
    let names = [("d", "gone"), ("d", "it's")].map(|(a, b)| (a.to_owned(), b.to_owned()));
    let facts = BTreeMap::from([(names[0].clone(), TableFacts::default())]);
    let command = restore("scn:7", &names.into(), &facts);
    assert!(command.contains(r"--export-tables 'd.gone,d.`it'\''s`=`it'\''s_old`' --output"));
}
