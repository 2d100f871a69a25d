//! Tracks the definitions of all tables over time. Time is the transaction number: the SCN without
//! its generation.

use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;

use kingbus_base::buffers::CHUNK_BYTES_MAX;
use serde::{Deserialize, Serialize};

use super::ddl::{Ddl, Name, Statement};
use super::definition::Definition;

/// The format version, stored as the first byte.
const FORM: u8 = 1;

/// Size limit of the stored format before compression.
const PLAIN_BYTES_MAX: usize = 32 << 20;

/// Maximum number of tracked tables; any others are unknown.
const TABLES_MAX: usize = 100_000;

/// Maximum versions per table; the oldest are dropped first.
const VERSIONS_MAX: usize = 1_000;

/// The table definitions from the time the source's schema was read up to `until`. Clones share
/// their contents until one of them is changed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct History {
    /// The last applied transaction.
    pub until: u64,
    /// Set on a history from the archive: after this transaction, a consumer asks for the next one.
    #[serde(skip)]
    pub replaced_after: Option<u64>,
    /// `lower_case_table_names` is not 0.
    folds_case: bool,
    /// Whether unlisted tables are known not to exist. Otherwise `IF NOT EXISTS` may have had no
    /// effect.
    is_complete: bool,
    /// Databases and their character sets, as of `until`.
    databases: Arc<BTreeMap<String, Option<String>>>,
    /// Each table's states in ascending order, with the transaction from which each applies.
    tables: Arc<BTreeMap<Name, Vec<(u64, State)>>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum State {
    Absent,
    Unknown,
    Known(Arc<Definition>),
}

impl State {
    fn of(definition: Option<Definition>) -> State {
        definition.map_or(State::Unknown, |known| State::Known(Arc::new(known)))
    }

    fn known(&self) -> Option<&Definition> {
        match self {
            State::Known(definition) => Some(definition),
            State::Absent | State::Unknown => None,
        }
    }
}

impl History {
    /// Loads the source's schema as of `until`: the databases with their character sets, and the
    /// tables with their `SHOW CREATE TABLE`.
    pub fn read(
        &mut self,
        folds_case: bool,
        databases: &[(String, String)],
        tables: &[(Name, String)],
    ) {
        let number = self.until + 1;
        self.folds_case = folds_case;
        // An account that can see this table can see all tables.
        let is_complete = tables
            .iter()
            .any(|((database, table), _)| database == "mysql" && table == "user");
        self.set_all(
            number,
            None,
            &if is_complete {
                State::Absent
            } else {
                State::Unknown
            },
        );
        self.is_complete = is_complete;
        let databases = databases
            .iter()
            .map(|(name, charset)| (self.fold(name), Some(charset.clone())));
        self.databases = Arc::new(databases.collect());
        for (name, text) in tables {
            let statement = Statement {
                text: text.into(),
                ..Statement::default()
            };
            let mut definition = match Ddl::parse(&statement.tokens(), &name.0) {
                Ddl::Create { body, .. } => Definition::create(body, None),
                _ => None,
            };
            // The server shows four-byte characters as `?`.
            for column in definition.iter_mut().flat_map(|known| &mut known.columns) {
                if column.values.iter().any(|value| value.contains('?')) {
                    column.values.clear();
                }
            }
            self.set(number, name, State::of(definition));
        }
    }

    /// Applies a statement of transaction `number`, which is after `until`.
    pub fn follow(&mut self, number: u64, statement: &Statement<'_>) {
        let tokens = statement.tokens();
        let ddl = Ddl::parse(&tokens, &statement.database);
        match &ddl {
            Ddl::Other | Ddl::Keep(_) => {}
            Ddl::Unreadable => self.forget_all(number),
            Ddl::Database { name, .. } if statement.is_uncertain => {
                self.set_database(self.fold(name), None);
            }
            Ddl::DropDatabase(name) if statement.is_uncertain => {
                self.set_database(self.fold(name), None);
                self.set_all(number, Some(name), &State::Unknown);
            }
            _ if statement.is_uncertain => {
                for table in ddl.tables() {
                    self.set(number, table, State::Unknown);
                }
            }
            Ddl::Database {
                name,
                charset,
                is_new,
                if_missing,
            } => {
                let name = self.fold(name);
                let may_exist = self.databases.contains_key(&name) || !self.is_complete;
                if *is_new && !(*if_missing && may_exist) || !is_new && charset.is_some() {
                    let named = charset.as_deref().filter(|charset| *charset != "default");
                    self.set_database(name, named.or(statement.server_charset).map(str::to_owned));
                }
            }
            Ddl::DropDatabase(name) => {
                let key = self.fold(name);
                Arc::make_mut(&mut self.databases).remove(&key);
                self.set_all(number, Some(name), &State::Absent);
            }
            Ddl::Create {
                table,
                if_missing: true,
                ..
            } if self.now(table) != State::Absent => {}
            Ddl::Create {
                table,
                like: Some(like),
                ..
            } => {
                self.set(number, table, State::of(self.now(like).known().cloned()));
            }
            Ddl::Create { table, body, .. } => {
                self.set(
                    number,
                    table,
                    State::of(Definition::create(*body, self.charset(table))),
                );
            }
            Ddl::Shadow(table) => self.set(number, table, State::Unknown),
            Ddl::Alter {
                table,
                renamed,
                clauses,
            } => {
                let alter = |known: &Definition| known.alter(*clauses, self.charset(table));
                let altered = State::of(self.now(table).known().and_then(alter));
                self.set(number, table, State::Absent);
                self.set(number, renamed.as_ref().unwrap_or(table), altered);
            }
            Ddl::DropKey(table) => {
                self.set(
                    number,
                    table,
                    State::of(self.now(table).known().and_then(Definition::without_key)),
                );
            }
            Ddl::Drop(tables) => tables
                .iter()
                .for_each(|table| self.set(number, table, State::Absent)),
            Ddl::Rename(pairs) => {
                for (from, to) in pairs {
                    let moved = self.now(from);
                    self.set(number, from, State::Absent);
                    self.set(number, to, moved);
                }
            }
        }
    }

    /// Marks all tables unknown, because statements before this transaction may have been missed.
    pub(crate) fn forget_all(&mut self, number: u64) {
        self.is_complete = false;
        self.databases = Arc::default();
        self.set_all(number, None, &State::Unknown);
    }

    /// Returns a history of the same source in which all tables are unknown.
    pub(crate) fn emptied(&self) -> History {
        History {
            folds_case: self.folds_case,
            ..History::default()
        }
    }

    /// Returns the number of tracked databases and tables.
    pub(crate) fn objects(&self) -> usize {
        self.databases.len() + self.tables.len()
    }

    /// Drops the versions that only earlier transactions need.
    pub fn forget_before(&mut self, number: u64) {
        let is_stale = |states: &Vec<(u64, State)>| match states[..] {
            [_, (from, _), ..] => from <= number,
            _ => matches!(states[..], [(_, State::Absent)]),
        };
        if !self.tables.values().any(is_stale) {
            return;
        }
        Arc::make_mut(&mut self.tables).retain(|_, states| {
            let begun = states.partition_point(|(from, _)| *from <= number);
            states.drain(..begun.saturating_sub(1));
            !matches!(states[..], [(_, State::Absent)])
        });
    }

    /// Adapts the history to an imported log. That log ends with the transaction that the history
    /// knows as `last`, and gives it the number `renumbered`.
    pub fn rebase(&mut self, last: u64, renumbered: u64) {
        // The log will continue with transactions other than those that the history has seen.
        let is_ahead = self.until > last;
        Arc::make_mut(&mut self.tables).retain(|_, states| {
            states.retain(|(from, _)| !is_ahead || *from <= last);
            for (from, _) in states.iter_mut() {
                *from = from.saturating_add(renumbered).saturating_sub(last);
            }
            self.is_complete &= !states.is_empty();
            !states.is_empty()
        });
        self.until = renumbered;
    }

    /// Returns the table's definition at a transaction, and the first transaction at which it
    /// changes.
    pub(crate) fn at(&self, name: &Name, number: u64) -> (Option<&Definition>, u64) {
        let states = self
            .tables
            .get(&self.key(name))
            .map_or(&[][..], Vec::as_slice);
        let (begun, later) = states.split_at(states.partition_point(|(from, _)| *from <= number));
        let known = begun.last().and_then(|(_, state)| state.known());
        (known, later.first().map_or(u64::MAX, |(from, _)| *from))
    }

    /// Returns the existing tables, each with its column names if known.
    pub fn tables(&self) -> impl Iterator<Item = (&Name, Option<Vec<&str>>)> {
        self.tables.iter().filter_map(|(name, states)| {
            let (_, state) = states.last().filter(|(_, state)| *state != State::Absent)?;
            let columns = state
                .known()
                .map(|known| known.columns.iter().map(|column| &*column.name).collect());
            Some((name, columns))
        })
    }

    /// Encodes the history for a Raft log entry: a format byte, then zstd-compressed postcard.
    /// Returns None if it is too large for one entry.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let plain = postcard::to_stdvec(self).expect("it has no type that cannot be encoded");
        let mut bytes = vec![FORM];
        zstd::stream::copy_encode(&plain[..], &mut bytes, 0)
            .expect("writing to a vector cannot fail");
        (plain.len() <= PLAIN_BYTES_MAX && bytes.len() <= CHUNK_BYTES_MAX).then_some(bytes)
    }

    /// Decodes the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Option<History> {
        let packed = zstd::Decoder::new(bytes.strip_prefix(&[FORM])?).ok()?;
        let mut plain = Vec::new();
        packed
            .take(PLAIN_BYTES_MAX as u64)
            .read_to_end(&mut plain)
            .ok()?;
        postcard::from_bytes(&plain).ok()
    }

    fn fold(&self, name: &str) -> String {
        match self.folds_case {
            true => name.to_lowercase(),
            false => name.to_owned(),
        }
    }

    fn key(&self, (database, table): &Name) -> Name {
        (self.fold(database), self.fold(table))
    }

    fn charset(&self, (database, _): &Name) -> Option<&str> {
        self.databases.get(&self.fold(database))?.as_deref()
    }

    fn now(&self, name: &Name) -> State {
        match self
            .tables
            .get(&self.key(name))
            .and_then(|states| states.last())
        {
            Some((_, state)) => state.clone(),
            None if self.is_complete => State::Absent,
            None => State::Unknown,
        }
    }

    fn set(&mut self, number: u64, name: &Name, state: State) {
        let key = self.key(name);
        if self.tables.len() >= TABLES_MAX && !self.tables.contains_key(&key) {
            self.is_complete = false;
            return;
        }
        let tables = Arc::make_mut(&mut self.tables);
        push(tables.entry(key).or_default(), number, state);
    }

    fn set_database(&mut self, key: String, charset: Option<String>) {
        Arc::make_mut(&mut self.databases).insert(key, charset);
    }

    /// Sets the state of all tables, or of those in one database.
    fn set_all(&mut self, number: u64, database: Option<&str>, state: &State) {
        let database = database.map(|name| self.fold(name));
        for ((of, _), states) in Arc::make_mut(&mut self.tables) {
            if database.as_ref().is_none_or(|name| name == of) {
                push(states, number, state.clone());
            }
        }
    }
}

fn push(states: &mut Vec<(u64, State)>, number: u64, state: State) {
    states.pop_if(|(from, _)| *from >= number);
    if states.last().is_none_or(|(_, last)| *last != state) {
        states.push((number, state));
    }
    states.drain(..states.len().saturating_sub(VERSIONS_MAX));
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the definition of `d.t` after these statements.
    fn after(texts: &[&str], is_uncertain: bool) -> Option<Definition> {
        let mut history = History::default();
        for (number, text) in (1..).zip(texts) {
            let (database, text, is_uncertain) =
                ("d".into(), (*text).into(), is_uncertain && number > 1);
            history.follow(
                number,
                &Statement {
                    database,
                    text,
                    is_uncertain,
                    ..Statement::default()
                },
            );
        }
        history
            .at(&("d".to_owned(), "t".to_owned()), u64::MAX)
            .0
            .cloned()
    }

    #[test]
    fn an_altered_table_is_one_that_was_made_so_unless_in_doubt() {
        for (text, columns) in [
            (
                "ALTER TABLE t ADD c INT NOT NULL UNIQUE KEY FIRST",
                "c INT, a INT KEY, b TEXT",
            ),
            (
                "ALTER TABLE t ADD (c DATE, INDEX (c)), DROP b",
                "a INT KEY, c DATE",
            ),
            (
                "ALTER TABLE t CHANGE a z BIGINT ZEROFILL AFTER b",
                "b TEXT, z SERIAL KEY",
            ),
            (
                "ALTER TABLE t RENAME COLUMN b TO a, RENAME COLUMN a TO b",
                "b INT KEY, a TEXT",
            ),
            (
                "ALTER TABLE t MODIFY b TEXT ASCII",
                "a INT KEY, b TEXT CHARACTER SET latin1",
            ),
            (
                "ALTER TABLE t DROP PRIMARY KEY, ADD PRIMARY KEY (b(3))",
                "a INT, b TEXT KEY",
            ),
            ("DROP INDEX `PRIMARY` ON t", "a INT, b TEXT"),
            ("RENAME TABLE t TO u, u TO t", "a INT KEY, b TEXT"),
            ("ALTER TABLE t RENAME TO u", ""),
            ("DROP TABLE IF EXISTS u, d.t", ""),
            ("DROP DATABASE d", ""),
        ] {
            let texts = ["CREATE TABLE t (a INT, b TEXT, PRIMARY KEY (a))", text];
            let made = || after(&[&format!("CREATE TABLE t ({columns})")], false).expect(columns);
            assert_eq!(
                after(&texts, false),
                (!columns.is_empty()).then(made),
                "{text}"
            );
            assert_eq!(after(&texts, true), None, "{text}");
        }
    }

    /// Builds a history from a source's schema and later statements. `mysql.user` marks the schema
    /// as complete.
    fn read(sees_all: bool, texts: &[&str]) -> History {
        let table = |database: &str, name: &str, columns: &str| {
            let name = (database.to_owned(), name.to_owned());
            (name, format!("CREATE TABLE `t` ({columns})"))
        };
        let mut tables = vec![table("D", "Old", "a ENUM('x', 'y'), b ENUM('x', '?')")];
        tables.extend(sees_all.then(|| table("mysql", "user", "a INT")));
        let mut history = History::default();
        history.read(true, &[("D".to_owned(), "latin1".to_owned())], &tables);
        for (number, text) in (2..).zip(texts) {
            let statement = Statement {
                database: "d".into(),
                text: (*text).into(),
                server_charset: Some("utf8mb4"),
                ..Statement::default()
            };
            history.follow(number, &statement);
        }
        history
    }

    fn now<'a>(history: &'a History, database: &str, table: &str) -> Option<&'a Definition> {
        history
            .at(&(database.to_owned(), table.to_owned()), u64::MAX)
            .0
    }

    #[test]
    fn tables_that_were_read_are_known_but_for_what_the_server_cannot_show() {
        let history = read(
            true,
            &[
                "DROP TABLE mysql.user",
                "CREATE TABLE IF NOT EXISTS new (c INT)",
            ],
        );
        let old = now(&history, "d", "OLD").expect("names are folded");
        assert!(old.columns[0].values == ["x", "y"] && old.columns[1].values.is_empty());
        let listed = history
            .tables()
            .map(|((_, name), columns)| (&**name, columns));
        assert!(listed.eq([("new", Some(vec!["c"])), ("old", Some(vec!["a", "b"]))]));
        let history = read(false, &["CREATE TABLE IF NOT EXISTS new (c INT)"]);
        assert_eq!(now(&history, "d", "new"), None, "it may have been there");
    }

    #[test]
    fn rebased_history_forgets_later_ddl_and_uses_the_new_numbers() {
        let texts = [
            "ALTER TABLE old DROP b",
            "ALTER TABLE old ADD c INT, ADD d INT",
        ];
        let mut history = read(true, &texts);
        history.until = 3;
        history.rebase(2, 12);
        let name = ("d".to_owned(), "old".to_owned());
        let columns = |number| history.at(&name, number).0.map(|known| known.columns.len());
        assert_eq!(
            [10, 11, 12, 13].map(columns),
            [None, Some(2), Some(1), Some(1)]
        );
        assert_eq!(history.until, 12);
    }

    #[test]
    fn texts_have_the_character_set_of_their_table_or_database() {
        let makes = "CREATE TABLE t (n INT, c TEXT)";
        let recreate = [
            "DROP DATABASE d",
            "CREATE DATABASE IF NOT EXISTS d CHARSET sjis",
            makes,
        ];
        let cases: [(bool, &[&str], Option<&str>); 9] = [
            (true, &[makes], Some("latin1")),
            (
                true,
                &["ALTER DATABASE d CHARSET sjis", makes],
                Some("sjis"),
            ),
            (
                true,
                &["CREATE DATABASE IF NOT EXISTS d CHARSET sjis", makes],
                Some("latin1"),
            ),
            (
                true,
                &["DROP DATABASE d", "CREATE DATABASE d", makes],
                Some("utf8mb4"),
            ),
            (true, &recreate, Some("sjis")),
            (false, &recreate, None),
            (true, &[makes, "ALTER TABLE t CHARSET sjis"], Some("latin1")),
            (
                true,
                &[makes, "ALTER TABLE t CHARSET sjis, MODIFY c TEXT"],
                Some("sjis"),
            ),
            (
                true,
                &[makes, "ALTER TABLE t CONVERT TO CHARACTER SET sjis"],
                Some("sjis"),
            ),
        ];
        for (sees_all, texts, charset) in cases {
            let history = read(sees_all, texts);
            let table = now(&history, "d", "t");
            let charsets = table.expect("it was made").columns.iter();
            let charsets: Vec<_> = charsets.map(|column| column.charset.as_deref()).collect();
            assert_eq!(charsets, [None, charset], "{texts:?}");
        }
    }
}
