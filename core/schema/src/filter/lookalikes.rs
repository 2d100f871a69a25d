//! Finds the hidden tables that unlogged DDL could put in another's place without changing its table map.

use std::collections::BTreeSet;

use super::{Selection, TablePattern};
use crate::provenance::COMPARED_MAX;
use crate::{Definition, History, Name, is_system_database};

impl Selection {
    /// Returns the databases of the tables that have an exclusion or a column rule that `table` has not, and
    /// whose definition `fits` its rows. A wildcard for the database stands only for its own.
    pub fn lookalike_databases(
        &self,
        table: &Name,
        history: &History,
        fits: impl Fn(&Definition) -> bool,
    ) -> BTreeSet<String> {
        let is_undefined = history.last_definition(table, u64::MAX).is_none();
        let is_lookalike = |pattern: &TablePattern, other: &Name| {
            // A table without a definition may be one that has vanished.
            let definition = if is_undefined {
                history.last_known(other)
            } else {
                history.last_definition(other, u64::MAX)
            };
            pattern.matches(&other.0, &other.1) && definition.is_some_and(|(_, known)| fits(known))
        };
        let of_columns = self.columns.iter().map(|rule| &rule.table);
        let patterns = self.excluded.iter().chain(of_columns);
        let mut databases = BTreeSet::new();
        for pattern in patterns.filter(|one| !one.covers(&table.0, &table.1)) {
            let database = pattern.database.literal().unwrap_or(&table.0);
            let first = history.key(&(database.into(), pattern.table.prefix().into()));
            let names = history.tables.range(first.clone()..).map(|(name, _)| name);
            let mut names = names
                .take_while(|name| name.0 == first.0 && name.1.starts_with(&first.1))
                .take(COMPARED_MAX);
            if !is_system_database(database) && names.any(|other| is_lookalike(pattern, other)) {
                databases.extend([first.0.clone(), history.key(table).0]);
            }
        }
        databases
    }
}

#[test]
fn only_a_table_with_stricter_rules_is_a_lookalike() {
    use crate::merge::tests::{name, tracked};

    let history = tracked(&[("a", "n INT"), ("b_old", "n INT"), ("c", "n INT, m INT")]);
    for (tables, columns, has_lookalike) in [
        ("!d.b_old", "", true),
        ("!*.*_old", "", true),
        ("", "d.b*.n", true),
        ("!d.b,!d.c,!e.*", "", false),
        ("", "d.*.n", false),
    ] {
        let rules: Selection = tables.parse().expect("valid");
        let rules = rules.without_columns(columns).expect("valid");
        let found = rules.lookalike_databases(&name("a"), &history, |one| one.columns.len() == 1);
        assert_eq!(found.contains("d"), has_lookalike, "{tables} {columns}");
    }
}
