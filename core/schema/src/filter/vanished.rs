//! Stops at a table from which a hidden column has vanished without DDL in the binlog, until an operator
//! confirms that nothing is revealed.
//!
//! `DROP name, RENAME COLUMN ssn TO name` leaves the same columns as `DROP ssn`, so the values may be under
//! any name now. A column whose position another has taken counts as vanished too.
//!
//! Both events are [facts](crate::provenance) with their transaction, and the later one counts.

use std::collections::{BTreeMap, BTreeSet};

use super::{InvalidPattern, Selection, Treatment, exact_name};
use crate::provenance::{Fact, Vanishing};
use crate::{History, Name, Renames};

impl Renames {
    /// Records that these columns, in lower case, are missing at transaction `number`, unless DDL has dropped
    /// them after transaction `since`.
    pub fn note_vanished(&mut self, number: u64, table: &Name, since: u64, columns: &[String]) {
        for column in columns {
            let is_logged = self.since(table, Fact::DroppedColumn(column)) > Some(since);
            let is_known = match self.last_vanishings(table).get(&**column) {
                Some((_, Vanishing::Noticed)) => true,
                Some((confirmed_at, Vanishing::Confirmed)) => *confirmed_at >= number,
                None => false,
            };
            if !is_logged && !is_known {
                let fact = Fact::Vanished(Vanishing::Noticed, number, column);
                self.note(number, table, fact);
            }
        }
    }

    /// Returns the unconfirmed columns of a table, under its former names too, each with that name.
    pub fn vanished_columns(&self, table: &Name) -> Vec<(Name, String)> {
        let mut found = Vec::new();
        for name in self.former_names(table, u64::MAX).tables {
            for (column, (_, last)) in self.last_vanishings(&name) {
                if last == Vanishing::Noticed {
                    found.push((name.clone(), column.to_owned()));
                }
            }
        }
        found
    }

    pub(crate) fn has_vanished(&self, table: &Name, column: &str) -> bool {
        self.last_vanishings(table).contains_key(column)
    }

    fn last_vanishings(&self, table: &Name) -> BTreeMap<&str, (u64, Vanishing)> {
        let mut last = BTreeMap::new();
        for (origin, number) in self.lineage.of(table, u64::MAX) {
            if let Some((kind, column)) = Vanishing::parse(origin) {
                let known = last.entry(column).or_insert((number, kind));
                *known = (number, kind).max(*known);
            }
        }
        last
    }
}

impl Selection {
    /// Returns the treatment that a vanished column had. The rules of the new columns do not count, because
    /// if it has become one of those, it has not replaced another.
    pub fn treatment_of_vanished(&self, table: &Name, column: &str) -> &Treatment {
        let former = self.renames.former_names(table, u64::MAX);
        let mut strictest = &Treatment::Include;
        for name in former.of_column(column) {
            let own = former
                .tables
                .iter()
                .map(|table| self.treatment_by_name(table, &name));
            let namesakes = self
                .namesake_rules(table)
                .filter(|rule| rule.column.matches(&name));
            strictest = own
                .chain(namesakes.map(|rule| &rule.treatment))
                .fold(strictest, Ord::max);
        }
        strictest
    }
}

impl History {
    /// Takes an operator's word that the columns which match these patterns have not vanished into a visible
    /// one. Returns their names. Wildcards match only what the source is known to have lost.
    pub fn confirm_vanished(&mut self, patterns: &str) -> Result<Vec<String>, InvalidPattern> {
        let selection = Selection::default().without_columns(patterns)?;
        if selection.columns.is_empty() {
            return Err(InvalidPattern(
                "name a column, such as shop.users.email".into(),
            ));
        }
        let vanished = Vec::from_iter(self.tables.keys().flat_map(|present| {
            let found = self.renames.vanished_columns(present).into_iter();
            found.map(move |(name, column)| (present, name, column))
        }));
        let mut confirmed = BTreeSet::new();
        for rule in &selection.columns {
            let tables = rule.table.caseless();
            let matching = vanished.iter().filter(|(present, name, column)| {
                let is_meant = |name: &Name| tables.matches(&name.0, &name.1);
                (is_meant(present) || is_meant(name)) && rule.column.matches(column)
            });
            let mut matching =
                Vec::from_iter(matching.map(|(_, name, column)| (name.clone(), column.clone())));
            if matching.is_empty()
                && let Some((name, column)) = rule.table.literal().zip(rule.column.literal())
                && !self.never_had(&name, Some(column))
            {
                matching.push((name, column.to_owned()));
            }
            if matching.is_empty() {
                return Err(InvalidPattern(format!(
                    "no column that matches {}.{} awaits a confirmation. Check the spelling. If only the \
                     query server is missing it, give its name without wildcards",
                    rule.table.text(),
                    rule.column.filled("*")
                )));
            }
            confirmed.extend(matching);
        }
        let number = self.until + 1;
        let mut names = Vec::new();
        for (table, column) in confirmed {
            let fact = Fact::Vanished(Vanishing::Confirmed, number, &column);
            self.renames.note(number, &table, fact);
            names.push(column_pattern(&table, Some(&column)));
        }
        Ok(names)
    }
}

/// Returns the pattern for one column of a table, or for all of them. It can stand between single quotes.
pub fn column_pattern((database, table): &Name, column: Option<&str>) -> String {
    let part = |name: &str| {
        if name.chars().all(|c| c.is_alphanumeric() || c == '_') {
            return name.to_owned();
        }
        exact_name(name).replace('\'', "*")
    };
    let column = column.map_or("*".to_owned(), part);
    format!("{}.{}.{column}", part(database), part(table))
}

#[cfg(test)]
mod tests {
    use crate::History;
    use crate::merge::tests::{ddl, name, read, tracked};

    fn vanished(history: &History, table: &str) -> Vec<String> {
        let found = history.renames().vanished_columns(&name(table));
        Vec::from_iter(found.into_iter().map(|(_, column)| column))
    }

    #[test]
    fn column_stays_in_doubt_until_it_is_confirmed_and_again_each_time() {
        let mut history = tracked(&[("t", "id INT, name TEXT, ssn TEXT")]);
        read(&mut history, 20, &[("t", "id INT, name TEXT, z TEXT")]);
        ddl(&mut history, 22, "RENAME TABLE t TO u");
        history.forget_before(23);
        // Cluster version 6 stores it too.
        let mut history = history.reloaded(6);
        assert_eq!(vanished(&history, "u"), ["ssn"]);

        for wrong in ["d.u.snn", "d.t", "e.*.*", ""] {
            assert!(history.confirm_vanished(wrong).is_err(), "{wrong}");
        }
        assert_eq!(
            history.confirm_vanished("D.*.SSN"),
            Ok(vec!["d.t.ssn".into()])
        );
        assert!(vanished(&history, "u").is_empty());

        ddl(&mut history, 25, "RENAME TABLE u TO t");
        ddl(&mut history, 26, "ALTER TABLE t ADD ssn TEXT");
        read(&mut history, 30, &[("t", "id INT, name TEXT, z TEXT")]);
        assert_eq!(vanished(&history, "t"), ["ssn"]);
    }

    #[test]
    fn logged_ddl_explains_a_missing_column_even_if_it_is_not_understood() {
        for (change, columns) in [
            ("DROP ssn, ADD x NOVELTY", "id INT, x INT"),
            ("CHANGE ssn x NOVELTY", "id INT, x INT"),
            ("DROP ssn", "id INT"),
        ] {
            let mut history = tracked(&[("t", "id INT, ssn TEXT")]);
            ddl(&mut history, 12, &format!("ALTER TABLE t {change}"));
            read(&mut history, 20, &[("t", columns)]);
            assert!(vanished(&history, "t").is_empty(), "{change}");
        }
    }

    #[test]
    fn column_is_in_doubt_if_another_takes_its_position() {
        for (columns, expected) in [
            ("id INT, a INT, old INT, b INT, ssn INT", &["b", "ssn"][..]),
            ("id INT, a INT, old INT, ssn INT, b INT", &["ssn"]),
            ("id INT, old INT, b INT, ssn INT", &["a", "b", "ssn"]),
            ("id INT, a INT, b INT, ssn INT", &["b", "ssn"]),
            ("id INT, a INT, ssn INT, b INT, added INT", &[]),
            ("id INT, renamed INT, ssn INT, b INT", &["a"]),
            ("id INT, ssn INT, added INT, b INT", &["a"]),
        ] {
            let mut history = tracked(&[("t", "id INT, a INT, ssn INT, b INT")]);
            read(&mut history, 20, &[("t", columns)]);
            assert_eq!(vanished(&history, "t"), expected, "{columns}");
        }
    }

    #[test]
    fn vanished_column_is_no_typo() {
        let mut history = tracked(&[("t", "id INT, ssn TEXT")]);
        read(&mut history, 20, &[("t", "id INT")]);
        for _ in 0..2 {
            assert!(!history.never_had(&name("t"), Some("ssn")));
            history
                .confirm_vanished("d.t.ssn")
                .expect("it can be repeated");
        }
    }

    #[test]
    fn advised_pattern_matches_an_odd_name() {
        let mut history = tracked(&[("t", "id INT, `it's 100%.` TEXT")]);
        read(&mut history, 20, &[("t", "id INT")]);
        let pattern = super::column_pattern(&name("t"), Some(&vanished(&history, "t")[0]));
        assert!(!pattern.contains('\''), "{pattern}");
        assert_eq!(history.confirm_vanished(&pattern), Ok(vec![pattern]));
    }

    #[test]
    fn earlier_rename_does_not_explain_a_later_column_of_that_name() {
        let mut history = tracked(&[("t", "id INT, ssn TEXT")]);
        ddl(
            &mut history,
            12,
            "ALTER TABLE t CHANGE ssn old TEXT, ADD ssn TEXT",
        );
        read(&mut history, 20, &[("t", "id INT, old TEXT, x TEXT")]);
        assert_eq!(vanished(&history, "t"), ["ssn"]);
    }
}
