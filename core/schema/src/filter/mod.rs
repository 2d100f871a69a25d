//! Selects tables and columns by pattern: `shop.*,!shop.log` is all of `shop` except `log`.
//!
//! When in doubt, an exclusion applies and an inclusion does not.

mod checks;
mod columns;
mod edits;
mod inherited;
mod lookalikes;
mod pattern;
mod sets;
pub mod shadow;
mod table_rules;
mod vanished;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use kingbus_base::sql::identifier;

use self::columns::ColumnRule;
pub use self::columns::{MaskKey, Treatment};
pub use self::pattern::InvalidPattern;
use self::pattern::{Glob, Pattern, parse_list};
pub use self::sets::pattern_of;
pub use self::table_rules::TableRules;
pub use self::vanished::column_pattern;
use crate::renames::Successors;
use crate::{Name, Renames, fold_case, service_tables};

/// The tables and columns that a request asks for, or that a token may read. The default is all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Empty means all tables.
    included: Vec<TablePattern>,
    excluded: Vec<TablePattern>,
    columns: Vec<ColumnRule>,
    /// The rules also apply under the names that these have given, up to this transaction.
    renames: Renames,
    renamed_until: u64,
    /// Derived from `renames`.
    successors: Arc<Successors>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct TablePattern {
    database: Glob,
    table: Glob,
    /// If set, both patterns are in lower case.
    ignores_case: bool,
}

impl std::str::FromStr for Selection {
    type Err = InvalidPattern;

    fn from_str(tables: &str) -> Result<Selection, InvalidPattern> {
        let mut selection = Selection::default();
        for Pattern {
            text,
            is_negated,
            names,
        } in parse_list(tables)?
        {
            if names.len() > 2 && (is_negated || text.contains(char::is_whitespace)) {
                return Err(InvalidPattern(format!(
                    "{text} is not DATABASE.TABLE. Separate patterns with commas, put a name with a dot \
                     in backticks, and exclude columns with exclude_columns"
                )));
            }
            let mut names = names.into_iter();
            let (Some(database), Some(table)) = (names.next(), names.reduce(Glob::join)) else {
                return Err(InvalidPattern(format!(
                    "`{text}` is not DATABASE.TABLE, such as shop.orders or shop.*"
                )));
            };
            let pattern = TablePattern::new(database, table);
            match is_negated {
                true => selection.excluded.push(pattern),
                false => selection.included.push(pattern),
            }
        }
        Ok(selection)
    }
}

impl Selection {
    /// Compares names as the source does. `folds_case` is None if that is unknown.
    #[must_use]
    pub fn for_source(mut self, folds_case: Option<bool>) -> Selection {
        if folds_case == Some(true) {
            self.included.iter_mut().for_each(TablePattern::ignore_case);
        }
        if folds_case != Some(false) {
            let of_columns = self.columns.iter_mut().map(|rule| &mut rule.table);
            self.excluded
                .iter_mut()
                .chain(of_columns)
                .for_each(TablePattern::ignore_case);
        }
        self
    }

    /// Whether a table is selected. Excluding a table also excludes its shadow tables.
    pub fn wants(&self, database: &str, table: &str) -> bool {
        (self.included.is_empty() || self.lists(database, table)) && !self.excludes(database, table)
    }

    /// Whether these privileges cover a table. They also cover a selected table's shadow tables, but not
    /// an excluded table under another name.
    pub fn permits(&self, database: &str, table: &str) -> bool {
        let original = shadow::originals(table).next();
        let is_covered = self.wants(database, table)
            || original.is_some_and(|original| {
                self.wants(database, original) && !self.excludes(database, table)
            });
        is_covered
            && self
                .excluded_relative(&(database.into(), table.into()))
                .is_none()
    }

    /// Whether any table of this database can be selected.
    pub fn wants_some_of(&self, database: &str) -> bool {
        let some = |pattern: &TablePattern| pattern.matches_database(database);
        let all = |pattern: &TablePattern| some(pattern) && pattern.table.matches_all();
        (self.included.is_empty() || self.included.iter().any(some))
            && !self.excluded.iter().any(all)
    }

    /// Returns the names that a selected database has, and those of a table, unless a wildcard allows others.
    pub fn literal_names(&self) -> [Option<BTreeSet<&str>>; 2] {
        if self.included.is_empty() {
            return [None, None];
        }
        let patterns = || self.included.iter();
        [
            patterns().map(|one| one.database.literal()).collect(),
            patterns().map(|one| one.table.literal()).collect(),
        ]
    }

    pub fn has_exclusions(&self) -> bool {
        !self.excluded.is_empty() || !self.columns.is_empty()
    }

    /// Whether there are no patterns.
    pub fn is_all(&self) -> bool {
        *self == Selection::default()
    }

    /// Returns a table or database that is named explicitly, but that `privileges` do not cover.
    pub fn outside_of(&self, privileges: &Selection) -> Option<String> {
        self.included.iter().find_map(|pattern| {
            let (database, table) = (pattern.database.literal()?, pattern.table.literal());
            let is_covered = match table {
                Some(table) => privileges.permits(database, table),
                None => privileges.wants_some_of(database),
            };
            (!is_covered).then(|| format!("{database}.{}", table.unwrap_or("*")))
        })
    }

    /// Also includes what these patterns include.
    pub fn widen(&mut self, other: Selection) {
        if !self.included.is_empty() {
            self.included
                .retain(|pattern| !other.included.contains(pattern));
            self.included.extend(other.included);
        }
    }

    /// Returns the table, if this names exactly one without wildcards.
    pub fn single_table(&self) -> Option<Name> {
        let ([only], false) = (&self.included[..], self.has_exclusions()) else {
            return None;
        };
        only.literal()
    }

    /// Returns each inclusion as text, with a name that it matches.
    pub fn examples(&self) -> Vec<(String, Name)> {
        const ANY: &str = "kingbus_probe";
        let example = |one: &TablePattern| {
            (
                one.text(),
                (one.database.filled(ANY), one.table.filled(ANY)),
            )
        };
        match self.included.is_empty() {
            true => vec![("*.*".to_owned(), (ANY.to_owned(), ANY.to_owned()))],
            false => self.included.iter().map(example).collect(),
        }
    }

    pub fn unmatched_inclusion(&self, tables: &[Name]) -> Option<String> {
        let is_unmatched = |pattern: &&TablePattern| {
            !tables
                .iter()
                .any(|(database, table)| pattern.matches(database, table))
        };
        self.included
            .iter()
            .find(is_unmatched)
            .map(TablePattern::text)
    }

    /// Whether this is a service table that no inclusion asks for by the name of its database.
    pub fn omits_service_table(&self, name @ (database, table): &Name) -> bool {
        let asks =
            |one: &TablePattern| one.database.literal().is_some() && one.matches(database, table);
        service_tables::contains(name) && !self.included.iter().any(asks)
    }

    /// Whether an inclusion matches the table.
    pub fn lists(&self, database: &str, table: &str) -> bool {
        self.included
            .iter()
            .any(|pattern| pattern.matches(database, table))
    }

    fn excludes(&self, database: &str, table: &str) -> bool {
        self.excluded
            .iter()
            .any(|pattern| pattern.covers(database, table))
    }
}

/// Returns the pattern for one table. It has a wildcard for each character that patterns cannot contain.
pub fn exact_pattern((database, table): &Name) -> String {
    format!("{}.{}", exact_name(database), exact_name(table))
}

fn exact_name(name: &str) -> String {
    let escaped = name
        .replace('\\', "\\\\")
        .replace('*', "\\*")
        .replace('%', "\\%")
        .replace(
            |c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER,
            "*",
        );
    identifier(&escaped)
}

impl TablePattern {
    fn text(&self) -> String {
        format!("{}.{}", self.database.filled("*"), self.table.filled("*"))
    }

    /// Returns the table, if the pattern has no wildcards.
    fn literal(&self) -> Option<Name> {
        Some((
            self.database.literal()?.into(),
            self.table.literal()?.into(),
        ))
    }

    fn new(database: Glob, table: Glob) -> TablePattern {
        TablePattern {
            database,
            table,
            ignores_case: false,
        }
    }

    fn ignore_case(&mut self) {
        self.database.make_lowercase();
        self.table.make_lowercase();
        self.ignores_case = true;
    }

    /// Returns the pattern for names that are known only in lower case.
    fn caseless(&self) -> TablePattern {
        let mut pattern = self.clone();
        pattern.ignore_case();
        pattern
    }

    fn matches_database(&self, database: &str) -> bool {
        self.database.matches(&self.fold(database))
    }

    fn matches(&self, database: &str, table: &str) -> bool {
        self.matches_database(database) && self.table.matches(&self.fold(table))
    }

    /// Whether it matches the table, or any table of which that may be a shadow table.
    fn covers(&self, database: &str, table: &str) -> bool {
        let table = self.fold(table);
        self.matches_database(database)
            && (shadow::originals(&table)
                .chain([&*table])
                .any(|name| self.table.matches(name))
                || shadow::is_truncated(&table, self.table.prefix()))
    }

    fn fold<'a>(&self, name: &'a str) -> Cow<'a, str> {
        match self.ignores_case {
            true => fold_case(name).into(),
            false => name.into(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::pattern::PATTERNS_MAX;
    use super::*;

    fn select(text: &str) -> Selection {
        text.parse().expect(text)
    }

    #[test]
    fn exclusions_override_inclusions() {
        let shop = select("shop.*, !shop.log*,crm.customers");
        assert!(shop.wants("shop", "orders") && shop.wants("crm", "customers"));
        assert!(!shop.wants("shop", "logs") && !shop.wants("crm", "orders"));
        assert!(
            shop.wants_some_of("shop") && shop.wants_some_of("crm") && !shop.wants_some_of("x")
        );
        assert!(select("").is_all() && select("").wants("any", "table"));
        let most = select("!mysql.%");
        assert!(most.wants("shop", "orders") && !most.wants_some_of("mysql"));
    }

    #[test]
    fn names_are_written_as_in_mysql() {
        for (pattern, matching, other) in [
            ("d.a*b%c", "a-b-b-c", "a-c"),
            ("d.ab*ba", "abba", "aba"),
            ("`d` . `a,b.c``;`", "a,b.c`;", "a"),
            ("`d`.`card%`", "cards", "car"),
            (r"d.a\_b\%", "a_b%", "a_bc"),
            (r"d\.a_b", "a_b", "axb"),
            ("d.order items", "order items", "order"),
            ("d.v1.2", "v1.2", "v1"),
            ("d.*\r\n! d.b\n", "a", "b"),
        ] {
            let selection = select(pattern);
            assert!(
                selection.wants("d", matching) && !selection.wants("d", other),
                "{pattern}"
            );
        }
    }

    #[test]
    fn pattern_that_would_not_mean_what_it_says_is_refused() {
        let many = "a.b,".repeat(PATTERNS_MAX + 1);
        for (patterns, hint) in [
            (
                &["shop", ".x", "shop.", "!", "a.b,c", "a.``"][..],
                "DATABASE.TABLE",
            ),
            (
                &[
                    "!a.b;", "!'a'.'b'", "!a.b?", "a.* !a.b", "a.b a.c", "a.`b`c",
                ],
                "commas",
            ),
            (&["!a.b.c"], "exclude_columns"),
            (&["a.*,-a.b", "a.*, ~a.b"], "with !"),
            (&["a.`b"], "not closed"),
            (&["!a.\u{fffd}rds", "!a.\u{1}"], "%25"),
            (&[many.as_str()], "too many"),
        ] {
            for text in patterns {
                let error = text.parse::<Selection>().expect_err(text).to_string();
                assert!(error.contains(hint), "{error}");
            }
        }
        for columns in ["email", "users.email", "!a.b.c", "a.b.c.d"] {
            assert!(select("").without_columns(columns).is_err(), "{columns}");
        }
    }

    #[test]
    fn case_is_ignored_as_on_the_source_and_exclusions_win_if_that_is_unknown() {
        for (folds_case, expected) in [
            (Some(true), [true, false]),
            (Some(false), [false, true]),
            (None, [false, false]),
        ] {
            let wants = |text| select(text).for_source(folds_case).wants("shop", "cards");
            assert_eq!(["Shop.Cards", "!Shop.Cards"].map(wants), expected);
        }
    }

    #[test]
    fn shadow_tables_have_the_privileges_of_their_table() {
        let columns = select("").without_columns("d.cards.PAN").expect("valid");
        for table in [
            "_cards_gho",
            "_cards_20261228120000_del",
            "_cards_new",
            "___cards_old",
        ] {
            assert!(!select("d.*,!d.cards").permits("d", table), "{table}");
            assert!(
                columns.excludes_column("d", table, "Pan")
                    && !columns.excludes_column("d", table, "id")
            );
        }
        let cards = select("d.cards");
        assert!(cards.permits("d", "_cards_gho") && !cards.wants("d", "_cards_gho"));
        assert!(!cards.permits("d", "cards_new") && !cards.permits("d", "_cards"));
        let long = "x".repeat(64);
        assert!(!select(&format!("!d.{long}")).permits("d", &format!("_{}_gho", &long[5..])));
    }

    #[test]
    fn only_named_and_disallowed_objects_exceed_the_privileges() {
        let outside = |wanted| select(wanted).outside_of(&select("shop.*, !shop.cards"));
        for allowed in ["", "*.cards", "shop.*", "shop.orders", "!crm.*"] {
            assert_eq!(outside(allowed), None, "{allowed}");
        }
        for forbidden in ["crm.*", "crm.customers", "shop.cards"] {
            assert_eq!(outside(forbidden).as_deref(), Some(forbidden));
        }
    }
}
