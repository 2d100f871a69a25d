//! Records the events after which a table's present columns no longer show their earlier order.
//!
//! DDL keeps the relative order of the columns that it neither moves nor drops, so a later check still finds
//! an unlogged move among those.

use std::collections::BTreeSet;

use crate::cursor::Cursor;
use crate::history::State;
use crate::{Ddl, History, Name, fold_case};

/// Stands for all columns of a table.
pub(crate) const ALL: &str = "*";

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

/// The columns that may have been at other positions than the history says.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Unplaced {
    /// By their names in lower case. The others were in the history's order.
    Columns(BTreeSet<String>),
    All,
}

impl Unplaced {
    /// Takes each column's name and logged type, in the history's order. Returns the groups of positions
    /// whose columns may have changed places without changing the table map.
    pub fn groups<T: PartialEq>(&self, columns: &[(&str, T)]) -> Vec<Vec<usize>> {
        let is_unplaced = |at: &usize| match self {
            Unplaced::Columns(names) => names.contains(&fold_case(columns[*at].0)),
            Unplaced::All => true,
        };
        let unplaced = Vec::from_iter((0..columns.len()).filter(is_unplaced));
        let is_like = |one: usize, other: usize| columns[one].1 == columns[other].1;
        // A single column shifts all that it passes.
        if let [at] = unplaced[..] {
            let before = (0..at).rev().take_while(|other| is_like(at, *other));
            let after = (at..columns.len()).take_while(|other| is_like(at, *other));
            return vec![before.chain(after).collect()];
        }
        let mut groups: Vec<Vec<usize>> = Vec::new();
        for at in unplaced {
            if !groups.iter().any(|group| is_like(group[0], at)) {
                let alike = (0..columns.len()).filter(|other| is_like(at, *other));
                groups.push(alike.collect());
            }
        }
        groups
    }
}

impl History {
    /// Call it before the DDL is applied.
    pub(crate) fn note_placements(&mut self, number: u64, ddl: &Ddl<'_>) {
        match ddl {
            Ddl::Alter { table, clauses, .. } => {
                for column in clauses.list().filter_map(placed_column) {
                    self.renames
                        .note_placement(number, table, &fold_case(column));
                }
            }
            Ddl::Drop(tables) => {
                for table in tables {
                    self.renames.note_placement(number, table, ALL);
                }
            }
            Ddl::Create {
                table,
                if_missing: false,
                ..
            } if self.tracked(table).definition().is_some() => {
                self.renames.note_placement(number, table, ALL);
            }
            Ddl::DropDatabase(name)
            | Ddl::Database {
                name,
                replaces: true,
                ..
            } => {
                let database = (name.clone(), String::new());
                self.renames.note_placement(number, &database, ALL);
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
            self.renames.note_placement(began + 1, table, ALL);
        }
    }

    /// Returns the first transaction for whose rows a table's present columns prove the whole order.
    pub(super) fn in_order_from(&self, key: &Name) -> u64 {
        let owners = owners(std::slice::from_ref(key));
        let placed =
            owners.filter_map(|owner| self.renames.placements(&owner, 0).map(|(_, at)| at).max());
        placed.fold(
            self.changed_at(key).max(self.renames.last_move(key)),
            u64::max,
        )
    }

    /// Returns the columns that a check cannot place in the rows of transaction `number`, if the table has
    /// had these names since. Also returns the first later transaction for which they may be fewer.
    pub(super) fn unplaced(&self, keys: &[Name], number: u64) -> Option<(Unplaced, u64)> {
        let mut columns = BTreeSet::new();
        let mut first = None;
        for owner in owners(keys) {
            for (column, at) in self.renames.placements(&owner, number) {
                columns.extend(self.renames.former_column_names(&owner, column));
                first = Some(at.min(first.unwrap_or(at)));
            }
        }
        let unplaced = if columns.contains(ALL) {
            Unplaced::All
        } else {
            Unplaced::Columns(columns)
        };
        Some((unplaced, first?))
    }
}

/// Returns the names under which the placements of these tables are recorded.
fn owners(keys: &[Name]) -> impl Iterator<Item = Name> {
    let databases = keys.iter().map(|key| (key.0.clone(), String::new()));
    keys.iter()
        .cloned()
        .chain(databases)
        .chain([Name::default()])
}

/// Returns the column that a clause of `ALTER TABLE` drops or puts in a position, by its name before that.
fn placed_column(mut clause: Cursor<'_>) -> Option<&str> {
    let is_drop = clause.take("DROP");
    if is_drop && clause.sees(&DROPPED_OBJECTS) {
        return None;
    }
    if !is_drop {
        clause.require(&["MODIFY", "CHANGE"])?;
    }
    clause.take("COLUMN");
    clause.take("IF EXISTS");
    let column = clause.unqualified()?;
    (is_drop || clause.contains(&["FIRST", "AFTER"])).then_some(column)
}

#[test]
fn column_can_only_have_changed_places_with_those_of_its_type() {
    let columns = [("a", 1), ("b", 2), ("C", 2), ("d", 1), ("e", 2), ("f", 3)];
    let groups = |names: &[&str]| {
        Unplaced::Columns(names.iter().map(|name| name.to_string()).collect()).groups(&columns)
    };
    assert_eq!(groups(&["c"]), [[1, 2]]);
    assert_eq!(groups(&["e", "added_later"]), [[4]]);
    assert_eq!(groups(&["a", "f"]), [vec![0, 3], vec![5]]);
    assert_eq!(
        Unplaced::All.groups(&columns),
        [vec![0, 3], vec![1, 2, 4], vec![5]]
    );
}
