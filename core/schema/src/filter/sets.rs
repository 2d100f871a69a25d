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

    /// Whether a database is included as a whole, even if some of its tables are excluded.
    pub fn includes_database(&self, database: &str) -> bool {
        self.wants_some_of(database)
            && self.includes_all(&TablePattern::of(&TableSet::Database(database.to_owned())))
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

    /// Returns the smallest sets that contain the selected tables among these.
    pub fn within(&self, tables: &TableSet) -> Vec<TableSet> {
        if !self.overlaps(tables) {
            return Vec::new();
        }
        let group = TablePattern::of(tables);
        let mut own = self.inclusions();
        own.retain(|pattern| {
            tables
                .database()
                .is_none_or(|database| pattern.matches_database(database))
        });
        if tables.table().is_none() && own.iter().all(|pattern| group.contains(pattern)) {
            smallest_sets(&own)
        } else {
            vec![tables.clone()]
        }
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

    pub(super) fn table_set(&self) -> TableSet {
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

#[cfg(test)]
mod tests {
    use super::*;

    fn select(text: &str) -> Selection {
        text.parse().expect(text)
    }

    fn text(sets: Vec<TableSet>) -> String {
        sets.iter()
            .map(TableSet::to_string)
            .collect::<Vec<_>>()
            .join(",")
    }

    #[test]
    fn pattern_of_a_set_selects_exactly_that_set() {
        let table = TableSet::Table(("a%".into(), "b.`".into()));
        for set in [TableSet::All, TableSet::Database("a*".into()), table] {
            assert_eq!(select(&set.to_string()).as_set().as_ref(), Some(&set));
            assert_eq!(select(&pattern_of(&set)).as_set(), Some(set));
        }
        for patterns in ["a.b*", "a.*,!a.b", "a.b,a.c", "!a.*"] {
            assert_eq!(select(patterns).as_set(), None);
        }
    }

    #[test]
    fn group_is_reduced_to_the_selected_tables() {
        for (patterns, expected) in [
            ("a.b,a.c,x.y", "a.b,a.c"),
            ("a.b,*.c", "a.*"),
            ("", "a.*"),
            ("x.*", ""),
        ] {
            assert_eq!(
                text(select(patterns).within(&TableSet::Database("a".into()))),
                expected
            );
        }
    }

    #[test]
    fn only_new_inclusions_and_lifted_exclusions_gain_tables() {
        for (old, new, gained) in [
            ("a.*,!m.*", "a.b*,!a.bc,!m.*", ""),
            ("a.b", "a.b,a.c", "a.c"),
            ("a.bc*", "a.b*", "a.*"),
            ("a.*,!a.b,!x.y", "a.*", "a.b"),
            ("a.b", "", "*.*"),
        ] {
            assert_eq!(text(select(new).gained_over(&select(old))), gained);
        }
    }

    #[test]
    fn new_mask_key_changes_only_the_selected_tables_with_a_hash() {
        let masked = |key| {
            select("a.*")
                .with_masks("a.b.c,a.d.e=x,z.z.z", key)
                .expect("valid")
        };
        assert_eq!(text(masked("new").changed_columns(&masked("old"))), "a.b");
    }
}
