//! Finds what an edit of the patterns would reveal.

use std::collections::BTreeSet;

use super::pattern::{Glob, parse, split_list};
use super::{InvalidPattern, Selection, Treatment, shadow};
use crate::{History, Name};

impl Selection {
    /// Returns the tables and columns that `old` hides, and of which this selection delivers more without
    /// naming them. The binlog and the archive can have some that the history does not, so each old pattern
    /// also counts as a name, unless it is a typo. It does even if its tables are no longer selected, since
    /// the next edit could add them again.
    pub fn revealed_since(
        &self,
        old: &Selection,
        history: &History,
    ) -> BTreeSet<(Name, Option<String>)> {
        let [old, new] = [old, self].map(|selection| {
            let mut selection = selection.clone();
            selection.follow_renames(history.renames(), u64::MAX);
            selection
        });
        let mut revealed = BTreeSet::new();
        let mut check = |name: &Name, columns: &[&str]| {
            if new.excludes(&name.0, &name.1) {
                return;
            }
            let is_excluded = |by: &Selection| {
                by.excludes(&name.0, &name.1) || by.excluded_relative(name).is_some()
            };
            if is_excluded(&old) && !is_excluded(&new) && !new.names_table(name) {
                revealed.insert((name.clone(), None));
            }
            for column in columns {
                let is_named = new.names_in_list(name, &column.to_lowercase())
                    || new.names_table(name) && !old.may_exclude_columns(&name.0, &name.1);
                if exposure(new.treatment(name, column)) > exposure(old.treatment(name, column))
                    && !is_named
                {
                    revealed.insert((name.clone(), Some((*column).to_owned())));
                }
            }
        };
        let selected = history
            .tables()
            .filter(|(name, _)| new.wants(&name.0, &name.1));
        for (name, columns) in selected {
            check(name, &columns.unwrap_or_default());
        }
        let typos = old.misspelled(history, &Selection::default());
        let columns = (old.columns.iter()).map(|rule| match rule.treatment {
            Treatment::Include => (&rule.table, Some(Glob::any())),
            _ => (&rule.table, Some(rule.column.clone())),
        });
        for (tables, column) in columns.chain(old.excluded.iter().map(|tables| (tables, None))) {
            let text = match &column {
                Some(column) => format!("{}.{}", tables.text(), column.filled("*")),
                None => tables.text(),
            };
            let is_of_shadows = column.is_none() && shadow::is_exclusion(&text);
            if is_of_shadows || typos.contains(&text) || typos.contains(&tables.text()) {
                continue;
            }
            let name = (tables.database.filled("*"), tables.table.filled("*"));
            let columns = column.iter().flat_map(|column| {
                let listed = (new.rules_of(&name)).filter_map(|rule| column.overlap(&rule.column));
                listed.chain([column.filled("*")])
            });
            let columns = Vec::from_iter(columns);
            check(&name, &Vec::from_iter(columns.iter().map(String::as_str)));
        }
        revealed
    }

    /// Parses a list of table patterns and column patterns, for [`hides`](Self::hides).
    pub fn accepting(patterns: &str) -> Result<Selection, InvalidPattern> {
        let mut selection = Selection::default();
        for text in split_list(patterns)? {
            if parse(text)?.names.len() > 2 {
                selection = selection.without_columns(text)?;
            } else {
                selection
                    .excluded
                    .extend(text.parse::<Selection>()?.included);
            }
        }
        Ok(selection.for_source(None))
    }

    /// Whether a pattern excludes this table, or this column of it.
    pub fn hides(&self, (database, table): &Name, column: Option<&str>) -> bool {
        match column {
            Some(column) => self.excludes_column(database, table, column),
            None => self.excludes(database, table),
        }
    }
}

fn exposure(treatment: &Treatment) -> u8 {
    match treatment {
        Treatment::Exclude | Treatment::Constant(_) => 0,
        Treatment::Hash(_) => 1,
        Treatment::Include => 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::merge::tests::{ddl, tracked};

    fn history() -> History {
        tracked(&[
            ("t", "id INT, ssn INT, phone INT"),
            ("u", "id INT, email TEXT"),
        ])
    }

    fn select(tables: &str, columns: &str) -> Selection {
        let tables: Selection = tables.parse().expect("valid");
        tables.without_columns(columns).expect("valid")
    }

    fn listed(columns: &str) -> Selection {
        Selection::default().only_columns(columns).expect("valid")
    }

    fn revealed(old: &Selection, new: &Selection, history: &History) -> String {
        let revealed = new.revealed_since(old, history).into_iter();
        let names =
            revealed.map(|(name, column)| format!("{}.{}", name.1, column.unwrap_or_default()));
        Vec::from_iter(names).join(" ")
    }

    #[test]
    fn edit_reveals_what_was_dropped_but_may_still_be_in_the_binlog() {
        let column = "ALTER TABLE t DROP ssn, DROP phone";
        let table = "DROP TABLE t";
        let all = Selection::default;
        for (statement, old, new, expected) in [
            (column, select("", "d.t.ssn"), all(), "t.ssn"),
            (column, select("", "d.t.ss*"), all(), "t.ss*"),
            (column, select("", "*.*.ssn"), all(), "*.ssn"),
            (column, select("", "*.*.ssn"), select("d.t", ""), "*.ssn"),
            (column, listed("d.t.id"), all(), "t.*"),
            (column, listed("d.t.id"), listed("d.t.id,d.t.s*"), "t.s*"),
            (table, select("", "d.t.ssn"), all(), "t.ssn"),
            (table, select("!d.t", ""), all(), "t."),
            (table, select("!d.t*", ""), all(), "t*."),
            (table, select("!d.t*", ""), select("d.u", ""), "t*."),
            (table, select(&shadow::exclusions(), ""), all(), ""),
        ] {
            let mut history = history();
            ddl(&mut history, 12, statement);
            assert_eq!(revealed(&old, &new, &history), expected, "{old:?} {new:?}");
        }
    }

    #[test]
    fn correcting_a_typo_reveals_nothing() {
        let old = select("!d.uu", "d.t.snn,d.*.emial");
        let new = select("!d.u", "d.t.ssn,d.*.email");
        assert_eq!(revealed(&old, &new, &history()), "");
    }

    #[test]
    fn edit_reveals_what_it_stops_hiding_without_naming_it() {
        let masked = |columns| {
            Selection::default()
                .with_masks(columns, "k")
                .expect("valid")
        };
        for (old, new, known, unknown) in [
            (
                select("", "d.t.ssn"),
                select("", "d.t.phone"),
                "t.ssn",
                "t.ssn",
            ),
            (select("", "d.t.ssn"), select("", "d.*.ssn"), "", ""),
            (select("", "d.t.ssn"), select("d.u", ""), "t.ssn", "t.ssn"),
            (select("", "d.t.ssn"), select("d.u", "d.t.ssn"), "", ""),
            (select("", "d.t.ssn"), select("d.t", ""), "t.ssn", "t.ssn"),
            (select("", "d.t.ssn"), masked("d.t.ssn"), "t.ssn", "t.ssn"),
            (masked("d.t.ssn"), masked("d.t.ssn=x"), "", ""),
            (listed("d.t.id"), listed("d.t.id,d.t.ssn"), "", ""),
            (
                listed("d.t.id"),
                listed("d.u.id"),
                "t.* t.phone t.ssn",
                "t.*",
            ),
            (select("d.*,!d.t", ""), select("d.*,!d.u", ""), "t.", "t."),
            (select("d.*,!d.t", ""), select("d.*,d.t", ""), "", ""),
        ] {
            for (history, expected) in [(history(), known), (History::default(), unknown)] {
                assert_eq!(revealed(&old, &new, &history), expected, "{old:?} {new:?}");
            }
        }
    }
}
