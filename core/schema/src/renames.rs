//! Remembers the former names of tables and columns, so that a rename cannot reveal a hidden column.
//!
//! Renames belong to names, not to definitions. They therefore outlast a table that is unknown,
//! swapped or created again. The [lineage](super::lineage) travels with them. These types are
//! [stored](super::stored).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use kingbus_base::shared::{self, SharedMap};
use serde::{Deserialize, Serialize};

use super::column_order::displaced_columns;
use super::cursor::Cursor;
use super::filter::shadow;
use super::history::State;
use super::lineage::{Lineage, Origin, folded};
use super::{Ddl, Definition, History, Name, fold_case};

/// Beyond this, the oldest renames are forgotten, those of tables first.
pub(crate) const RENAMES_MAX: usize = 1_000_000;

/// From this many renames or origins on, those of tables that are gone are forgotten.
const RENAMES_KEPT: usize = 5_000;
const ORIGINS_KEPT: usize = 100_000;

/// Limit on the renames that one comparison of columns adds.
const INFERRED_MAX: usize = 1_024;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renames {
    /// Each with its first transaction, by the name of the table in lower case.
    all: SharedMap<(Name, Rename), u64>,
    #[serde(skip)]
    pub(crate) lineage: Lineage,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
enum Rename {
    Table {
        old: Name,
    },
    /// In lower case. Without a new name, it is [`MOVE`] or a [`placement`].
    Column {
        old: String,
        new: String,
    },
}

/// Stands for the last unlogged DDL that has moved a table's columns. The released format can store it.
const MOVE: Rename = Rename::Column {
    old: String::new(),
    new: String::new(),
};

/// Stands for the last [placement](Renames::note_placement) in a table.
fn placement() -> Rename {
    Rename::Column {
        old: "*".to_owned(),
        new: String::new(),
    }
}

impl Rename {
    fn is_rename(&self) -> bool {
        !matches!(self, Rename::Column { new, .. } if new.is_empty())
    }
}

/// The new names of tables by their old ones, in lower case, each with its first transaction.
pub(crate) type Successors = BTreeMap<Name, Vec<(Name, u64)>>;

/// The names that a table and its columns have had.
#[derive(Default)]
pub(crate) struct FormerNames<'a> {
    /// Includes the present name, and those of the tables that it is a copy of.
    pub(crate) tables: BTreeSet<Name>,
    /// Those among them that it has never had itself.
    pub(crate) copied: BTreeSet<Name>,
    columns: BTreeMap<&'a str, Vec<&'a str>>,
    /// By the column that is computed from them.
    inputs: BTreeMap<&'a str, Vec<&'a str>>,
}

impl Renames {
    /// Records the renames in DDL, even if the rest of it is not understood.
    pub fn follow(&mut self, number: u64, ddl: &Ddl<'_>) {
        self.lineage.follow(number, ddl);
        if let Ddl::Alter { table, clauses, .. } = ddl {
            for (old, new) in clauses.list().filter_map(renamed_column) {
                self.add_column(number, table, old, new);
            }
        }
        for effect in ddl.effects() {
            if let Some(old) = effect.from {
                self.add(number, &effect.table, Rename::Table { old });
            }
        }
    }

    /// Records the renames that the binlog may lack, given a table's earlier definition and its present
    /// columns. One that has vanished may have become any that has appeared. Returns those, and the ones
    /// whose position another has taken.
    pub fn infer(
        &mut self,
        number: u64,
        table: &Name,
        earlier: &Definition,
        present: &[&str],
    ) -> Vec<String> {
        let old: BTreeSet<_> = earlier
            .columns
            .iter()
            .map(|column| fold_case(&column.name))
            .collect();
        let new: BTreeSet<_> = present.iter().map(|name| fold_case(name)).collect();
        let former = self.former_names(table, u64::MAX);
        let renamed =
            BTreeSet::from_iter(new.difference(&old).flat_map(|name| former.of_column(name)));
        let missing = old.difference(&new).filter(|name| !renamed.contains(*name));
        let vanished = Vec::from_iter(missing.cloned());
        let pairs = vanished.iter().flat_map(|vanished| {
            new.difference(&old)
                .map(move |appeared| (vanished, appeared))
        });
        for (vanished, appeared) in pairs.take(INFERRED_MAX) {
            self.add_column(number, table, vanished, appeared);
            // When the rename happened is unknown, so the new name's rules apply to the old one at any time.
            let (column, input) = (vanished.clone(), appeared.clone());
            self.lineage.add(0, table, Origin::Input { column, input });
        }
        let displaced = displaced_columns(earlier, present).into_iter();
        let unexplained = displaced.filter(|name| !renamed.contains(name));
        vanished.into_iter().chain(unexplained).collect()
    }

    /// Records that unlogged DDL has moved a table's columns at some time before transaction `number`.
    pub(crate) fn note_move(&mut self, number: u64, table: &Name) {
        self.all.insert_mut((folded(table), MOVE), number);
    }

    /// Returns the transaction of the last [`note_move`](Self::note_move), or 0.
    pub(crate) fn last_move(&self, table: &Name) -> u64 {
        self.all.get(&(folded(table), MOVE)).copied().unwrap_or(0)
    }

    /// Records that no later check can show the order of a table's columns before transaction `number`. An
    /// empty name stands for all tables, or all databases.
    pub(crate) fn note_placement(&mut self, number: u64, table: &Name) {
        // Placements must not displace renames.
        let table = if self.len() < RENAMES_MAX / 2 {
            folded(table)
        } else {
            Name::default()
        };
        let number = number.max(self.last_placement(&table));
        self.all.insert_mut((table, placement()), number);
    }

    /// Returns the transaction of the last [`note_placement`](Self::note_placement), or 0.
    pub(crate) fn last_placement(&self, table: &Name) -> u64 {
        let key = (folded(table), placement());
        self.all.get(&key).copied().unwrap_or(0)
    }

    pub fn extend(&mut self, other: &Renames) {
        self.lineage.extend(&other.lineage);
        if self.all.is_empty() || self.shares_renames(other) || self.all == other.all {
            return self.all.clone_from(&other.all);
        }
        for ((table, rename), number) in other.all.iter() {
            if rename.is_rename() {
                self.add(*number, table, rename.clone());
            }
        }
    }

    /// Returns the names up to transaction `number`. A shadow table shares those of its original.
    pub(crate) fn former_names(&self, table: &Name, number: u64) -> FormerNames<'_> {
        let mut names = FormerNames::default();
        let mut pending = vec![table.clone()];
        let mut originals = Vec::new();
        let mut is_own = true;
        loop {
            is_own &= !pending.is_empty();
            let Some(table) = pending.pop().or_else(|| originals.pop()) else {
                return names;
            };
            if !names.tables.insert(table.clone()) {
                continue;
            }
            if !is_own {
                names.copied.insert(table.clone());
            }
            pending.extend(
                shadow::originals(&table.1).map(|original| (table.0.clone(), original.to_owned())),
            );
            for (rename, _) in self.of(&table).filter(|(_, from)| *from <= number) {
                match rename {
                    Rename::Table { old } => pending.push(old.clone()),
                    Rename::Column { new, .. } if new.is_empty() => {}
                    Rename::Column { old, new } => names.columns.entry(new).or_default().push(old),
                }
            }
            for (origin, _) in self.lineage.of(&table, number) {
                match origin {
                    Origin::Input { column, .. } if column.is_empty() => {}
                    Origin::Copy(original) => originals.push(original.clone()),
                    Origin::Input { column, input } => {
                        names.inputs.entry(column).or_default().push(input)
                    }
                }
            }
        }
    }

    /// Returns a table's name, and those that it was renamed to up to transaction `number`, in lower case.
    pub(crate) fn later_names(&self, table: &Name, number: u64) -> BTreeSet<Name> {
        let mut renamed_to = self.successors();
        let mut names = BTreeSet::new();
        let mut pending = vec![folded(table)];
        while let Some(name) = pending.pop() {
            let later = renamed_to.remove(&name).into_iter().flatten();
            pending.extend(
                later
                    .filter(|(_, from)| *from <= number)
                    .map(|(new, _)| new),
            );
            names.insert(name);
        }
        names
    }

    /// Returns the tables that one was renamed or copied from up to transaction `number`, and when.
    pub(crate) fn parents<'a>(
        &'a self,
        table: &Name,
        number: u64,
    ) -> impl Iterator<Item = (&'a Name, u64)> + use<'a> {
        let renamed = self
            .renamed_from(table)
            .filter(move |(_, from)| *from <= number);
        let copied = self
            .lineage
            .of(table, number)
            .filter_map(|(origin, from)| match origin {
                Origin::Copy(original) => Some((original, from)),
                Origin::Input { .. } => None,
            });
        renamed.chain(copied)
    }

    /// Returns the names from which a table was renamed, each with the first time.
    pub(crate) fn renamed_from<'a>(
        &'a self,
        table: &Name,
    ) -> impl Iterator<Item = (&'a Name, u64)> + use<'a> {
        self.of(table).filter_map(|(rename, from)| match rename {
            Rename::Table { old } => Some((old, from)),
            Rename::Column { .. } => None,
        })
    }

    /// Returns a name from which one of these transactions has renamed a table, unless it was a shadow table.
    pub fn renamed_within(&self, table: &Name, numbers: &RangeInclusive<u64>) -> Option<&Name> {
        let is_wanted = |(old, at): &(&Name, u64)| {
            numbers.contains(at) && shadow::originals(&old.1).next().is_none()
        };
        self.renamed_from(table).find(is_wanted).map(|(old, _)| old)
    }

    pub(crate) fn successors(&self) -> Successors {
        let mut renamed_to = Successors::new();
        for ((new, rename), from) in self.all.iter() {
            if let Rename::Table { old } = rename {
                renamed_to
                    .entry(folded(old))
                    .or_default()
                    .push((new.clone(), *from));
            }
        }
        renamed_to
    }

    /// Whether both are known to have the same renames, without comparing them.
    pub(crate) fn shares_renames(&self, other: &Renames) -> bool {
        self.all.ptr_eq(&other.all)
    }

    pub(crate) fn len(&self) -> usize {
        self.all.size()
    }

    /// Returns a column's name and those that it gets in these tables after transaction `number`, in lower
    /// case. A rename in a shadow table takes effect only at the cutover, whose time may be unknown.
    pub(crate) fn later_column_names(
        &self,
        tables: &[Name],
        column: &str,
        number: u64,
    ) -> BTreeSet<String> {
        let mut renamed_to: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for table in tables {
            let parents = self.parents(table, u64::MAX).flat_map(|(parent, since)| {
                let is_incoming = since > number || shadow::originals(&parent.1).next().is_some();
                self.of(parent)
                    .filter(move |(_, from)| is_incoming || *from > number)
            });
            for (rename, _) in self
                .of(table)
                .filter(|(_, from)| *from > number)
                .chain(parents)
            {
                if let Rename::Column { old, new } = rename
                    && rename.is_rename()
                {
                    renamed_to.entry(old).or_default().push(new);
                }
            }
        }
        let mut names = BTreeSet::new();
        let mut pending = vec![fold_case(column)];
        while let Some(name) = pending.pop() {
            let later = renamed_to.remove(&*name).unwrap_or_default();
            pending.extend(later.into_iter().map(str::to_owned));
            names.insert(name);
        }
        names
    }

    pub(crate) fn renumber(&mut self, renumbered: impl Fn(u64) -> u64) {
        self.lineage.renumber(&renumbered);
        let entries = self.all.iter();
        self.all = entries
            .map(|(key, number)| (key.clone(), renumbered(*number)))
            .collect();
    }

    /// Whether a table or one of its columns has ever been renamed.
    pub(crate) fn affect(&self, table: &Name) -> bool {
        self.of(table).any(|(rename, _)| rename.is_rename())
    }

    fn of<'a>(&'a self, table: &Name) -> impl Iterator<Item = (&'a Rename, u64)> + use<'a> {
        let table = folded(table);
        let first = (
            table.clone(),
            Rename::Table {
                old: Name::default(),
            },
        );
        self.all
            .range(first..)
            .take_while(move |((name, _), _)| *name == table)
            .map(|((_, rename), number)| (rename, *number))
    }

    pub(crate) fn add_table(&mut self, number: u64, table: &Name, old: &Name) {
        self.add(number, table, Rename::Table { old: old.clone() });
    }

    fn add_column(&mut self, number: u64, table: &Name, old: &str, new: &str) {
        let old = fold_case(old);
        let new = fold_case(new);
        if old != new {
            self.add(number, table, Rename::Column { old, new });
        }
    }

    fn add(&mut self, number: u64, table: &Name, rename: Rename) {
        let key = (folded(table), rename);
        if self.all.get(&key).is_some_and(|first| *first <= number) {
            return;
        }
        let all = &mut self.all;
        all.insert_mut(key, number);
        if all.size() > RENAMES_MAX {
            let oldest = all.iter().min_by_key(|((_, rename), number)| {
                (matches!(rename, Rename::Column { .. }), **number)
            });
            let oldest = oldest.expect("there are many").0.clone();
            all.remove_mut(&oldest);
        }
    }
}

impl<'a> FormerNames<'a> {
    /// Returns the old and the new name of each column rename.
    pub(crate) fn renamed_columns(&self) -> impl Iterator<Item = (&'a str, &'a str)> {
        self.columns
            .iter()
            .flat_map(|(new, former)| former.iter().map(|old| (*old, *new)))
    }

    /// Returns a column's present and former names in lower case.
    pub(crate) fn of_column(&self, column: &str) -> BTreeSet<String> {
        let column = fold_case(column);
        let mut names = BTreeSet::new();
        let mut pending = vec![&*column];
        while let Some(name) = pending.pop() {
            if names.insert(name.to_owned()) {
                pending.extend(self.columns.get(name).into_iter().flatten());
            }
        }
        names
    }

    /// Whether any column may be computed from this one.
    pub(crate) fn is_input(&self, column: &str) -> bool {
        let names = self.of_column(column);
        self.inputs
            .values()
            .flatten()
            .any(|input| names.contains(*input))
    }

    /// Returns all names of the columns from which one is computed, also through others.
    pub(crate) fn inputs_of(&self, column: &str) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        if self.inputs.is_empty() {
            return found;
        }
        let inputs = |name: &str| self.inputs.get(name).into_iter().flatten().copied();
        let mut pending =
            Vec::from_iter(self.of_column(column).iter().flat_map(|name| inputs(name)));
        while let Some(name) = pending.pop() {
            if found.insert(name.to_owned()) {
                pending.extend(inputs(name));
                pending.extend(self.columns.get(name).into_iter().flatten());
                // MariaDB lets an input be renamed.
                let later = self.columns.iter().filter(|(_, old)| old.contains(&name));
                pending.extend(later.map(|(new, _)| *new));
            }
        }
        found
    }
}

impl History {
    pub fn renames(&self) -> &Renames {
        &self.renames
    }

    /// Returns the definition that a table last had up to a transaction, even if it has become unknown
    /// since, and the transaction from which that applied.
    pub fn last_definition(&self, name: &Name, number: u64) -> Option<(u64, &Definition)> {
        let mut states = self.tables.get(&self.key(name))?.iter();
        let (from, state) =
            states.rfind(|(from, state)| *from <= number && *state != State::Unknown)?;
        Some((*from, state.definition()?))
    }

    /// Compares the tables with a read that began after transaction `began`.
    pub(crate) fn infer_renames(&mut self, shown: &History, began: u64) {
        let mut renames = std::mem::take(&mut self.renames);
        renames.lineage.extend(&shown.renames.lineage);
        for (name, columns) in shown.tables() {
            let Some(columns) = columns.filter(|_| self.changed_at(name) <= began) else {
                continue;
            };
            if let Some((from, earlier)) = self.last_definition(name, u64::MAX) {
                let vanished = renames.infer(from, name, earlier, &columns);
                renames.note_vanished(began + 1, name, from, &vanished);
            } else {
                renames.note_unlogged_table(began + 1, name, &columns, self);
                self.infer_from_former_tables(&mut renames, name, &columns, began);
            }
        }
        self.renames = renames;
    }

    /// Forgets the renames of tables that are gone, so that rotating tables do not displace others, and what
    /// only the rows before transaction `number` need.
    pub(crate) fn prune_renames(&mut self, number: u64) {
        if self.renames.len() < RENAMES_KEPT && self.renames.lineage.len() < ORIGINS_KEPT {
            return;
        }
        let names = self
            .tables
            .keys()
            .flat_map(|name| self.renames.former_names(name, u64::MAX).tables);
        let needed: BTreeSet<Name> = names.map(|name| folded(&name)).collect();
        shared::retain(&mut self.renames.all, |(table, rename), at| {
            if rename.is_rename() {
                needed.contains(table)
            } else {
                *at > number
            }
        });
        self.renames.lineage.retain(|table| needed.contains(table));
    }
}

fn renamed_column(mut clause: Cursor<'_>) -> Option<(&str, &str)> {
    clause.require(&["CHANGE COLUMN", "CHANGE", "RENAME COLUMN"])?;
    clause.take("IF EXISTS");
    let old = clause.unqualified()?;
    clause.take("TO");
    Some((old, clause.unqualified()?))
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::scn::Scn;

    use crate::Selection;
    use crate::merge::tests::{ddl, read, tracked};

    #[test]
    fn former_name_is_reported_for_its_range_unless_it_is_a_shadow_table() {
        let mut history = tracked(&[("t", "id INT"), ("_t_gho", "id INT")]);
        ddl(&mut history, 12, "RENAME TABLE t TO _t_del, _t_gho TO t");
        ddl(&mut history, 13, "RENAME TABLE t TO u");
        ddl(&mut history, 15, "RENAME TABLE u TO t");
        let table = ("d".to_owned(), "t".to_owned());
        let former = |numbers| Some(&*history.renames().renamed_within(&table, &numbers)?.1);
        assert_eq!(
            [1..=12, 1..=15, 16..=20].map(former),
            [None, Some("u"), None]
        );
    }

    #[test]
    fn hidden_column_stays_hidden_through_a_failover_a_read_a_purge_and_a_restart() {
        let swap = "ALTER TABLE _t_gho CHANGE secret x INT; RENAME TABLE t TO _t_del, _t_gho TO t";
        for (script, table) in [
            (
                "ALTER TABLE t CHANGE Secret y NOVELTY; ALTER TABLE t RENAME COLUMN y TO X",
                "t",
            ),
            (
                "ALTER TABLE t CHANGE secret x INT, RENAME u; RENAME TABLE u TO v",
                "v",
            ),
            ("ALTER TABLE t CHANGE secret x INT", "_t_new"),
            (swap, "t"),
            (
                "ALTER TABLE t COMMENT 'only the new source has another name'",
                "t",
            ),
        ] {
            let mut history = tracked(&[("t", "id INT, secret INT")]);
            for (number, text) in (12..).zip(script.split("; ")) {
                ddl(&mut history, number, text);
            }
            history.continue_after(20, Scn::new(1, 20));
            read(&mut history, 30, &[(table, "id INT, x INT")]);
            history.forget_before(40);
            let history = history.reloaded(4);
            for selection in [
                Selection::default().without_columns("d.t.secret"),
                Selection::default().only_columns("d.t.id,d.t.x"),
            ] {
                let mut selection = selection.expect("valid");
                selection.follow_renames(history.renames(), 40);
                assert!(selection.excludes_column("d", table, "x"), "{script}");
                assert!(!selection.excludes_column("d", table, "id"), "{script}");
                selection.follow_renames(history.renames(), 11);
                assert!(!selection.excludes_column("d", table, "x"), "{script}");
            }
        }
    }
}
