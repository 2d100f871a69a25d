//! Records the events after which a table's present columns no longer show their earlier order.
//!
//! The types in a table map prove nothing, because one statement can exchange two columns along with their
//! types.

use crate::cursor::Cursor;
use crate::history::State;
use crate::{Ddl, History, Name};

/// If a read defines more tables than this, one record stands for all.
const FIRST_DEFINITIONS_MAX: usize = 1_000;

/// What `DROP` can remove, apart from a column.
const DROPPED_OBJECTS: [&str; 10] = [
    "INDEX",
    "KEY",
    "PRIMARY KEY",
    "FOREIGN KEY",
    "CHECK",
    "CONSTRAINT",
    "PARTITION",
    "PERIOD FOR",
    "SYSTEM VERSIONING",
    "TABLESPACE",
];

impl History {
    /// Call it before the DDL is applied.
    pub(crate) fn note_placements(&mut self, number: u64, ddl: &Ddl<'_>) {
        match ddl {
            Ddl::Alter { table, clauses, .. } if clauses.list().any(places_column) => {
                self.renames.note_placement(number, table);
            }
            Ddl::Drop(tables) => {
                for table in tables {
                    self.renames.note_placement(number, table);
                }
            }
            // Even with IF NOT EXISTS, it may follow an unlogged DROP.
            Ddl::Create { table, .. } if self.tracked(table).definition().is_some() => {
                self.renames.note_placement(number, table);
            }
            Ddl::DropDatabase(name)
            | Ddl::Database {
                name,
                replaces: true,
                ..
            } => {
                let database = (name.clone(), String::new());
                self.renames.note_placement(number, &database);
            }
            _ => {}
        }
    }

    /// Takes a read that began after transaction `began`, before it is merged. It names the earlier rows of a
    /// table that had no definition, and nothing shows whether their columns were in the same order.
    pub(crate) fn note_first_definitions(&mut self, listed: &[Name], began: u64) {
        let is_first = |name: &&Name| {
            let follows_ddl = self.change(name).is_some_and(|change| !change.is_mismatch);
            self.tracked(name) == State::Unknown
                && self.unchanged_from(name) <= began
                && (follows_ddl || self.last_definition(name, u64::MAX).is_none())
        };
        let mut tables = Vec::from_iter(listed.iter().filter(is_first).cloned());
        if tables.len() > FIRST_DEFINITIONS_MAX {
            tables = vec![Name::default()];
        }
        for table in &tables {
            self.renames.note_placement(began + 1, table);
        }
    }

    /// Call it when tracking starts again. The moves that the former history had found are gone.
    pub fn distrust_earlier_order(&mut self, began: u64) {
        self.renames.note_placement(began + 1, &Name::default());
    }

    /// Returns the first transaction for whose rows a table's present columns prove the order.
    pub(super) fn in_order_from(&self, key: &Name) -> u64 {
        self.last_placement(std::slice::from_ref(key))
            .max(self.changed_at(key))
            .max(self.renames.last_move(key))
    }

    /// Returns the last placement in a table that has had these names, or 0.
    pub(super) fn last_placement(&self, keys: &[Name]) -> u64 {
        let databases = keys.iter().map(|key| (key.0.clone(), String::new()));
        let owners = keys.iter().cloned().chain(databases);
        let placements = owners.map(|owner| self.renames.last_placement(&owner));
        placements.fold(self.renames.last_placement(&Name::default()), u64::max)
    }
}

/// Whether a clause of `ALTER TABLE` drops a column, or puts one in a position.
fn places_column(mut clause: Cursor<'_>) -> bool {
    if clause.take("DROP") {
        return !clause.sees(&DROPPED_OBJECTS);
    }
    clause.sees(&["MODIFY", "CHANGE"]) && clause.contains(&["FIRST", "AFTER"])
}
