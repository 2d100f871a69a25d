//! Records what a history has seen of the current source. That determines which definitions have to
//! be read, and how far back a definition that is read applies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_binlog::scn::Scn;
use serde::{Deserialize, Serialize};

use super::history::State;
use super::{Ddl, Definition, History, Name, Statement, TableEffect};

/// With more changed tables than this, the older half is forgotten.
const CHANGES_MAX: usize = 4_096;

/// How many recently written tables are remembered.
const WRITTEN_MAX: usize = 256;

/// The part of the current source's binlog that a history has seen.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Coverage {
    /// The generation of the newest definitions. The first stored format does not record it.
    pub(crate) generation: Option<u64>,
    /// Any table may have changed up to and including this transaction.
    pub(crate) since: u64,
    /// The last change of each table after `since`. A database is listed with an empty table name.
    changes: Arc<BTreeMap<Name, Change>>,
    /// The transaction after which the last read of this source began.
    pub(crate) read_at: Option<u64>,
    /// The tables that were written most recently, on any source, each with such a transaction.
    pub(crate) written: Arc<BTreeMap<Name, u64>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Change {
    pub(crate) number: u64,
    /// Evidence is a table map that does not match the history, rather than DDL.
    pub(crate) is_mismatch: bool,
}

impl Coverage {
    /// Starts after transaction `since`, with nothing read.
    pub(crate) fn after(generation: Option<u64>, since: u64) -> Coverage {
        Coverage {
            generation,
            since,
            ..Coverage::default()
        }
    }

    pub(crate) fn note_write(&mut self, number: u64, name: Name) {
        let written = Arc::make_mut(&mut self.written);
        written.insert(name, number);
        if written.len() > WRITTEN_MAX {
            let oldest = written.values().copied().min();
            written.retain(|_, number| Some(*number) > oldest);
        }
    }

    fn note(&mut self, key: Name, change: Change) {
        let changes = Arc::make_mut(&mut self.changes);
        changes.insert(key, change);
        if changes.len() > CHANGES_MAX {
            let mut numbers: Vec<u64> = changes.values().map(|change| change.number).collect();
            self.since = self
                .since
                .max(*numbers.select_nth_unstable(CHANGES_MAX / 2).1);
            changes.retain(|_, change| change.number > self.since);
        }
    }
}

impl History {
    /// Returns the existing tables, each with its definition if known.
    pub(crate) fn definitions(&self) -> impl Iterator<Item = (&Name, Option<&Definition>)> {
        self.tables.iter().filter_map(|(name, states)| {
            let (_, state) = states.last().filter(|(_, state)| *state != State::Absent)?;
            Some((name, state.known()))
        })
    }

    /// Returns the names of the existing tables.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.definitions().map(|(name, _)| name)
    }

    /// Applies a statement of transaction `number`, and records which tables it changed.
    pub(crate) fn track(&mut self, number: u64, statement: &Statement<'_>) {
        self.follow(number, statement);

        let tokens = statement.tokens();
        match Ddl::parse(&tokens, &statement.database) {
            ddl if !ddl.affects_schema(statement.flavor) => {}
            Ddl::Unreadable => self.coverage.since = number,
            Ddl::Database { name, .. } | Ddl::DropDatabase(name) => {
                self.note_ddl(number, &(name, String::new()));
            }
            Ddl::Shadow(names) => {
                for name in &names {
                    if self.is_listed_unknown(name) {
                        self.note_ddl(number, name);
                    }
                }
            }
            ddl => {
                for TableEffect { table: name, .. } in &ddl.effects() {
                    self.note_ddl(number, name);
                    self.list_if_unknown(number, name);
                }
            }
        }
    }

    pub(crate) fn note_ddl(&mut self, number: u64, name: &Name) {
        let change = Change {
            number,
            is_mismatch: false,
        };
        self.coverage.note(self.key(name), change);
    }

    /// Makes a table unknown, because its table map in transaction `number` contradicts the history
    /// or is the first sign of it.
    pub(crate) fn reject(&mut self, number: u64, name: &Name) {
        self.note_first_rows(number, name);
        self.note_unlogged_table(number, name);
        if self.is_read() || self.now(name) != State::Unknown {
            self.coverage.note(
                self.key(name),
                Change {
                    number,
                    is_mismatch: true,
                },
            );
        }
        self.set(number, name, State::Unknown);
    }

    /// Whether the transactions after `scn` come from a later source than the definitions.
    pub(crate) fn predates(&self, scn: Scn) -> bool {
        self.coverage
            .generation
            .is_some_and(|own| own < scn.generation())
    }

    /// Continues after `scn`, having seen the transactions up to `followed`. All tables become
    /// unknown if the source has changed or transactions were missed.
    pub(crate) fn continue_after(&mut self, followed: u64, scn: Scn) {
        let generation = self.coverage.generation.max(Some(scn.generation()));
        if self.predates(scn) || scn.number() > followed {
            if scn.number() > followed {
                self.forget_all(followed + 1);
            } else {
                // Unlogged DDL is not replicated, so the new source cannot confirm the former one's columns.
                self.renames.note_placement(followed + 1, &Name::default());
                self.presume_all(followed + 1);
            }
            self.coverage = Coverage {
                written: self.coverage.written.clone(),
                ..Coverage::after(generation, scn.number())
            };
        }
        self.coverage.generation = generation;
    }

    pub(crate) fn change(&self, name: &Name) -> Option<Change> {
        self.coverage.changes.get(&self.key(name)).copied()
    }

    /// Returns the last transaction that may have changed a table or its database.
    pub(crate) fn changed_at(&self, name: &Name) -> u64 {
        let changes = [
            self.change(name),
            self.change(&(name.0.clone(), String::new())),
        ];
        changes
            .iter()
            .flatten()
            .map(|change| change.number)
            .fold(self.coverage.since, u64::max)
    }

    /// Returns a table's state at a transaction.
    pub(crate) fn state_at(&self, name: &Name, number: u64) -> &State {
        let mut states = self.tables.get(&self.key(name)).into_iter().flatten();
        if let Some((_, state)) = states.rfind(|(from, _)| *from <= number) {
            return state;
        }
        // A later read or DROP DATABASE may be what has made the list of tables complete.
        let was_complete = self.knows_all_of(&name.0)
            && self.coverage.read_at <= Some(number)
            && self.changed_at(&(name.0.clone(), String::new())) <= number;
        if was_complete {
            &State::Absent
        } else {
            &State::Unknown
        }
    }

    /// Whether the current source has been read since all tables last became unknown.
    pub fn is_read(&self) -> bool {
        self.coverage.read_at >= Some(self.coverage.since)
    }

    /// Whether a table has become unknown, or has changed while unknown, since the last read.
    pub(crate) fn awaits_any(&self) -> bool {
        self.has_presumptions()
            || self
                .definitions()
                .any(|(name, known)| known.is_none() && self.awaits(name, u64::MAX))
    }

    /// Returns the unknown tables that streams are likely to wait for, if reading all would be slow.
    pub(crate) fn urgent(&self) -> BTreeSet<Name> {
        let is_urgent =
            |name: &&Name| self.tables.size() > WRITTEN_MAX && self.awaits(name, u64::MAX);
        self.coverage
            .written
            .keys()
            .filter(is_urgent)
            .cloned()
            .collect()
    }

    /// Whether a read that is due may supply a table's definition for transaction `number`.
    pub(crate) fn awaits(&self, name: &Name, number: u64) -> bool {
        if matches!(self.state_at(name, number), State::Presumed(..)) {
            return true;
        }
        // After the first read, only a listed table causes another one.
        let causes_read = !self.is_read() || self.tables.contains_key(&self.key(name));
        causes_read
            && self.now(name) == State::Unknown
            && self.coverage.read_at < Some(self.changed_at(name))
            && self.unchanged_from(name) <= number
    }

    /// Returns the first transaction from which the binlog shows no change to a table.
    pub(crate) fn unchanged_from(&self, name: &Name) -> u64 {
        let changed = self.change(name).map_or(0, |change| change.number);
        changed.max(self.coverage.since + 1)
    }

    /// Lists a table that is unknown only because the history is incomplete.
    pub(crate) fn list_if_unknown(&mut self, number: u64, name: &Name) {
        if self.now(name) == State::Unknown && !self.tables.contains_key(&self.key(name)) {
            self.set(number, name, State::Unknown);
        }
    }

    /// Whether a table is listed as unknown, so that a table map can add nothing.
    pub(crate) fn is_listed_unknown(&self, name: &Name) -> bool {
        self.tables.contains_key(&self.key(name)) && self.now(name) == State::Unknown
    }
}
