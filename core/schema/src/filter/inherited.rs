//! Extends exclusions and column rules to tables that may have the same data under another name.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::columns::ColumnRule;
use super::{Selection, TablePattern, Treatment, shadow};
use crate::lineage::folded;
use crate::provenance::Fact;
use crate::{Name, Renames};

impl Selection {
    /// Applies the renames and copies that are known at transaction `number`.
    pub fn follow_renames(&mut self, renames: &Renames, number: u64) {
        if self.has_exclusions() {
            if !self.renames.shares_renames(renames) {
                self.successors = Arc::new(renames.successors());
            }
            self.renames.clone_from(renames);
            self.renamed_until = number;
        }
    }

    /// Returns the excluded table that this one was renamed or copied from, or will be renamed to, unless
    /// the inclusions ask for it in spite of that.
    pub fn excluded_relative(&self, table: &Name) -> Option<Name> {
        if self.excluded.is_empty() || self.confirms(table) {
            return None;
        }
        let ancestor = self.excluded_ancestor(table, self.renamed_until);
        if ancestor.is_some() || self.names_table(table) {
            return ancestor;
        }
        self.excluded_successor(table)
    }

    /// Whether a table is named although a wildcard selects it. Otherwise, its name may have been listed
    /// for an earlier table.
    fn confirms(&self, table: &Name) -> bool {
        let is_wildcard =
            |one: &TablePattern| one.literal().is_none() && one.matches(&table.0, &table.1);
        self.names_table(table) && self.included.iter().any(is_wildcard)
    }

    /// Returns the excluded table that has taken this one's place or exchanged a partition with it, if this
    /// one was permitted until then. Its readers would not notice that they no longer get its rows.
    pub fn displaced_by(&self, table: &Name) -> Option<Name> {
        if self.excluded.is_empty() || self.confirms(table) || !self.wants(&table.0, &table.1) {
            return None;
        }
        let excluded = self.excluded_ancestor(table, self.renamed_until)?;
        let parents = self.renames.parents(table, self.renamed_until);
        let exchanges = parents.filter(|(other, number)| {
            let mut origins = self.renames.parents(other, *number);
            origins.any(|(origin, _)| folded(origin) == folded(table))
        });
        let departures = self.successors_of(table).map(|(_, number)| *number);
        let first = exchanges
            .map(|(_, number)| number)
            .chain(departures)
            .min()?;
        let was_permitted = self
            .excluded_ancestor(table, first.saturating_sub(1))
            .is_none();
        was_permitted.then_some(excluded)
    }

    fn excluded_ancestor(&self, table: &Name, until: u64) -> Option<Name> {
        let mut seen = BTreeSet::from([table]);
        let mut pending = vec![table];
        while let Some(name) = pending.pop() {
            for (parent, _) in self.renames.parents(name, until) {
                let is_shadow = shadow::originals(&parent.1).any(|original| original == name.1)
                    || shadow::is_truncated(&parent.1, &name.1);
                if self.excludes(&parent.0, &parent.1) && !is_shadow {
                    return Some(parent.clone());
                }
                if seen.insert(parent) {
                    pending.push(parent);
                }
            }
        }
        None
    }

    /// A pattern such as `*_old` is for what migrations leave behind, which was wanted until then. So
    /// were the rows of a table that another one replaces under its name.
    fn excluded_successor(&self, table: &Name) -> Option<Name> {
        let mut parents = self.renames.parents(table, u64::MAX);
        if parents.any(|(_, from)| from > self.renamed_until) {
            return None;
        }
        self.names_after(table, self.renamed_until)
            .into_iter()
            .skip(1)
            .find(|later| {
                self.excluded.iter().any(|pattern| {
                    (pattern.table.literal().is_some() || pattern.table.matches_all())
                        && pattern.caseless().matches(&later.0, &later.1)
                })
            })
    }

    /// Returns the strictest rule for a name that one of these columns or their table gets later, also in a
    /// table that theirs has split off from. It comes with that name.
    pub(super) fn later_rule(
        &self,
        table: &Name,
        columns: &[&String],
    ) -> Option<(&Treatment, String)> {
        let mut found = Vec::new();
        for (tables, after) in self.later_relatives(table) {
            let later = |column: &&String| self.renames.later_column_names(&tables, column, after);
            let names = BTreeSet::from_iter(columns.iter().flat_map(later));
            // The rules for the first table under these names have been applied already.
            let is_renamed = |name: &String| !columns.contains(&name);
            for rule in self.hiding_rules() {
                let Some(name) = names.iter().find(|name| rule.column.matches(name)) else {
                    continue;
                };
                let pattern = rule.table.caseless();
                let mut tables = tables.iter().skip(usize::from(!is_renamed(name)));
                if let Some((database, table)) = tables.find(|one| pattern.covers(&one.0, &one.1)) {
                    found.push((&rule.treatment, format!("{database}.{table}.{name}")));
                }
            }
        }
        found.into_iter().max()
    }

    /// Returns the [later names](Self::names_after) of a table, and those of each table that it was
    /// renamed or copied from or is a shadow table of, each with the transaction after which they count.
    pub(super) fn later_relatives(&self, table: &Name) -> Vec<(Vec<Name>, u64)> {
        let mut starts = vec![(table.clone(), self.renamed_until)];
        let mut next = 0;
        while let Some((name, after)) = starts.get(next).cloned() {
            let parents = self.renames.parents(&name, self.renamed_until);
            let parents = parents.map(|(parent, from)| (parent.clone(), from.saturating_sub(1)));
            let originals =
                shadow::originals(&name.1).map(|table| ((name.0.clone(), table.into()), after));
            for (relative, after) in parents.chain(originals) {
                if starts.iter().all(|(known, _)| *known != relative) {
                    starts.push((relative, after));
                }
            }
            next += 1;
        }
        let starts = starts.into_iter();
        starts
            .map(|(name, after)| (self.names_after(&name, after), after))
            .collect()
    }

    /// Returns the rules of older tables that also apply to this one's columns of the same name. The binlog
    /// does not say where the rows of a new table come from.
    pub(super) fn namesake_rules<'a>(
        &'a self,
        table: &Name,
    ) -> impl Iterator<Item = &'a ColumnRule> + use<'a> {
        let created = self.renames.since(table, Fact::Created);
        let created = created.filter(|_| !self.names_table(table));
        self.hiding_rules().filter(move |rule| {
            let ruled = rule.table.literal();
            let ruled = ruled.and_then(|name| self.renames.since(&name, Fact::Created));
            ruled < created && !rule.column.matches_all()
        })
    }

    /// Returns the names that the column of a rule without wildcards has been renamed to.
    pub(super) fn later_names_of(&self, rule: &ColumnRule) -> BTreeSet<String> {
        let Some((table, column)) = rule.table.literal().zip(rule.column.literal()) else {
            return BTreeSet::new();
        };
        self.renames
            .later_column_names(&self.names_after(&table, 0), column, 0)
    }

    /// Whether no column that has had this name is hidden, even under a later name.
    pub fn was_always_visible(&self, table: &Name, column: &str) -> bool {
        let tables = Vec::from_iter(self.renames.former_names(table, u64::MAX).tables);
        let names = self.renames.later_column_names(&tables, column, 0);
        (names.iter()).all(|name| *self.treatment(table, name) == Treatment::Include)
    }

    /// Whether a table's columns get the rules of other tables by their names.
    pub fn may_inherit_by_name(&self, table: &Name) -> bool {
        self.has_column_rules() && self.namesake_rules(table).next().is_some()
    }

    /// Returns a table's name, followed by those that it is renamed to after transaction `after`.
    fn names_after(&self, table: &Name, after: u64) -> Vec<Name> {
        let mut names = vec![(table, after)];
        let mut next = 0;
        while let Some(&(name, after)) = names.get(next) {
            for (later, from) in self.successors_of(name).filter(|(_, from)| *from > after) {
                if names.iter().all(|(known, _)| *known != later) {
                    names.push((later, *from));
                }
            }
            next += 1;
        }
        names.into_iter().map(|(name, _)| name.clone()).collect()
    }

    fn successors_of<'a>(
        &'a self,
        table: &Name,
    ) -> impl Iterator<Item = &'a (Name, u64)> + use<'a> {
        self.successors.get(&folded(table)).into_iter().flatten()
    }

    pub(super) fn hiding_rules(&self) -> impl Iterator<Item = &ColumnRule> {
        self.columns
            .iter()
            .filter(|rule| rule.treatment != Treatment::Include)
    }

    /// Whether an inclusion without wildcards asks for this table.
    pub fn names_table(&self, (database, table): &Name) -> bool {
        let names = |one: &TablePattern| one.literal().is_some() && one.matches(database, table);
        self.included.iter().any(names)
    }
}

#[cfg(test)]
mod tests {
    use crate::merge::tests::{ddl, name, read, tracked};
    use crate::{Author, History, Selection, Statement};

    /// A statement that ends with `SELECT` stands for the text that the server logs for it, and one with
    /// backticks for a dump.
    fn history_after(script: &str) -> History {
        let mut history = tracked(&[
            ("cards", "id INT PRIMARY KEY, pan TEXT, holder TEXT"),
            ("orders", "id INT PRIMARY KEY, pan TEXT, item TEXT"),
        ]);
        for (number, text) in (12..).zip(script.split_terminator("; ")) {
            let statement = Statement {
                database: "d".into(),
                text: text.trim_end_matches(" SELECT").into(),
                is_filled: text.ends_with(" SELECT"),
                author: if text.contains('`') {
                    Author::Either
                } else {
                    Author::Client
                },
                ..Statement::default()
            };
            history.track(number, &statement);
        }
        history.reloaded(8)
    }

    fn selection(tables: &str, columns: &str, history: &History, number: u64) -> Selection {
        let tables: Selection = tables.parse().expect("valid");
        let mut selection = tables.without_columns(columns).expect("valid");
        selection.follow_renames(history.renames(), number);
        selection
    }

    #[test]
    fn new_table_hides_a_column_with_the_name_of_a_hidden_one() {
        for (script, table, is_hidden) in [
            ("CREATE TABLE x (total INT, Pan TEXT)", "x", true),
            ("CREATE TABLE _x_old (pan TEXT)", "_x_old", true),
            ("CREATE TABLE y (pan TEXT); RENAME TABLE y TO x", "x", true),
            (
                "CREATE TABLE y (pan TEXT); CREATE TABLE x LIKE y",
                "x",
                true,
            ),
            (
                "CREATE TABLE y (pan TEXT); ALTER TABLE y CHANGE pan PAN INT",
                "y",
                true,
            ),
            ("CREATE TABLE named (pan TEXT)", "named", false),
            ("", "orders", false),
            ("CREATE TABLE x LIKE orders", "x", false),
            ("RENAME TABLE orders TO x", "x", false),
            (
                "DROP TABLE orders; CREATE TABLE orders (pan TEXT)",
                "orders",
                false,
            ),
            (
                "CREATE TABLE y (pan TEXT); RENAME TABLE orders TO x, y TO orders",
                "orders",
                false,
            ),
            ("CREATE TABLE _orders_new (pan TEXT)", "_orders_new", false),
        ] {
            let rules = selection(
                "d.*,d.named",
                "d.cards.pan",
                &history_after(script),
                u64::MAX,
            );
            assert_eq!(
                rules.excludes_column("d", table, "pan"),
                is_hidden,
                "{script}"
            );
            assert!(!rules.excludes_column("d", table, "total"), "{script}");
        }
    }

    #[test]
    fn table_that_is_older_than_the_hidden_one_is_no_copy_of_it() {
        let history =
            history_after("CREATE TABLE a (x INT); CREATE TABLE b (x INT); CREATE TABLE c (x INT)");
        let rules = selection("", "d.b.x", &history, u64::MAX);
        assert!(!rules.excludes_column("d", "a", "x") && rules.excludes_column("d", "c", "x"));
    }

    #[test]
    fn table_that_appears_without_ddl_is_new() {
        let mut history = tracked(&[("cards", "pan TEXT")]);
        history.reject(12, &name("written"));
        read(
            &mut history,
            13,
            &[("cards", "pan TEXT"), ("idle", "pan TEXT")],
        );
        let rules = selection("", "d.cards.pan", &history, u64::MAX);
        assert!(rules.excludes_column("d", "written", "pan"));
        assert!(rules.excludes_column("d", "idle", "pan"));
    }

    #[test]
    fn exclusion_follows_an_unlogged_rename() {
        for is_written in [false, true] {
            let mut history = tracked(&[("cards", "id INT, pan TEXT"), ("orders", "id INT")]);
            if is_written {
                history.reject(12, &name("x"));
            }
            read(
                &mut history,
                20,
                &[("x", "id INT, pan TEXT"), ("orders", "id INT")],
            );
            let rules = selection("!d.cards", "", &history, if is_written { 12 } else { 21 });
            let excluded = ["x", "orders"].map(|table| rules.excluded_relative(&name(table)));
            assert_eq!(excluded, [Some(name("cards")), None]);
        }
    }

    #[test]
    fn new_table_hides_a_column_with_a_later_name_of_a_hidden_one() {
        let history =
            history_after("ALTER TABLE cards CHANGE pan digits TEXT; CREATE TABLE x (digits TEXT)");
        assert!(
            selection("", "d.cards.pan", &history, u64::MAX).excludes_column("d", "x", "digits")
        );
    }

    #[test]
    fn column_list_covers_a_table_that_is_created_from_a_query() {
        let history = history_after("CREATE TABLE x (id INT, holder TEXT) SELECT");
        let mut rules = Selection::default()
            .only_columns("d.cards.id")
            .expect("valid");
        rules.follow_renames(history.renames(), u64::MAX);
        assert!(
            rules.excludes_column("d", "x", "holder") && !rules.excludes_column("d", "x", "id")
        );
    }

    #[test]
    fn exclusion_follows_renames_and_copies_but_not_a_cutover() {
        for (script, table, is_hidden) in [
            ("RENAME TABLE cards TO x", "x", true),
            ("ALTER TABLE cards RENAME y; RENAME TABLE y TO x", "x", true),
            (
                "CREATE TABLE y LIKE cards; CREATE TABLE x LIKE y",
                "x",
                true,
            ),
            (
                "RENAME TABLE cards TO _cards_del; RENAME TABLE _cards_del TO x",
                "x",
                true,
            ),
            (
                "CREATE TABLE x (id INT, pan TEXT, holder TEXT, n INT) SELECT",
                "x",
                true,
            ),
            ("CREATE TABLE x (holder TEXT) SELECT", "x", true),
            (
                "CREATE TABLE `x` (id INT, pan TEXT, holder TEXT)",
                "x",
                true,
            ),
            ("CREATE TABLE `x` (id INT, pan TEXT)", "x", false),
            ("CREATE TABLE x (id INT) SELECT", "x", false),
            ("CREATE TABLE x (holder TEXT, at DATE) SELECT", "x", true),
            (
                "CREATE TABLE y (id INT, holder TEXT) SELECT; CREATE TABLE x (id INT) SELECT",
                "x",
                false,
            ),
            (
                "CREATE TABLE cards_2 (id INT, pan TEXT, holder TEXT, at DATE)",
                "cards_2",
                true,
            ),
            (
                "CREATE TABLE old_cards (holder TEXT, id INT, pan TEXT)",
                "old_cards",
                true,
            ),
            (
                "CREATE TABLE cards_part (id INT, pan TEXT)",
                "cards_part",
                true,
            ),
            (
                "CREATE TABLE cards_used (id INT, at DATE)",
                "cards_used",
                false,
            ),
            ("CREATE TABLE x (id INT, item TEXT) SELECT", "x", false),
            ("RENAME TABLE cards TO named", "named", false),
            ("RENAME TABLE orders TO x, tmp TO orders", "orders", true),
            (
                "RENAME TABLE orders TO x; RENAME TABLE tmp TO orders",
                "orders",
                true,
            ),
            (
                "DROP TABLE orders; RENAME TABLE _orders_new TO orders",
                "orders",
                false,
            ),
        ] {
            let tables = "d.*,d.named,!d.cards,!d.tmp*,!*._*_new";
            let rules = selection(tables, "", &history_after(script), u64::MAX);
            assert_eq!(!rules.permits("d", table), is_hidden, "{script}");
        }
    }

    #[test]
    fn excluded_table_stays_hidden_when_it_takes_the_place_of_another() {
        let cutover = "RENAME TABLE cards TO old, orders TO cards";
        let rollback = format!("{cutover}; RENAME TABLE cards TO orders, old TO cards");
        let exchange = "ALTER TABLE orders EXCHANGE PARTITION p0 WITH TABLE cards";
        let made_like_it = "DROP TABLE cards; CREATE TABLE cards LIKE orders";
        let replace = "RENAME TABLE orders TO x, cards TO orders";
        for script in [
            "RENAME TABLE cards TO x, orders TO cards, x TO orders",
            &rollback,
            "RENAME TABLE cards TO y; RENAME TABLE orders TO x, y TO orders",
            exchange,
            "ALTER TABLE cards EXCHANGE PARTITION p0 WITH TABLE orders",
            replace,
            "RENAME TABLE orders TO x; CREATE TABLE orders LIKE cards",
            "DROP TABLE cards; RENAME TABLE orders TO cards; RENAME TABLE cards TO orders",
            "RENAME TABLE cards TO _orders_new; RENAME TABLE orders TO x, _orders_new TO orders",
            &format!("{made_like_it}; {replace}"),
            &format!("{made_like_it}; {exchange}"),
        ] {
            let history = history_after(script);
            for tables in ["!d.cards", "!d.card*", "d.orders,!d.cards"] {
                let rules = selection(tables, "", &history, u64::MAX);
                assert!(!rules.permits("d", "orders"), "{script}");
                assert!(
                    rules.displaced_by(&name("orders")).is_some(),
                    "{tables}: {script}"
                );
            }
            let named = selection("d.*,d.orders,!d.cards", "", &history, u64::MAX);
            assert!(named.permits("d", "orders"), "{script}");
        }
    }

    #[test]
    fn listed_name_is_no_consent_to_an_excluded_table_that_gets_it() {
        let history = history_after("DROP TABLE orders; RENAME TABLE cards TO orders");
        let permits = |tables| selection(tables, "", &history, u64::MAX).permits("d", "orders");
        assert!(!permits("d.orders,!d.cards") && permits("d.orders,d.orders*,!d.cards"));
    }

    #[test]
    fn copy_that_was_never_permitted_has_not_been_displaced() {
        for script in [
            "RENAME TABLE cards TO x",
            "CREATE TABLE x LIKE cards; RENAME TABLE x TO y; CREATE TABLE x LIKE cards",
            "CREATE TABLE x LIKE cards; ALTER TABLE cards EXCHANGE PARTITION p0 WITH TABLE x",
        ] {
            let rules = selection("!d.cards", "", &history_after(script), u64::MAX);
            assert!(!rules.permits("d", "x"), "{script}");
            assert_eq!(rules.displaced_by(&name("x")), None, "{script}");
        }
    }

    #[test]
    fn reused_name_of_a_column_that_is_hidden_now_was_not_always_visible() {
        let history = history_after("ALTER TABLE cards CHANGE holder secret TEXT, ADD holder TEXT");
        let rules = selection("", "d.cards.secret", &history, u64::MAX);
        assert!(!rules.excludes_column("d", "cards", "holder"));
        assert!(!rules.was_always_visible(&name("cards"), "holder"));
        assert!(rules.was_always_visible(&name("cards"), "id"));
    }

    #[test]
    fn column_that_is_named_after_an_expression_hides_its_inputs() {
        let history = history_after("CREATE TABLE x (`upper(pan)` TEXT, `pan size` INT) SELECT");
        let rules = selection("", "d.cards.pan", &history, u64::MAX);
        assert!(rules.excludes_column("d", "x", "upper(pan)"));
        assert!(!rules.excludes_column("d", "x", "pan size"));
    }

    #[test]
    fn rules_cover_earlier_names() {
        let cutover = "ALTER TABLE _cards_gho CHANGE pan secret TEXT; \
                       RENAME TABLE cards TO _cards_del, _cards_gho TO cards";
        for (script, rule) in [
            (
                "ALTER TABLE cards RENAME COLUMN pan TO secret",
                "d.cards.secret",
            ),
            ("RENAME TABLE cards TO X", "d.X.pan"),
            (
                "ALTER TABLE cards CHANGE pan a TEXT, RENAME x; ALTER TABLE x CHANGE a secret TEXT",
                "d.x.secret",
            ),
            (cutover, "d.cards.secret"),
        ] {
            let history = history_after(script);
            for number in [11, 11 + u64::from(script == cutover)] {
                let rules = selection("", rule, &history, number);
                assert!(rules.may_exclude_columns("d", "cards"), "{script}");
                assert!(rules.excludes_column("d", "cards", "pan"), "{script}");
                assert!(!rules.excludes_column("d", "cards", "holder"), "{script}");
                assert!(!rules.excludes_column("d", "orders", "pan"), "{script}");
            }
        }
        let history = history_after("RENAME TABLE cards TO cards_old");
        assert!(!selection("!d.cards_old", "", &history, 11).permits("d", "cards"));
        assert!(selection("!d.*_old", "", &history, 11).permits("d", "cards"));
        let history = history_after("RENAME TABLE cards TO cards_old, orders TO cards");
        assert!(selection("!d.cards_old", "", &history, 11).permits("d", "cards"));
    }

    #[test]
    fn rule_for_a_later_name_covers_earlier_copies_and_expressions() {
        let history = history_after(
            "ALTER TABLE cards ADD login TEXT AS (lower(pan)); CREATE TABLE copy LIKE cards; \
             ALTER TABLE cards DROP login; ALTER TABLE cards RENAME COLUMN pan TO secret, RENAME vault",
        );
        for (number, table, column) in [
            (12, "cards", "login"),
            (20, "copy", "pan"),
            (20, "copy", "login"),
        ] {
            let rules = selection("", "d.vault.secret", &history, number);
            assert!(rules.may_exclude_columns("d", table), "{table}");
            assert!(
                rules.excludes_column("d", table, column),
                "{table}.{column}"
            );
            assert!(!rules.excludes_column("d", table, "holder"), "{table}");
        }
    }

    #[test]
    fn rule_covers_the_name_before_an_unlogged_rename_but_not_a_reused_one() {
        let mut history = tracked(&[("t", "id INT, tax_id TEXT")]);
        read(&mut history, 20, &[("t", "id INT, ssn TEXT")]);
        assert!(selection("", "d.t.ssn", &history, 15).excludes_column("d", "t", "tax_id"));
        ddl(
            &mut history,
            22,
            "ALTER TABLE t RENAME COLUMN id TO secret, ADD id INT",
        );
        assert!(!selection("", "d.t.secret", &history, 23).excludes_column("d", "t", "id"));
    }
}
