//! Finds the mistakes in patterns that would publish hidden data: a typo, and an edit that drops a rule.

use std::collections::BTreeSet;

use super::pattern::{parse, split_list};
use super::{InvalidPattern, Selection, TablePattern, Treatment};
use crate::history::State;
use crate::{History, Name, fold_case};

impl Selection {
    /// Returns the exclusions and column rules that name something which has never existed. Those outside of
    /// `privileges` are not checked, because the result would reveal what exists.
    pub fn misspelled(&self, history: &History, privileges: &Selection) -> Vec<String> {
        let tables = self.excluded.iter().map(|of| (of, None));
        let columns = self
            .columns
            .iter()
            .map(|rule| (&rule.table, rule.column.literal()));
        let misspelled = tables.chain(columns).filter_map(|(of, column)| {
            let name @ (database, table) = &of.literal()?;
            let is_visible = privileges.permits(database, table)
                && column.is_none_or(|column| !privileges.excludes_column(database, table, column));
            let parts = Vec::from_iter([&**database, table].into_iter().chain(column));
            (is_visible && history.never_had(name, column)).then(|| parts.join("."))
        });
        let mut misspelled = Vec::from_iter(misspelled);
        if privileges.is_all() {
            misspelled.extend(self.misspelled_under_wildcards(history));
            let patterns = self
                .excluded
                .iter()
                .chain(self.columns.iter().map(|rule| &rule.table));
            misspelled.extend(
                patterns
                    .filter(|one| one.is_misspelled(history))
                    .map(TablePattern::text),
            );
        }
        misspelled
    }

    /// Describes the first pattern that is [misspelled](Self::misspelled), with the remedy.
    pub fn spelling_error(&self, history: &History) -> Option<String> {
        let name = self
            .misspelled(history, &Selection::default())
            .into_iter()
            .next()?;
        Some(format!(
            "{name} does not exist. Check its spelling and case. For a future database, table or column, \
             end its name with *"
        ))
    }

    /// The same, except for a column that `include_columns` names in an existing table, which hides more.
    pub fn revealing_typo(mut self, history: &History) -> Option<String> {
        self.columns.retain(|rule| {
            let is_missing = |name| history.never_had(&name, None);
            rule.treatment != Treatment::Include || rule.table.literal().is_none_or(is_missing)
        });
        self.spelling_error(history)
    }

    /// `*.*.password` can be a precaution, so it counts only if one of its tables has a similar column.
    fn misspelled_under_wildcards(&self, history: &History) -> Vec<String> {
        let wide = self
            .hiding_rules()
            .filter(|rule| rule.table.literal().is_none());
        let misspelled = wide.filter_map(|rule| {
            let column = rule.column.literal()?;
            let matches = |(database, table): &Name| rule.table.matches(database, table);
            let tables = history.tables().filter(|(name, _)| matches(name));
            let mut columns = tables.flat_map(|(_, columns)| columns.unwrap_or_default());
            (!history.may_have_had_column(matches, column)
                && columns.any(|name| is_similar(name, column)))
            .then(|| format!("{}.{column}", rule.table.text()))
        });
        misspelled.collect()
    }

    /// Returns the patterns that hide a column of several tables by name, but match none.
    pub fn unmatched_wildcards(&self, history: &History) -> Vec<String> {
        let wide = self
            .hiding_rules()
            .filter(|rule| rule.table.literal().is_none());
        let unmatched = wide.filter_map(|rule| {
            let column = rule.column.literal()?;
            let matches = |(database, table): &Name| rule.table.matches(database, table);
            (!history.may_have_had_column(matches, column))
                .then(|| format!("{}.{column}", rule.table.text()))
        });
        unmatched.collect()
    }

    /// Returns the tables and columns that `old` hides, and of which this selection delivers more without
    /// naming them. Where the history has no definition, the old patterns stand for the columns.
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
            if !new.wants(&name.0, &name.1) {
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
        for (name, columns) in history.tables() {
            // The stored binlog can still have a column that was dropped.
            let ruled = old
                .rules_of(name)
                .filter(|rule| rule.treatment != Treatment::Include);
            let mut columns = columns.unwrap_or_default();
            let dropped = Vec::from_iter(ruled.filter_map(|rule| rule.column.literal()).filter(
                |column| {
                    !columns.iter().any(|own| fold_case(own) == *column)
                        && !history.is_unknown(name)
                        && !history.never_had(name, Some(column))
                },
            ));
            columns.extend(dropped);
            check(name, &columns);
        }
        let columns = old.columns.iter().map(|rule| match rule.treatment {
            Treatment::Include => (&rule.table, Some("*".to_owned())),
            _ => (&rule.table, Some(rule.column.filled("*"))),
        });
        for (tables, column) in columns.chain(old.excluded.iter().map(|tables| (tables, None))) {
            let example = (tables.database.filled("*"), tables.table.filled("*"));
            let was_dropped = tables.literal().is_some()
                && history.now(&example) == State::Absent
                && !history.never_had(&example, None);
            if history.is_unknown(&example) || was_dropped {
                check(&example, column.as_deref().as_slice());
            }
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

impl TablePattern {
    /// Whether one part has a wildcard, and the other has never existed but resembles a name that does.
    fn is_misspelled(&self, history: &History) -> bool {
        if self.literal().is_some()
            || history
                .tables()
                .any(|(name, _)| self.matches(&name.0, &name.1))
        {
            return false;
        }
        let mut meant = Vec::new();
        for ((database, table), _) in history.tables() {
            if let Some(own) = self
                .database
                .literal()
                .filter(|own| is_similar(database, own))
            {
                meant.push((own.to_owned(), table.clone()));
            } else if let Some(own) = self.table.literal().filter(|own| is_similar(table, own)) {
                meant.push((database.clone(), own.to_owned()));
            }
        }
        meant.retain(|(database, table)| self.matches(database, table));
        !meant.is_empty() && meant.iter().all(|name| history.never_had(name, None))
    }
}

fn is_similar(name: &str, typed: &str) -> bool {
    let edits_max = if typed.len() > 7 { 2 } else { 1 };
    strsim::osa_distance(&name.to_lowercase(), &typed.to_lowercase()) <= edits_max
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

    #[test]
    fn only_a_name_that_never_existed_is_misspelled() {
        let selection = select(
            "!d.t,!d.tt,!d.later*",
            "d.t.ssn,d.t.typo,d.t.later*,d.*.email,d.*.emial,*.*.password",
        );
        for script in [
            "ALTER TABLE t COMMENT ''",
            "RENAME TABLE t TO v",
            "ALTER TABLE t DROP INDEX typo, DROP COLUMN SSN",
            "CREATE TABLE _t_gho LIKE t; ALTER TABLE _t_gho DROP ssn; RENAME TABLE t TO _t_del, _t_gho TO t; \
             DROP TABLE _t_del",
            "ALTER TABLE u DROP email, ADD emails JSON; ALTER TABLE u ADD emiall INT",
        ] {
            let mut history = history();
            for (number, text) in (12..).zip(script.split("; ")) {
                ddl(&mut history, number, text);
            }
            history.forget_before(20);
            let misspelled = selection.misspelled(&history.reloaded(6), &Selection::default());
            assert_eq!(misspelled, ["d.tt", "d.t.typo", "d.*.emial"], "{script}");
        }
        for statement in ["DROP TABLE t", "DROP DATABASE d"] {
            let mut history = history();
            ddl(&mut history, 12, statement);
            history.forget_before(20);
            let misspelled = select("!d.t", "d.t.ssn").misspelled(&history, &Selection::default());
            assert_eq!(misspelled, [""; 0], "{statement}");
        }
    }

    #[test]
    fn name_beside_a_wildcard_is_misspelled_if_it_resembles_another() {
        let mut history = tracked(&[("cards", "id INT"), ("card5", "id INT")]);
        ddl(&mut history, 12, "DROP TABLE card5");
        for (tables, columns, is_misspelled) in [
            ("!*.crads", "", true),
            ("!D.*", "", true),
            ("", "dd.*.id", true),
            ("", "d.crads.*", true),
            ("", "d.crads.i*", true),
            ("", "d.cards.later*", false),
            ("!*.cards,!d.*", "", false),
            ("!*.card5", "", false),
            ("!*.crads*,!dd*.*,!test.*,!*.secrets", "", false),
        ] {
            let selection: Selection = tables.parse().expect("valid");
            let error = selection
                .only_columns(columns)
                .expect("valid")
                .revealing_typo(&history);
            assert_eq!(error.is_some(), is_misspelled, "{tables} {columns}");
        }
    }

    #[test]
    fn masks_without_a_comma_between_them_are_refused() {
        let is_valid = |masks| Selection::default().with_masks(masks, "k").is_ok();
        for masks in [
            "d.t.a=x;d.t.b=x",
            "d.t.a=x d.t.b=y",
            "d.t.a=x/d.t.b=",
            "d.t.a=x|*.*.b",
            "d.t.a=x d.t.b",
        ] {
            assert!(!is_valid(masks), "{masks}");
        }
        for masks in [
            "d.t.a=0.0.0.0",
            "d.t.a=www.example.com",
            "d.t.a=to a@b.co.uk",
            "d.t.a=YQ==",
            "d.t.a=a b...",
        ] {
            assert!(is_valid(masks), "{masks}");
        }
    }

    #[test]
    fn edit_reveals_what_was_dropped_but_may_still_be_in_the_binlog() {
        for (statement, old, expected) in [
            ("ALTER TABLE t DROP ssn", select("", "d.t.ssn"), Some("ssn")),
            ("ALTER TABLE t DROP ssn", select("", "*.*.ssn"), Some("ssn")),
            ("DROP TABLE t", select("", "d.t.ssn"), Some("ssn")),
            ("DROP TABLE t", select("!d.t", ""), None),
        ] {
            let mut history = history();
            ddl(&mut history, 12, statement);
            let revealed = Selection::default().revealed_since(&old, &history);
            let table = ("d".to_owned(), "t".to_owned());
            assert_eq!(
                revealed,
                [(table, expected.map(str::to_owned))].into(),
                "{old:?}"
            );
        }
    }

    #[test]
    fn edit_reveals_what_it_stops_hiding_without_naming_it() {
        let listed = |columns| Selection::default().only_columns(columns).expect("valid");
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
            (select("", "d.t.ssn"), select("d.u", ""), "", ""),
            (select("", "d.t.ssn"), select("d.t", ""), "t.ssn", "t.ssn"),
            (select("", "d.t.ssn"), masked("d.t.ssn"), "t.ssn", "t.ssn"),
            (masked("d.t.ssn"), masked("d.t.ssn=x"), "", ""),
            (listed("d.t.id"), listed("d.t.id,d.t.ssn"), "", ""),
            (listed("d.t.id"), listed("d.u.id"), "t.phone t.ssn", "t.*"),
            (select("d.*,!d.t", ""), select("d.*,!d.u", ""), "t.", "t."),
            (select("d.*,!d.t", ""), select("d.*,d.t", ""), "", ""),
        ] {
            for (history, expected) in [(history(), known), (History::default(), unknown)] {
                let revealed = new.revealed_since(&old, &history).into_iter();
                let names = revealed
                    .map(|(name, column)| format!("{}.{}", name.1, column.unwrap_or_default()));
                assert_eq!(Vec::from_iter(names).join(" "), expected, "{old:?} {new:?}");
            }
        }
    }
}
