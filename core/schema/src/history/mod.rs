//! Tracks the definitions of all tables over time. Time is the transaction number: the SCN without
//! its generation.

#[cfg(test)]
mod size_tests;
mod tables;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_base::shared::{SharedMap, SharedSet};
use kingbus_binlog::Flavor;
use serde::{Deserialize, Serialize};

use self::tables::Caches;
pub(crate) use self::tables::States;
use super::charsets::fold_case;
use super::column::position;
use super::coverage::Coverage;
use super::cursor::Cursor;
use super::cutovers::ShadowAlters;
use super::ddl::{Ddl, Name};
use super::definition::{Definition, Scope};
use super::effects::DdlKind;
use super::foreign_keys::Reference;
use super::grammar::{Alteration, CharsetOption, SEQUENCE, database_charset};
use super::renames::Renames;
use super::statement::{Author, Statement};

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
    pub(crate) folds_case: bool,
    /// Whether unlisted tables are known not to exist. Otherwise `IF NOT EXISTS` may have had no
    /// effect.
    pub(crate) is_complete: bool,
    /// The databases for which that is known even without `is_complete`. One that is not in
    /// `databases` does not exist.
    pub(crate) complete_databases: SharedSet<String>,
    /// The source has logged a temporary table, which it does only in statement format.
    pub(crate) logs_temporary_tables: bool,
    /// Databases and their character sets, as of `until`.
    pub(crate) databases: Arc<BTreeMap<String, Option<String>>>,
    pub(crate) tables: SharedMap<Name, States>,
    pub(crate) coverage: Coverage,
    /// The listed tables that have had a cascading foreign key, even if they are unknown now.
    #[serde(skip)]
    pub(crate) cascading: SharedSet<Name>,
    /// `cascading` is incomplete until all tables are read, because the stored form had no foreign keys.
    #[serde(skip)]
    pub(crate) lacks_foreign_keys: bool,
    /// The same for column defaults.
    #[serde(skip)]
    pub(crate) lacks_defaults: bool,
    /// The same for the inputs of generated columns.
    #[serde(skip)]
    pub(crate) lacks_lineage: bool,
    /// The DDL that it follows is older than the history.
    #[serde(skip)]
    pub(crate) awaits_first_read: bool,
    #[serde(skip)]
    pub(crate) caches: Caches,
    #[serde(skip)]
    pub(crate) renames: Renames,
    #[serde(skip)]
    pub(crate) shadow_alters: ShadowAlters,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    Absent,
    Unknown,
    Known(Arc<Definition>),
    /// Unknown until a read [confirms](super::presumption) it. It derives from the former source's
    /// definition of the named table. Only cluster version 5 stores it.
    Presumed(Arc<Definition>, Arc<Name>),
}

impl State {
    pub(crate) fn of(definition: Option<Definition>) -> State {
        definition.map_or(State::Unknown, |known| State::Known(Arc::new(known)))
    }

    pub(crate) fn known(&self) -> Option<&Definition> {
        match self {
            State::Known(definition) => Some(definition),
            State::Absent | State::Unknown | State::Presumed(..) => None,
        }
    }

    /// Returns the known or presumed definition.
    pub(crate) fn definition(&self) -> Option<&Definition> {
        match self {
            State::Known(definition) | State::Presumed(definition, _) => Some(definition),
            State::Absent | State::Unknown => None,
        }
    }

    pub(crate) fn definition_mut(&mut self) -> Option<&mut Arc<Definition>> {
        match self {
            State::Known(definition) | State::Presumed(definition, _) => Some(definition),
            State::Absent | State::Unknown => None,
        }
    }

    /// Returns the result of DDL, which is as certain as this state.
    fn derive(self, apply: impl FnOnce(&Definition) -> Option<Definition>) -> State {
        match (self.definition().and_then(apply), self) {
            (Some(result), State::Presumed(_, origin)) => State::Presumed(Arc::new(result), origin),
            (result, _) => State::of(result),
        }
    }
}

impl History {
    /// Loads the source's schema as of `until`: the databases with their character sets, and the
    /// tables with their `SHOW CREATE TABLE`.
    pub fn read(
        &mut self,
        flavor: Flavor,
        folds_case: bool,
        databases: &[(String, String)],
        tables: &[(Name, impl AsRef<str>)],
    ) {
        let number = self.until + 1;
        self.folds_case = folds_case;
        // An account that can see this table can see all tables.
        let is_complete = tables.iter().any(|((database, table), _)| {
            database == "mysql" && matches!(&**table, "user" | "global_priv")
        });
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
        self.complete_databases = SharedSet::default();
        let databases = databases
            .iter()
            .map(|(name, charset)| (self.fold(name), Some(charset.clone())));
        self.databases = Arc::new(databases.collect());
        for (name, text) in tables {
            let statement = Statement {
                text: text.as_ref().into(),
                author: Author::Server,
                flavor,
                ..Statement::default()
            };
            let tokens = statement.tokens();
            let ddl = Ddl::parse(&tokens, &name.0);
            if let Ddl::Create { body, .. } = ddl {
                // How long it has had these columns is not known.
                self.renames.lineage.add_columns(0, name, body);
            }
            let definition = match ddl {
                Ddl::Create { body, .. } => self.created(name, body, &statement),
                _ => None,
            };
            self.set(number, name, State::of(definition));
            if ddl.adds_cascade() {
                self.note_cascade(name);
            }
        }
    }

    /// Applies a statement of transaction `number`, which is after `until`.
    pub fn follow(&mut self, number: u64, statement: &Statement<'_>) {
        let tokens = statement.tokens();
        let ddl = Ddl::parse(&tokens, &statement.database);
        self.note_shadow_alter(number, &ddl, statement);
        let mut renames = std::mem::take(&mut self.renames);
        renames.follow(number, &ddl);
        renames.follow_tables(number, &ddl, statement, self);
        self.renames = renames;
        self.note_placements(number, &ddl);
        let may_be_temporary = self.logs_temporary_tables
            && statement.may_use_temporary_table
            && !matches!(ddl, Ddl::Drop(_) | Ddl::Create { like: None, .. });
        match &ddl {
            Ddl::Rows(DdlKind::DropPartition, tables) if statement.flavor.is_mariadb() => {
                for table in tables {
                    let altered = self.altered(table, Some(Alteration::of_partitions()), statement);
                    self.set(number, table, altered);
                }
            }
            Ddl::Other | Ddl::Rows(..) | Ddl::Repair(_) | Ddl::CopyTrigger { .. } => {}
            Ddl::Unreadable => self.forget_all(number),
            Ddl::Shadow(tables) => {
                self.logs_temporary_tables |= statement.may_use_temporary_table;
                for table in tables {
                    if self.tracked(table).definition().is_some() {
                        self.set(number, table, State::Unknown);
                    }
                }
            }
            Ddl::Database { name, .. } if statement.is_uncertain => {
                self.set_database(self.fold(name), None);
            }
            Ddl::DropDatabase(name) if statement.is_uncertain => {
                self.set_database(self.fold(name), None);
                self.set_all(number, Some(name), &State::Unknown);
            }
            _ if statement.is_uncertain || may_be_temporary && ddl.database_kind().is_none() => {
                for effect in ddl.effects() {
                    self.renames.note_placement(number, &effect.table);
                    self.set(number, &effect.table, State::Unknown);
                    self.update_references(number, &effect.table, |_| None);
                }
            }
            Ddl::Database {
                name,
                if_missing: true,
                ..
            } if self.may_have_database(name) => {}
            Ddl::Database {
                name, is_new, body, ..
            } => {
                if *is_new {
                    self.empty_database(number, name);
                }
                let charset = match database_charset(*body) {
                    Some(None) if !is_new => return,
                    Some(option) => option
                        .unwrap_or(CharsetOption::Default)
                        .resolve(statement.server_charset),
                    None => None,
                };
                self.set_database(self.fold(name), charset);
            }
            Ddl::DropDatabase(name) => {
                let key = self.fold(name);
                Arc::make_mut(&mut self.databases).remove(&key);
                self.empty_database(number, name);
            }
            Ddl::Create {
                table,
                if_missing: true,
                ..
            } if self.now(table) != State::Absent => {}
            Ddl::Create {
                table,
                is_sequence: true,
                ..
            } => {
                let columns = Statement {
                    text: SEQUENCE.into(),
                    ..Statement::default()
                };
                self.set(
                    number,
                    table,
                    State::of(self.created(table, Cursor(&columns.tokens()), statement)),
                );
            }
            Ddl::Create {
                table, like, body, ..
            } => {
                let created = match like {
                    Some(like) => self.tracked(like).derive(|old| old.like(statement)),
                    None => State::of(self.created(table, *body, statement)),
                };
                self.set(number, table, created);
            }
            Ddl::Alter {
                table,
                renamed,
                clauses,
                ..
            } => {
                self.alter(number, table, *clauses, statement);
                if let Some(to) = renamed {
                    // If such a server copies the table, its children keep referring to the old name.
                    if statement.is_before(80_016) {
                        self.update_references(number, table, |_| None);
                    }
                    self.rename(number, table, to);
                }
            }
            Ddl::Index {
                table,
                statement: at,
            } => {
                let altered = self.altered(table, Alteration::index_statement(*at), statement);
                self.set(number, table, altered);
            }
            Ddl::Drop(tables) => tables
                .iter()
                .for_each(|table| self.set(number, table, State::Absent)),
            Ddl::Rename(pairs) => {
                for (from, to) in pairs {
                    self.rename(number, from, to);
                }
            }
        }
        for effect in ddl.effects() {
            let inherits = effect
                .from
                .is_some_and(|from| self.cascading.contains(&self.key(&from)));
            if inherits || ddl.adds_cascade() {
                self.list_if_unknown(number, &effect.table);
                self.note_cascade(&effect.table);
            }
        }
    }

    fn alter(&mut self, number: u64, table: &Name, clauses: Cursor<'_>, statement: &Statement<'_>) {
        let before = self.tracked(table);
        let has_column = |name: &str| {
            before
                .definition()
                .is_some_and(|known| position(&known.columns, name).is_some())
        };
        let alteration = Alteration::alter_table(clauses, statement, &has_column);
        if clauses.contains(&["CHANGE", "RENAME COLUMN"]) {
            self.update_references(number, table, |mut reference| {
                match &alteration {
                    Some(alteration) => alteration.rename_all(&mut reference.parent_columns),
                    None => reference.parent_columns.clear(),
                }
                Some(reference)
            });
        }
        let altered = self.altered(table, alteration, statement);
        // It may refer to columns that unlogged DDL has renamed.
        if altered.definition().is_none() {
            self.renames.note_placement(number, table);
        }
        self.set(number, table, altered);
    }

    fn rename(&mut self, number: u64, from: &Name, to: &Name) {
        let moved = self.tracked(from);
        self.set(number, from, State::Absent);
        self.set(number, to, moved);
        self.update_references(number, from, |reference| {
            Some(Reference {
                parent: to.clone(),
                ..reference
            })
        });
    }

    /// Marks all tables unknown, because statements before this transaction may have been missed.
    pub(crate) fn forget_all(&mut self, number: u64) {
        self.renames.note_placement(number, &Name::default());
        self.reject_presumptions();
        self.set_incomplete();
        self.databases = Arc::default();
        self.set_all(number, None, &State::Unknown);
    }

    /// Returns a history of the same source in which all tables are unknown.
    pub(crate) fn emptied(&self) -> History {
        History {
            folds_case: self.folds_case,
            renames: self.renames.clone(),
            ..History::default()
        }
    }

    /// Returns the number of tracked databases and tables.
    pub(crate) fn objects(&self) -> usize {
        self.databases.len() + self.tables.size()
    }

    /// Adapts the history to an imported log. That log ends with the transaction that the history
    /// knows as `last`, and gives it the number `renumbered`.
    pub fn rebase(&mut self, last: u64, renumbered: u64) {
        // The log will continue with transactions other than those that the history has seen.
        let is_ahead = self.until > last;
        self.reject_presumptions();
        if is_ahead {
            self.complete_databases = SharedSet::default();
        }
        let listed = self.tables.size();
        self.edit_tables(
            |_| true,
            |states| {
                states.retain(|(from, _)| !is_ahead || *from <= last);
                for (from, _) in states.iter_mut() {
                    *from = from.saturating_add(renumbered).saturating_sub(last);
                }
            },
        );
        self.is_complete &= self.tables.size() == listed;
        self.renames.renumber(|from| {
            from.min(last)
                .saturating_add(renumbered)
                .saturating_sub(last)
        });
        self.shadow_alters = ShadowAlters::default();
        self.until = renumbered;
        self.coverage = Coverage::after(Some(0), renumbered);
    }

    /// Returns the table's definition at a transaction, and the first transaction at which it
    /// changes.
    pub fn at(&self, name: &Name, number: u64) -> (Option<&Definition>, u64) {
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

    pub(crate) fn created(
        &self,
        table: &Name,
        body: Cursor<'_>,
        statement: &Statement<'_>,
    ) -> Option<Definition> {
        Definition::create(
            &Alteration::create_table(body, statement)?,
            &self.scope(table, statement),
        )
    }

    fn altered(
        &self,
        table: &Name,
        alteration: Option<Alteration<'_>>,
        statement: &Statement<'_>,
    ) -> State {
        let scope = self.scope(table, statement);
        self.tracked(table)
            .derive(|old| old.alter(&alteration?, &scope))
    }

    fn scope<'a>(&'a self, table: &'a Name, statement: &'a Statement<'_>) -> Scope<'a> {
        let charset = |database| self.databases.get(&self.fold(database))?.as_deref();
        Scope {
            statement,
            table,
            database_charset: charset(&table.0),
            session_charset: statement.database_charset.or(match &*statement.database {
                "" => statement.server_charset,
                default => charset(default),
            }),
        }
    }

    fn fold(&self, name: &str) -> String {
        match self.folds_case {
            true => fold_case(name),
            false => name.to_owned(),
        }
    }

    pub(crate) fn key(&self, (database, table): &Name) -> Name {
        (self.fold(database), self.fold(table))
    }

    pub(crate) fn knows_all_of(&self, database: &str) -> bool {
        self.is_complete || self.complete_databases.contains(&self.fold(database))
    }

    fn may_have_database(&self, name: &str) -> bool {
        self.databases.contains_key(&self.fold(name)) || !self.knows_all_of(name)
    }

    /// Records that a database has no tables.
    fn empty_database(&mut self, number: u64, name: &str) {
        self.set_all(number, Some(name), &State::Absent);
        self.set_complete(name);
    }

    /// Records that all tables of a database are listed.
    pub(crate) fn set_complete(&mut self, name: &str) {
        if !self.is_complete && self.complete_databases.size() < tables::TABLES_MAX {
            let key = self.fold(name);
            self.complete_databases.insert_mut(key);
        }
    }

    fn set_incomplete(&mut self) {
        self.is_complete = false;
        self.complete_databases = SharedSet::default();
    }

    /// Returns a table's latest state. A presumed table is unknown.
    pub(crate) fn now(&self, name: &Name) -> State {
        match self.tracked(name) {
            State::Presumed(..) => State::Unknown,
            state => state,
        }
    }

    pub(crate) fn tracked(&self, name: &Name) -> State {
        match self
            .tables
            .get(&self.key(name))
            .and_then(|states| states.last())
        {
            Some((_, state)) => state.clone(),
            None if self.knows_all_of(&name.0) => State::Absent,
            None => State::Unknown,
        }
    }

    pub(crate) fn set_database(&mut self, key: String, charset: Option<String>) {
        Arc::make_mut(&mut self.databases).insert(key, charset);
    }
}
