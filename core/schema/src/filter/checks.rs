//! Finds the typos in patterns that would publish hidden data.

use super::{Selection, TablePattern, Treatment};
use crate::{History, Name};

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
}
