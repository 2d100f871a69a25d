//! Keeps a snapshot from adopting `ENUM` and `SET` members that the server has printed cut short.
//!
//! `CONVERT TO CHARACTER SET` reinterprets the bytes of members, and MySQL prints a member only up to its
//! first invalid byte. What it prints looks valid, so only the column's past can tell.

use std::sync::Arc;

use super::history::State;
use super::members::{are_shown_as, survive_conversion};
use super::{Column, History, Name, fold_case};

impl History {
    /// Returns a table as a snapshot shows it, but without the members that may be cut short.
    pub(crate) fn without_cut_members(&self, name: &Name, mut shown: State) -> State {
        let Some(definition) = shown.definition_mut() else {
            return shown;
        };
        for index in 0..definition.columns.len() {
            let column = &definition.columns[index];
            if column.may_have_invalid_members()
                && self
                    .earlier_columns(name, &column.name)
                    .iter()
                    .any(|earlier| may_be_cut(earlier, column))
            {
                Arc::make_mut(definition).columns[index].forget_members();
            }
        }
        shown
    }

    /// Returns what was last known of a column in each table that has had one of this table's names.
    fn earlier_columns(&self, table: &Name, column: &str) -> Vec<&Column> {
        let former = self.renames.former_names(table, u64::MAX);
        let names = former.of_column(column);
        let is_informative = |column: &&Column| {
            !column.has_members() || !column.values.is_empty() || column.charset.is_some()
        };
        let tables = former.tables.iter();
        tables
            .filter_map(|table| self.tables.get(&self.key(table)))
            .flat_map(|states| states.split(|(_, state)| *state == State::Absent))
            .filter_map(|states| {
                let definitions = states.iter().filter_map(|(_, state)| state.definition());
                definitions
                    .rev()
                    .flat_map(|definition| &definition.columns)
                    .filter(|column| names.contains(&fold_case(&column.name)))
                    .find(is_informative)
            })
            .collect()
    }
}

/// Whether `shown` can be `earlier` with members that a conversion has made invalid.
fn may_be_cut(earlier: &Column, shown: &Column) -> bool {
    let charsets = earlier.charset.as_deref().zip(shown.charset.as_deref());
    earlier.has_members()
        && (earlier.values.is_empty()
            || earlier.values.len() == shown.values.len()
                && !are_shown_as(&earlier.values, &shown.values)
                && !charsets
                    .is_some_and(|(from, to)| survive_conversion(&earlier.values, from, to)))
}

#[cfg(test)]
mod tests {
    use crate::merge::tests::{ddl, name, read, tracked};

    const CONVERT: &str = "ALTER TABLE t CONVERT TO CHARSET utf8";
    const NOVELTY: &str = "ALTER TABLE t NOVELTY";
    const CUT: &str = "a SET('caf') CHARSET utf8";

    /// Returns the members of a table's first column after the DDL and two snapshots.
    fn members(declared: &str, statements: &[&str], table: &str, shown: &str) -> String {
        let mut history = tracked(&[("t", &format!("a SET({declared}) CHARSET latin1"))]);
        for (number, text) in (11..).zip(statements) {
            ddl(&mut history, number, text);
        }
        read(&mut history, 20, &[(table, shown)]);
        history.forget_before(21);
        read(&mut history, 30, &[(table, shown)]);
        let definition = history.at(&name(table), 31).0.expect("it is known");
        definition.columns[0].values.concat()
    }

    #[test]
    fn cut_member_is_not_adopted_however_the_table_became_unknown() {
        let cases: [(&[&str], &str, &str); 9] = [
            (&[CONVERT], "t", CUT),
            (&[CONVERT, NOVELTY], "t", CUT),
            (&[NOVELTY, CONVERT], "t", CUT),
            (&[], "t", CUT),
            (&[CONVERT], "t", "a SET('caf') CHARSET utf8, unlogged INT"),
            (
                &[
                    "ALTER DATABASE d NOVELTY",
                    "ALTER TABLE t CONVERT TO CHARSET DEFAULT",
                ],
                "t",
                CUT,
            ),
            (
                &[CONVERT, NOVELTY, "ALTER TABLE t RENAME COLUMN a TO b"],
                "t",
                "b SET('caf') CHARSET utf8",
            ),
            (&[CONVERT, NOVELTY, "CREATE TABLE u LIKE t"], "u", CUT),
            (
                &[
                    CONVERT,
                    NOVELTY,
                    "RENAME TABLE t TO u",
                    "CREATE TABLE t (a INT)",
                ],
                "u",
                CUT,
            ),
        ];
        for (statements, table, shown) in cases {
            let members = members("'café'", statements, table, shown);
            assert_eq!(members, "", "{statements:?} {shown}");
        }
    }

    #[test]
    fn members_that_no_conversion_can_have_cut_are_adopted() {
        let declared_again = "ALTER TABLE t MODIFY a SET('café') CHARSET utf8";
        let cases: [(&str, &[&str], &str, &str); 6] = [
            ("'café'", &[NOVELTY], "'café') CHARSET utf8", "café"),
            ("'café'", &[NOVELTY], "'caf') CHARSET latin1", "caf"),
            ("'café'", &[NOVELTY], "'a', 'b') CHARSET utf8", "ab"),
            ("'cafe'", &[NOVELTY], "'caf') CHARSET utf8", "caf"),
            (
                "'cafe'",
                &[
                    "ALTER DATABASE d NOVELTY",
                    "ALTER TABLE t CONVERT TO CHARSET DEFAULT",
                ],
                "'cafe') CHARSET utf8",
                "cafe",
            ),
            (
                "'café'",
                &[CONVERT, declared_again, NOVELTY],
                "'thé') CHARSET utf8",
                "thé",
            ),
        ];
        for (declared, statements, shown, expected) in cases {
            let members = members(declared, statements, "t", &format!("a SET({shown}"));
            assert_eq!(members, expected, "{statements:?} {shown}");
        }
    }
}
