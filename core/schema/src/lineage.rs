//! Remembers where tables and columns get their values, so that a copy or an expression cannot reveal a
//! hidden column.
//!
//! Like [renames](super::renames), this belongs to names. These types are [stored](super::stored).

use kingbus_base::shared::{self, SharedMap};
use kingbus_base::sql::Token;
use serde::{Deserialize, Serialize};

use super::cursor::Cursor;
use super::{Author, Ddl, DdlKind, Name, Renames, Statement, fold_case};

/// Beyond this, the oldest tenth is forgotten, copies first.
pub(crate) const ORIGINS_MAX: usize = 4_000_000;

/// What may precede the name of a column in a clause of `ALTER TABLE`.
const VERBS: [&str; 8] = [
    "ADD COLUMN",
    "ADD",
    "MODIFY COLUMN",
    "MODIFY",
    "ALTER COLUMN",
    "ALTER",
    "CHANGE COLUMN",
    "CHANGE",
];

/// The usual defaults that look like the name of a column.
const CONSTANTS: [&str; 4] = ["NULL", "TRUE", "FALSE", "CURRENT_TIMESTAMP"];

/// Each origin with its first transaction, by the name of the table in lower case.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lineage(SharedMap<(Name, Origin), u64>);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The table was created `LIKE` this one, a tool fills it from there, or they have exchanged a partition.
    Copy(Name),
    /// A column is generated from another, or has it in its default. Both are in lower case.
    Input { column: String, input: String },
}

impl Lineage {
    /// Records the origins in DDL, even if the rest of it is not understood.
    pub(crate) fn follow(&mut self, number: u64, ddl: &Ddl<'_>) {
        match ddl {
            Ddl::Create {
                table,
                like: Some(original),
                ..
            } => {
                self.add(number, table, Origin::Copy(original.clone()));
            }
            Ddl::CopyTrigger { table, copy } => self.add(number, copy, Origin::Copy(table.clone())),
            Ddl::Rows(DdlKind::ExchangePartition, tables) => {
                let [a, b] = &tables[..] else { return };
                self.add(number, a, Origin::Copy(b.clone()));
                self.add(number, b, Origin::Copy(a.clone()));
            }
            Ddl::Create { table, body, .. } => self.add_columns(number, table, *body),
            Ddl::Alter { table, clauses, .. } => {
                for column in clauses.list().flat_map(defined_columns) {
                    self.add_inputs(number, table, column);
                }
            }
            _ => {}
        }
    }

    /// Takes what follows the name in a `CREATE TABLE`.
    pub(crate) fn add_columns(&mut self, number: u64, table: &Name, mut body: Cursor<'_>) {
        for column in body.group().into_iter().flat_map(Cursor::list) {
            self.add_inputs(number, table, column);
        }
    }

    pub(crate) fn extend(&mut self, other: &Lineage) {
        if self.0.is_empty() || self.0.ptr_eq(&other.0) {
            return self.clone_from(other);
        }
        for ((table, origin), number) in other.0.iter() {
            self.add(*number, table, origin.clone());
        }
    }

    /// Returns the origins of a table and its columns up to transaction `number`.
    pub(crate) fn of<'a>(
        &'a self,
        table: &Name,
        number: u64,
    ) -> impl Iterator<Item = (&'a Origin, u64)> + use<'a> {
        let table = folded(table);
        self.0
            .range((table.clone(), Origin::Copy(Name::default()))..)
            .take_while(move |((name, _), _)| *name == table)
            .filter(move |(_, from)| **from <= number)
            .map(|((_, origin), from)| (origin, *from))
    }

    /// Returns the first transaction of an origin.
    pub(crate) fn since(&self, table: &Name, origin: Origin) -> Option<u64> {
        self.0.get(&(folded(table), origin)).copied()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.size()
    }

    pub(crate) fn renumber(&mut self, renumbered: impl Fn(u64) -> u64) {
        let entries = self.0.iter();
        self.0 = entries
            .map(|(key, number)| (key.clone(), renumbered(*number)))
            .collect();
    }

    pub(crate) fn retain(&mut self, is_needed: impl Fn(&Name) -> bool) {
        shared::retain(&mut self.0, |(table, _), _| is_needed(table));
    }

    /// Forgets all but the newest `count` of the origins that are `selected`.
    pub(crate) fn keep_newest(&mut self, count: usize, selected: impl Fn(&Name, &Origin) -> bool) {
        let entries = self
            .0
            .iter()
            .filter(|((table, origin), _)| selected(table, origin));
        let mut numbers = Vec::from_iter(entries.map(|(_, number)| *number));
        numbers.sort_unstable();
        if let Some(&last) = numbers.iter().nth_back(count) {
            shared::retain(&mut self.0, |(table, origin), number| {
                *number > last || !selected(table, origin)
            });
        }
    }

    /// Takes the definition of a column, from its name on.
    fn add_inputs(&mut self, number: u64, table: &Name, mut at: Cursor<'_>) {
        let Some(column) = at.unqualified().map(fold_case) else {
            return;
        };
        // `CREATE TABLE ... SELECT` names a column after its expression.
        if column.contains(['(', '+', '*', '/', '|', '>']) {
            let words = column.split(|c: char| !c.is_alphanumeric() && !"_$".contains(c));
            for input in words.filter(|word| !word.is_empty()).map(str::to_owned) {
                let column = column.clone();
                self.add(number, table, Origin::Input { column, input });
            }
        }
        while !at.0.is_empty() {
            if !at.take_any(&["AS", "DEFAULT"]) {
                at.pass();
                continue;
            }
            // MariaDB also takes a function call or a column without parentheses.
            let start = at.0;
            if at.group().is_none() && at.pass() {
                at.group();
            }
            for input in names_in(&start[..start.len().saturating_sub(at.0.len())]) {
                let column = column.clone();
                self.add(number, table, Origin::Input { column, input });
            }
        }
    }

    pub(crate) fn add(&mut self, number: u64, table: &Name, origin: Origin) {
        let key = (folded(table), origin);
        if self.0.get(&key).is_some_and(|first| *first <= number) {
            return;
        }
        self.0.insert_mut(key, number);
        if self.len() > ORIGINS_MAX {
            let all = self.0.clone();
            let mut entries = Vec::from_iter(&all);
            entries.sort_by_key(|((_, origin), number)| {
                (matches!(origin, Origin::Input { .. }), **number)
            });
            for (key, _) in &entries[..ORIGINS_MAX / 10] {
                self.0.remove_mut(*key);
            }
        }
    }
}

impl Renames {
    /// Records the inputs of the columns in the result of `SHOW CREATE TABLE`.
    pub fn note_expressions(&mut self, table: &Name, text: &str) {
        let statement = Statement {
            text: text.into(),
            author: Author::Server,
            ..Statement::default()
        };
        if let Ddl::Create { body, .. } = Ddl::parse(&statement.tokens(), &table.0) {
            self.lineage.add_columns(0, table, body);
        }
    }
}

/// Returns the columns that a clause of `ALTER TABLE` defines, each from its name on.
fn defined_columns(mut clause: Cursor<'_>) -> Vec<Cursor<'_>> {
    let has_old_name = clause.sees(&["CHANGE"]);
    if !clause.take_any(&VERBS) {
        return Vec::new();
    }
    clause.take_any(&["IF NOT EXISTS", "IF EXISTS"]);
    if has_old_name {
        clause.unqualified();
    }
    match clause.group() {
        Some(list) => list.list().collect(),
        None => vec![clause],
    }
}

/// Returns all that may name a column in an expression. A keyword among them matches no rule.
fn names_in<'a>(expression: &'a [Token<'_>]) -> impl Iterator<Item = String> + 'a {
    expression.iter().enumerate().filter_map(|(at, token)| {
        let is_prefix = matches!(
            expression.get(at + 1),
            Some(Token::Symbol('(') | Token::Text(_) | Token::Bytes(_))
        );
        match token {
            Token::Name(name) => Some(fold_case(name)),
            Token::Word(word) if !is_prefix && !CONSTANTS.iter().any(|one| token.is(one)) => {
                Some(fold_case(word))
            }
            _ => None,
        }
    })
}

pub(crate) fn folded((database, table): &Name) -> Name {
    (fold_case(database), fold_case(table))
}

#[cfg(test)]
mod tests {

    use crate::merge::tests::{ddl, name, tracked};
    use crate::{History, Selection};

    fn history_after(script: &str) -> History {
        let mut history = tracked(&[("t", "id INT, secret TEXT, old TEXT AS (lower(`secret`))")]);
        for (number, text) in (12..).zip(script.split("; ")) {
            ddl(&mut history, number, text);
        }
        history.reloaded(6)
    }

    fn hides(mut selection: Selection, history: &History, table: &str, column: &str) -> bool {
        selection.follow_renames(history.renames(), u64::MAX);
        selection.excludes_column("d", table, column)
    }

    #[test]
    fn value_stays_hidden_in_copies_and_expressions() {
        for (script, table, column) in [
            ("ALTER TABLE t COMMENT ''", "t", "old"),
            (
                "ALTER TABLE t ADD x TEXT AS (LOWER(Secret)) VIRTUAL INVISIBLE",
                "t",
                "x",
            ),
            (
                "ALTER TABLE t ADD (a INT, x NOVELTY GENERATED ALWAYS AS (old))",
                "t",
                "x",
            ),
            (
                "ALTER TABLE t ADD x TEXT DEFAULT (secret->>'$.a')",
                "t",
                "x",
            ),
            (
                "ALTER TABLE t ADD x TEXT; ALTER TABLE t ALTER x SET DEFAULT md5(secret)",
                "t",
                "x",
            ),
            (
                "ALTER TABLE t ADD y TEXT; ALTER TABLE t CHANGE y x TEXT DEFAULT secret",
                "t",
                "x",
            ),
            (
                "ALTER TABLE t RENAME COLUMN old TO x; RENAME TABLE t TO u",
                "u",
                "x",
            ),
            (
                "ALTER TABLE t CHANGE secret s TEXT; ALTER TABLE t ADD x TEXT AS (s)",
                "t",
                "x",
            ),
            (
                "CREATE DEFINER=`a`@`%` TRIGGER `pt_osc_d_t_del` AFTER DELETE ON `d`.`t` FOR EACH ROW \
                 DELETE IGNORE FROM `d`.`u` WHERE id = OLD.id",
                "u",
                "secret",
            ),
            ("CREATE TABLE u LIKE t; CREATE TABLE v (LIKE u)", "v", "old"),
            (
                "CREATE TABLE lhmn_t (id INT, secret TEXT)",
                "lhmn_t",
                "secret",
            ),
            (
                "CREATE TABLE _t_new (id INT, secret TEXT, x TEXT AS (secret))",
                "_t_new",
                "x",
            ),
        ] {
            let history = history_after(script);
            let selection = Selection::default()
                .without_columns("d.t.secret")
                .expect("valid");
            assert!(
                hides(selection.clone(), &history, table, column),
                "{script}"
            );
            assert!(!hides(selection, &history, table, "id"), "{script}");
        }
    }

    #[test]
    fn rule_for_the_new_name_of_an_input_applies() {
        let history = history_after("ALTER TABLE t RENAME COLUMN secret TO s");
        let selection = Selection::default()
            .without_columns("d.t.s")
            .expect("valid");
        assert!(hides(selection, &history, "t", "old"));
    }

    #[test]
    fn listed_column_may_be_computed_from_an_unlisted_one_but_not_from_a_hidden_one() {
        let history = history_after("CREATE TABLE u LIKE t");
        let listing = |patterns| Selection::default().only_columns(patterns).expect("valid");
        assert!(!hides(
            listing("d.t.id,d.u.secret"),
            &history,
            "u",
            "secret"
        ));
        assert!(hides(listing("d.t.id"), &history, "u", "secret"));
        assert!(!hides(listing("d.t.old"), &history, "t", "old"));
        assert!(hides(listing("d.t.o*"), &history, "t", "old"));
        let mut masked = listing("d.t.old")
            .with_masks("d.t.secret=x", "")
            .expect("valid");
        masked.follow_renames(history.renames(), u64::MAX);
        assert_eq!(
            masked.inherited_from(&name("t"), "old").as_deref(),
            Some("d.t.secret")
        );
    }

    #[test]
    fn history_of_version_5_has_to_be_read_again() {
        let history = history_after("ALTER TABLE t COMMENT ''");
        let older = history.reloaded(4);
        assert!(!history.lacks_lineage && older.lacks_lineage);
    }
}
