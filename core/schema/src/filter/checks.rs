//! Finds the typos in patterns that would publish hidden data.

use std::collections::BTreeSet;

use super::pattern::Glob;
use super::{Selection, TablePattern, Treatment, shadow};
use crate::{History, Name, fold_case};

/// Beside a wildcard, a shorter word resembles too many others.
const WORD_LETTERS_MIN: usize = 5;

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
                .filter(|pattern| !shadow::is_exclusion(&pattern.text()))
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
             end its name with **"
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
            .filter(|rule| rule.table.literal().and(rule.column.literal()).is_none());
        let misspelled = wide.filter(|rule| {
            let matches = |(database, table): &Name| rule.table.matches(database, table);
            let tables = history.tables().filter(|(name, _)| matches(name));
            let mut meant = BTreeSet::new();
            for column in tables.flat_map(|(_, columns)| columns.unwrap_or_default()) {
                let column = fold_case(column);
                if rule.column.matches(&column) {
                    return false;
                }
                meant.extend(rule.column.respell(&column));
            }
            !meant.is_empty()
                && !(meant.iter()).any(|column| history.may_have_had_column(matches, column))
        });
        let misspelled =
            misspelled.map(|rule| format!("{}.{}", rule.table.text(), rule.column.filled("*")));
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
    /// Whether it has a wildcard, and has never matched a table, but resembles the name of one.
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
            meant.extend(
                self.database
                    .respell(database)
                    .map(|own| (own, table.clone())),
            );
            meant.extend(self.table.respell(table).map(|own| (database.clone(), own)));
        }
        meant.retain(|(database, table)| self.matches(database, table));
        !meant.is_empty() && meant.iter().all(|name| history.never_had(name, None))
    }
}

impl Glob {
    /// Returns a name that it nearly matches, as it would spell it. A double wildcard declares a future name.
    fn respell(&self, name: &str) -> Option<String> {
        if let Some(own) = self.literal() {
            return is_similar(name, own).then(|| own.to_owned());
        }
        let pieces = self.pieces();
        if pieces[1..pieces.len() - 1].iter().any(String::is_empty) {
            return None;
        }
        // Names that differ only in digits or separators, such as those of next year's tables, are no typos.
        let is_separator = |c: char| !c.is_alphabetic();
        let words = pieces.iter().flat_map(|piece| piece.split(is_separator));
        for typed in words.filter(|word| !word.is_empty()) {
            for word in name.split(is_separator).filter(|word| *word != typed) {
                let is_typo = word.eq_ignore_ascii_case(typed)
                    || word.len().max(typed.len()) >= WORD_LETTERS_MIN && is_similar(word, typed);
                if is_typo && self.matches(&name.replace(word, typed)) {
                    return Some(name.replace(word, typed));
                }
            }
        }
        None
    }
}

fn is_similar(name: &str, typed: &str) -> bool {
    let edits_max = if typed.len() > 7 { 2 } else { 1 };
    name.chars().count().abs_diff(typed.chars().count()) <= edits_max
        && strsim::osa_distance(&name.to_lowercase(), &typed.to_lowercase()) <= edits_max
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
        let mut history = tracked(&[
            ("cards", "id INT, past_due INT"),
            ("card5", "id INT"),
            ("_cards_OLD", "id INT"),
            ("users_2027", "id INT, work_email TEXT"),
        ]);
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
            ("!*.crads*", "", true),
            ("!d.Cards%", "", true),
            ("", "d.usres*.id", true),
            ("", "*.*usrs_*.id", true),
            ("!*.crads**,!dd*.*,!test.*,!*.secrets", "", false),
            (&shadow::exclusions(), "", false),
            ("!d.cards_*,!d.users_2028*", "", false),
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
    fn column_with_a_wildcard_is_misspelled_if_it_resembles_another() {
        let history = tracked(&[("t", "id INT, Work_Email TEXT, past_due INT")]);
        for (columns, is_misspelled) in [
            ("d.t.*emial", true),
            ("*.*.work_emaik*", true),
            ("d.t.*emial**", false),
            ("d.t.*email", false),
            ("d.t.emial*", false),
            ("*.*.pass*", false),
        ] {
            let error = select("d.*", columns).revealing_typo(&history);
            assert_eq!(error.is_some(), is_misspelled, "{columns}");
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
