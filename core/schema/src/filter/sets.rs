//! Compares a selection with sets of tables, and with an earlier selection.

use std::collections::BTreeSet;

use kingbus_api::sink_tables::TableSet;

use super::{Glob, Selection, TablePattern, exact_name, exact_pattern};

impl Selection {
    /// Whether some of these tables may be selected.
    pub fn overlaps(&self, tables: &TableSet) -> bool {
        match tables {
            TableSet::All => true,
            TableSet::Database(database) => self.wants_some_of(database),
            TableSet::Table((database, table)) => self.wants(database, table),
        }
    }

    /// Whether all of these tables are selected.
    pub fn covers(&self, tables: &TableSet) -> bool {
        self.includes_all(&TablePattern::of(tables))
            && match tables {
                TableSet::All => self.excluded.is_empty(),
                TableSet::Database(name) => !self
                    .excluded
                    .iter()
                    .any(|pattern| pattern.matches_database(name)),
                TableSet::Table((database, table)) => !self.excludes(database, table),
            }
    }

    /// Returns the set that has exactly the selected tables, if there is one.
    pub fn as_set(&self) -> Option<TableSet> {
        let [only] = <[TableSet; 1]>::try_from(self.table_sets()).ok()?;
        self.covers(&only).then_some(only)
    }

    /// Returns the smallest sets that contain the inclusions.
    pub fn table_sets(&self) -> Vec<TableSet> {
        smallest_sets(&self.inclusions())
    }

    /// Returns sets that contain every table that this selects and `old` does not.
    pub fn gained_over(&self, old: &Selection) -> Vec<TableSet> {
        let mut gained = Vec::new();
        for included in self.inclusions() {
            if old.includes_all(&included) {
                let is_kept = |excluded| self.excluded.iter().any(|own| own.contains(excluded));
                let lifted = old.excluded.iter().filter(|excluded| !is_kept(*excluded));
                gained.extend(
                    lifted
                        .filter_map(|excluded| included.within(excluded))
                        .cloned(),
                );
            } else {
                gained.push(included);
            }
        }
        let mut sets = smallest_sets(&gained);
        sets.retain(|tables| self.overlaps(tables));
        sets
    }

    /// Returns sets that contain the selected tables whose column rules differ from those of `old`.
    pub fn changed_columns(&self, old: &Selection) -> Vec<TableSet> {
        let added = self
            .columns
            .iter()
            .filter(|rule| !old.columns.contains(rule));
        let removed = old
            .columns
            .iter()
            .filter(|rule| !self.columns.contains(rule));
        let inclusions = self.inclusions();
        let mut changed = Vec::new();
        for rule in added.chain(removed) {
            changed.extend(
                inclusions
                    .iter()
                    .filter_map(|included| included.within(&rule.table))
                    .cloned(),
            );
        }
        let mut sets = smallest_sets(&changed);
        sets.retain(|tables| self.overlaps(tables));
        sets
    }

    fn inclusions(&self) -> Vec<TablePattern> {
        if self.included.is_empty() {
            return vec![TablePattern::of(&TableSet::All)];
        }
        self.included.clone()
    }

    fn includes_all(&self, pattern: &TablePattern) -> bool {
        self.included.is_empty() || self.included.iter().any(|own| own.contains(pattern))
    }
}

/// Returns the pattern that selects a set. It is empty for all tables.
pub fn pattern_of(tables: &TableSet) -> String {
    match tables {
        TableSet::All => String::new(),
        TableSet::Database(database) => format!("{}.*", exact_name(database)),
        TableSet::Table(name) => exact_pattern(name),
    }
}

fn smallest_sets(patterns: &[TablePattern]) -> Vec<TableSet> {
    let sets: BTreeSet<_> = patterns.iter().map(TablePattern::table_set).collect();
    let is_redundant =
        |set: &TableSet| sets.iter().any(|other| other != set && other.contains(set));
    sets.iter()
        .filter(|set| !is_redundant(set))
        .cloned()
        .collect()
}

impl TablePattern {
    fn of(tables: &TableSet) -> TablePattern {
        let glob = |name: Option<&str>| name.map_or_else(Glob::any, Glob::exactly);
        TablePattern::new(glob(tables.database()), glob(tables.table()))
    }

    fn table_set(&self) -> TableSet {
        match (self.database.literal(), self.table.literal()) {
            (None, _) => TableSet::All,
            (Some(database), None) => TableSet::Database(database.to_owned()),
            (Some(database), Some(table)) => {
                TableSet::Table((database.to_owned(), table.to_owned()))
            }
        }
    }

    /// Only a wildcard matches NUL, so that can stand for the other pattern's wildcards.
    fn contains(&self, other: &TablePattern) -> bool {
        self.matches(&other.database.filled("\0"), &other.table.filled("\0"))
    }

    /// Returns the narrower of this inclusion and a rule's pattern, unless they share no table.
    fn within<'a>(&'a self, rule: &'a TablePattern) -> Option<&'a TablePattern> {
        match (self.table_set(), rule.table_set()) {
            (TableSet::Table((database, table)), _) => {
                rule.covers(&database, &table).then_some(self)
            }
            (TableSet::Database(database), _) if !rule.matches_database(&database) => None,
            (_, TableSet::All) => Some(self),
            (_, TableSet::Database(_) | TableSet::Table(_)) => Some(rule),
        }
    }
}
