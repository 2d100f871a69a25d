//! Remembers which tables were created and which tables and columns were dropped. A new table may be a copy
//! of one with hidden data, and a pattern for something that was dropped is not misspelled.
//!
//! These facts are stored in the [lineage](super::lineage) as inputs of the column without a name, which
//! no table has and cluster version 6 therefore ignores.

use std::collections::{BTreeMap, BTreeSet};

use super::cursor::Cursor;
use super::filter::shadow;
use super::history::State;
use super::lineage::{Origin, folded};
use super::{
    Author, Ddl, DdlKind, Definition, History, Name, Renames, Statement, fold_case,
    is_system_database,
};

/// Limit on the tables that a new one is taken to copy.
pub(crate) const ORIGINALS_MAX: usize = 64;

/// More tables with the same columns are shards or periods rather than copies, and a column of more tables
/// says nothing about where its values are from.
pub(crate) const TWINS_MAX: usize = 8;

/// Limit on the tables of a database that are compared with each new one.
pub(crate) const COMPARED_MAX: usize = 10_000;

/// If none of this many tables of a database has a definition, the account cannot see it.
const SAMPLED_MAX: usize = 100;

/// Limit on the facts about tables that are gone, each of which has up to three.
const GONE_MAX: usize = 2_000;

#[derive(Clone, Copy)]
pub(crate) enum Fact<'a> {
    /// The name is new, and the table's rows can come from anywhere.
    Created,
    /// Its rows were the first sign of the table.
    Unlogged,
    /// Of a database, the name of the table is empty.
    Dropped,
    /// In lower case.
    DroppedColumn(&'a str),
    /// The transaction keeps repetitions apart. The column is in lower case.
    Vanished(Vanishing, u64, &'a str),
}

/// What is known about a column that has vanished without DDL in the binlog.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Vanishing {
    Noticed,
    Confirmed,
}

impl Vanishing {
    /// Reads a [`Fact::Vanished`], and returns its column too.
    pub(crate) fn parse(origin: &Origin) -> Option<(Vanishing, &str)> {
        let Origin::Input { column, input } = origin else {
            return None;
        };
        let (word, rest) = input.split_once(' ').filter(|_| column.is_empty())?;
        let mut kinds = [Vanishing::Noticed, Vanishing::Confirmed].into_iter();
        let kind = kinds.find(|kind| kind.word() == word)?;
        Some((kind, rest.split_once(' ')?.1.strip_suffix(' ')?))
    }

    fn word(self) -> &'static str {
        match self {
            Vanishing::Noticed => "vanished",
            Vanishing::Confirmed => "confirmed",
        }
    }
}

impl Fact<'_> {
    /// The name of a column cannot end with a space.
    fn stored(self) -> Origin {
        let input = match self {
            Fact::Created => "created ".to_owned(),
            Fact::Unlogged => "unlogged ".to_owned(),
            Fact::Dropped => "dropped ".to_owned(),
            Fact::DroppedColumn(column) => format!("dropped {column} "),
            Fact::Vanished(kind, number, column) => format!("{} {number} {column} ", kind.word()),
        };
        Origin::Input {
            column: String::new(),
            input,
        }
    }
}

impl Renames {
    /// Records what DDL creates and drops. `before` does not have the statement yet.
    pub fn follow_tables(
        &mut self,
        number: u64,
        ddl: &Ddl<'_>,
        statement: &Statement<'_>,
        before: &History,
    ) {
        match ddl {
            Ddl::Create {
                table,
                like: Some(original),
                ..
            } => self.pass_on_creation(original, table, before),
            Ddl::Create {
                table,
                if_missing,
                body,
                ..
            } => {
                if *if_missing && before.now(table) != State::Absent {
                    return;
                }
                self.note_table(number, table, before);
                let is_new = before.is_new_name(table);
                // A dump has the layout of SHOW CREATE TABLE.
                let is_dump = is_new && statement.author != Author::Client;
                let has_namesakes = is_new && !before.namesakes(table).is_empty();
                if (statement.is_filled || is_dump || has_namesakes)
                    && let Some(created) = before.created(table, *body, statement)
                {
                    let columns = column_names(&created);
                    let names = Vec::from_iter(created.columns.iter().map(|column| &*column.name));
                    let mut originals = if has_namesakes {
                        before.namesakes_like(table, &names)
                    } else {
                        Vec::new()
                    };
                    if statement.is_filled {
                        originals.extend(before.possible_originals(&table.0, &columns));
                    } else if is_dump {
                        originals.extend(before.twins(table, &names));
                    }
                    for original in originals {
                        self.lineage
                            .add(number, table, Origin::Copy(original.clone()));
                    }
                }
            }
            Ddl::DropDatabase(name) => {
                self.note(number, &(name.clone(), String::new()), Fact::Dropped);
            }
            Ddl::Alter { table, clauses, .. } => {
                for column in clauses.list().filter_map(dropped_column) {
                    self.note(number, table, Fact::DroppedColumn(&fold_case(column)));
                }
            }
            _ => {}
        }
        for effect in ddl.effects() {
            if effect.kind == DdlKind::Drop {
                self.note(number, &effect.table, Fact::Dropped);
            } else if let (Some(old), None) = (&effect.from, &effect.to) {
                self.pass_on_creation(old, &effect.table, before);
            }
        }
    }

    /// Records a table that has appeared without DDL in the binlog, if `history` is known to be missing it.
    /// Like one from a dump, it may be another table under a new name.
    pub fn note_unlogged_table(
        &mut self,
        number: u64,
        table: &Name,
        columns: &[&str],
        history: &History,
    ) {
        if history.knows_all_of(&table.0) {
            self.note_table(number, table, history);
        }
        let Some(created) = self.since(table, Fact::Created) else {
            return;
        };
        if history.last_definition(table, number).is_none() {
            let mut originals = history.twins(table, columns);
            originals.extend(history.namesakes_like(table, columns));
            for original in originals {
                self.lineage.add(
                    created.saturating_sub(1),
                    table,
                    Origin::Copy(original.clone()),
                );
            }
        }
    }

    /// Returns the first transaction of a fact.
    pub(crate) fn since(&self, table: &Name, fact: Fact<'_>) -> Option<u64> {
        self.lineage.since(table, fact.stored())
    }

    fn note_table(&mut self, number: u64, table: &Name, before: &History) {
        if before.is_new_name(table) {
            self.note(number, table, Fact::Created);
        }
    }

    fn pass_on_creation(&mut self, from: &Name, to: &Name, before: &History) {
        if let Some(number) = self.since(from, Fact::Created) {
            self.note_table(number, to, before);
        }
    }

    pub(crate) fn note(&mut self, number: u64, table: &Name, fact: Fact<'_>) {
        self.lineage.add(number, table, fact.stored());
    }
}

impl History {
    /// Whether a table is known not to exist, and never to have existed.
    pub fn has_never_listed(&self, table: &Name) -> bool {
        self.knows_all_of(&table.0) && self.is_new_name(table)
    }

    /// Whether the rows of transaction `number` belong to a table of which nothing is known, not even later.
    pub fn has_no_definition(&self, table: &Name, number: u64) -> bool {
        let definitions = [number, u64::MAX].map(|number| self.last_definition(table, number));
        definitions == [None, None]
    }

    /// Whether a table with rows in transaction `number` is known to have appeared without DDL in the binlog.
    pub fn is_unlogged(&self, table: &Name, number: u64) -> bool {
        let since = self.renames.since(table, Fact::Unlogged);
        since.is_some_and(|since| since <= number)
            || number > self.until && self.now(table) == State::Absent
    }

    /// Call it before the history lists a table that has rows in transaction `number`.
    pub(crate) fn note_first_rows(&mut self, number: u64, table: &Name) {
        let is_new = match self.tables.get(&self.key(table)) {
            Some(states) => {
                let last = states.iter().rfind(|(_, state)| *state != State::Unknown);
                matches!(last, Some((_, State::Absent)))
            }
            None => self.would_know(table),
        };
        if is_new && !self.awaits_first_read {
            self.renames.note(number, table, Fact::Unlogged);
        }
    }

    /// Whether an earlier read would have shown a table, even if that was on a former source.
    pub(crate) fn would_know(&self, (database, _): &Name) -> bool {
        let is_defined = |other| self.last_definition(other, u64::MAX).is_some();
        self.knows_all_of(database) || self.names_in(database).take(SAMPLED_MAX).any(is_defined)
    }

    pub(crate) fn note_unlogged_table(&mut self, number: u64, table: &Name) {
        if self.has_never_listed(table) {
            self.renames.note(number, table, Fact::Created);
        }
    }

    /// Keeps an application that creates and drops tables all day from filling the history.
    pub(crate) fn prune_facts(&mut self) {
        if self.renames.lineage.len() <= GONE_MAX {
            return;
        }
        let listed = BTreeSet::from_iter(self.tables.keys().map(folded));
        let facts = [Fact::Created, Fact::Unlogged, Fact::Dropped].map(Fact::stored);
        let is_gone =
            |table: &Name, origin: &Origin| facts.contains(origin) && !listed.contains(table);
        self.renames.lineage.keep_newest(GONE_MAX, is_gone);
    }

    /// A table that is loaded again or migrated is not new, and neither is one from before the first read.
    fn is_new_name(&self, name @ (database, table): &Name) -> bool {
        let exists =
            |original: &str| self.now(&(database.clone(), original.into())) != State::Absent;
        // A `DROP TABLE IF EXISTS` also lists a table that has never existed.
        let states = self.tables.get(&self.key(name));
        !self.awaits_first_read
            && states.is_none_or(|states| matches!(states[..], [(_, State::Absent)]))
            && !shadow::originals(table).any(exists)
    }

    /// The binlog does not have the query of a `CREATE TABLE ... SELECT`. Returns the tables that have all of
    /// its columns, all of whose columns it has, or that share a rare one, those of the same database first.
    fn possible_originals(&self, database: &str, columns: &BTreeSet<String>) -> Vec<&Name> {
        let mut names = Vec::new();
        let mut holders = BTreeMap::<&String, Vec<&Name>>::new();
        for (name, other) in self
            .definitions()
            .filter_map(|(name, one)| Some((name, one?)))
        {
            let others = column_names(other);
            let key = other.key_names().unwrap_or_default();
            // The server's own tables have many commonplace names, and almost every table has an `id`.
            let is_value = |column: &&String| {
                others.contains(*column)
                    && *column != "id"
                    && !key.contains(column)
                    && !is_system_database(&name.0)
            };
            let shared = Vec::from_iter(columns.iter().filter(is_value));
            let is_part = columns.is_subset(&others) || others.is_subset(columns);
            if *columns == others || is_part && !shared.is_empty() {
                names.push(name);
            }
            for column in shared {
                holders.entry(column).or_default().push(name);
            }
        }
        names.extend(
            holders
                .into_values()
                .filter(|all| all.len() <= TWINS_MAX)
                .flatten(),
        );
        names.sort_by_key(|name| (name.0 != database, *name));
        names.dedup();
        names.truncate(ORIGINALS_MAX);
        names
    }

    /// Returns the tables that a new one is named after, as `cards_old` and `old.cards` are after `cards`.
    fn namesakes(&self, (database, table): &Name) -> Vec<(&Name, &Definition)> {
        let known = |database: &str, table: &str| {
            let key = self.key(&(database.to_owned(), table.to_owned()));
            let (name, states) = self.tables.get_key_value(&key)?;
            Some((name, states.last()?.1.known()?)).filter(|_| !is_system_database(database))
        };
        let (own, _) = self.key(&(database.clone(), String::new()));
        let databases = self.databases.keys().filter(|other| **other != own);
        let databases = databases.take(COMPARED_MAX);
        let elsewhere = databases.filter_map(|other| known(other, table));
        let mut found = Vec::from_iter(elsewhere.take(TWINS_MAX + 1));
        if found.len() > TWINS_MAX {
            found.clear();
        }
        let parts = table
            .match_indices('_')
            .flat_map(|(at, _)| [&table[..at], &table[at + 1..]]);
        found.extend(parts.filter_map(|part| known(database, part)));
        found
    }

    /// Returns the namesakes all of whose columns a new table has, or several and no others.
    fn namesakes_like(&self, table: &Name, columns: &[&str]) -> Vec<&Name> {
        let columns = folded_names(columns.iter().copied());
        let similar = self.namesakes(table).into_iter().filter(|(_, other)| {
            let others = column_names(other);
            columns.len() > 1 && columns.is_subset(&others) || others.is_subset(&columns)
        });
        similar.map(|(name, _)| name).collect()
    }

    /// Returns the other tables of a database that last had the same columns in the same order.
    pub(crate) fn twins(&self, table: &Name, columns: &[&str]) -> Vec<&Name> {
        let key = self.key(table);
        let is_twin = |other: &Definition| {
            other.columns.len() == columns.len()
                && other.columns.iter().zip(columns).all(|(a, b)| a.name == *b)
        };
        let others = self.tables.range((key.0.clone(), String::new())..);
        let others = others
            .take_while(|(name, _)| name.0 == key.0)
            .filter(|(name, _)| **name != key)
            .take(COMPARED_MAX);
        let twins = others.filter(|(_, states)| {
            let last = states.iter().rfind(|(_, state)| *state != State::Unknown);
            last.and_then(|(_, state)| state.known())
                .is_some_and(is_twin)
        });
        let names = Vec::from_iter(twins.map(|(name, _)| name).take(TWINS_MAX + 1));
        if names.len() > TWINS_MAX {
            Vec::new()
        } else {
            names
        }
    }
}

pub(crate) fn column_names(definition: &Definition) -> BTreeSet<String> {
    folded_names(definition.columns.iter().map(|column| &*column.name))
}

/// Returns the columns that say what a table holds. Almost every table has an `id`.
pub(crate) fn value_names(definition: &Definition) -> BTreeSet<String> {
    let mut names = column_names(definition);
    let key = definition.key_names().unwrap_or_default();
    if key.len() < names.len() {
        names.retain(|name| !key.contains(name));
    }
    names.remove("id");
    names
}

/// Omits the primary key that MySQL generates.
pub(crate) fn folded_names<'a>(names: impl Iterator<Item = &'a str>) -> BTreeSet<String> {
    names
        .map(fold_case)
        .filter(|name| name != "my_row_id")
        .collect()
}

fn dropped_column(mut clause: Cursor<'_>) -> Option<&str> {
    clause.require(&["DROP COLUMN", "DROP"])?;
    clause.take("IF EXISTS");
    let column = clause.unqualified()?;
    clause.take_any(&["RESTRICT", "CASCADE"]);
    // `DROP INDEX name` has another word.
    clause.0.is_empty().then_some(column)
}

#[test]
fn only_the_latest_of_many_dropped_tables_are_remembered() {
    use crate::merge::tests::{ddl, name, tracked};

    let mut history = tracked(&[]);
    ddl(&mut history, 11, "CREATE TABLE kept (id INT)");
    for n in 10..1_510 {
        ddl(&mut history, 2 * n, &format!("CREATE TABLE t{n} (id INT)"));
        ddl(&mut history, 2 * n + 1, &format!("DROP TABLE t{n}"));
    }
    history.forget_before(4_000);
    assert_eq!(history.renames.lineage.len(), GONE_MAX + 1);
    assert_eq!(
        history.renames.since(&name("kept"), Fact::Created),
        Some(11)
    );
    assert!(history.never_had(&name("t10"), None) && !history.never_had(&name("t1509"), None));
}
