//! Finds the tables whose rows a foreign key action may change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_base::shared::SharedSet;

use super::charsets::fold_case;
use super::column::position;
use super::foreign_keys::{Action, Reference};
use super::history::State;
use super::{Definition, History, Name};

/// How the row events of one table may change the rows of another, or its own.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cascade {
    pub table: Name,
    pub on_delete: bool,
    /// The positions of the parent's columns whose change triggers it. Empty means any update.
    pub on_update: Option<Vec<usize>>,
    pub may_change_key: bool,
}

/// Each parent with each table that refers to it at any time. `None` stands for an unknown parent.
pub(crate) type Children = SharedSet<(Option<Name>, Name)>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RowChange<'a> {
    Delete,
    /// Of these columns, or of any if there are none.
    Update(&'a [String]),
}

impl History {
    /// Returns all tables whose rows a row event of `parent` in transaction `number` may change
    /// through foreign keys, ordered by name. A table whose parent is unknown is always listed.
    pub fn cascades_from(&self, parent: &Name, number: u64) -> Vec<Cascade> {
        let parent = self.key(parent);
        let definition = self.at(&parent, number).0;
        let mut triggers: BTreeMap<RowChange<'_>, Vec<_>> = BTreeMap::new();
        for (child, reference) in self.references_to(&parent, number) {
            for trigger in [
                RowChange::Delete,
                RowChange::Update(&reference.parent_columns),
            ] {
                if let Some(change) = trigger.through(reference) {
                    triggers.entry(trigger).or_default().push((child, change));
                }
            }
        }
        let any_change = [RowChange::Delete, RowChange::Update(&[])];
        for child in self.children(None) {
            if self.has_unknown_parent(child, self.state_at(child, number)) {
                for trigger in any_change {
                    let changes = triggers.entry(trigger).or_default();
                    changes.extend(any_change.map(|change| (child, change)));
                }
            }
        }
        let mut cascades = BTreeMap::new();
        for (trigger, changes) in triggers {
            for (table, change) in self.with_descendants(changes, number) {
                let cascade = cascades.entry(table).or_insert_with(|| Cascade {
                    table: table.clone(),
                    on_delete: false,
                    on_update: None,
                    may_change_key: false,
                });
                cascade.add_trigger(trigger, definition);
                cascade.may_change_key |= change.may_change_key(self.at(table, number).0);
            }
        }
        cascades.into_values().collect()
    }

    /// Returns the tables that have an action on `parent` at some time, but that a delete in transaction
    /// `number` is known not to reach. The number is the first later transaction at which any child changes.
    pub fn unlinked_children(&self, parent: &Name, number: u64) -> (Vec<Name>, u64) {
        let parent = self.key(parent);
        let children = || self.children(Some(parent.clone()));
        let changes = children()
            .chain(self.children(None))
            .map(|child| self.at(child, number).1);
        let linked = self.references_to(&parent, number);
        let unlinked = children().filter(|child| {
            !self.lacks_foreign_keys
                && !self.has_unknown_parent(child, self.state_at(child, number))
                && !linked
                    .iter()
                    .any(|(one, key)| one == child && RowChange::Delete.through(key).is_some())
        });
        (
            unlinked.cloned().collect(),
            changes.min().unwrap_or(u64::MAX),
        )
    }

    /// Returns all tables whose rows any write to this database may change through foreign keys.
    pub fn cascades_from_database(&self, database: &str, number: u64) -> BTreeSet<Name> {
        // No table has this name, so it leads only to the children of unknown parents.
        let unnamed = self.key(&(database.to_owned(), String::new()));
        let from_database = self
            .child_index()
            .range((Some(unnamed.clone()), Name::default())..);
        let parents = from_database
            .filter_map(|(parent, _)| parent.as_ref())
            .take_while(|parent| parent.0 == unnamed.0);
        BTreeSet::from_iter(parents.chain([&unnamed]))
            .into_iter()
            .flat_map(|parent| self.cascades_from(parent, number))
            .map(|cascade| cascade.table)
            .collect()
    }

    /// Whether cascades go unnoticed until all tables have been read again.
    pub fn lacks_foreign_keys(&self) -> bool {
        self.lacks_foreign_keys
    }

    /// Returns the tables that have, or may have, a cascading foreign key now.
    pub fn possible_children(&self) -> impl Iterator<Item = &Name> {
        self.cascading.iter().filter(|child| {
            let state = self.state_at(child, u64::MAX);
            state.known().is_some_and(Definition::has_cascade)
                || self.has_unknown_parent(child, state)
        })
    }

    /// Returns a table that has to be read before the cascades from `parent` are known.
    pub(crate) fn awaited_for_cascades<'a>(
        &'a self,
        parent: &'a Name,
        number: u64,
    ) -> Option<&'a Name> {
        let has_children = self.children(Some(self.key(parent))).next().is_some();
        // A source that has not been read may have any foreign keys.
        let own = (has_children || !self.is_read()).then_some(parent);
        own.into_iter()
            .chain(self.children(None))
            .find(|name| self.awaits(name, number))
    }

    /// Returns the known tables with a cascade whose parent only a read can tell.
    pub(crate) fn unresolved_children(&self) -> BTreeSet<Name> {
        let is_unresolved = |child: &&Name| {
            let definition = self.at(child, u64::MAX).0;
            definition.is_some_and(|known| known.foreign_keys.has_unknown_parent())
        };
        self.children(None).filter(is_unresolved).cloned().collect()
    }

    pub(crate) fn note_cascade(&mut self, table: &Name) {
        let key = self.key(table);
        if !self.cascading.contains(&key)
            && let Some(states) = self.tables.get(&key).cloned()
        {
            self.cascading.insert_mut(key.clone());
            self.index_states(&key, &states);
        }
    }

    /// Keeps the index of children current, given new states of a table.
    pub(crate) fn index_states(&mut self, child: &Name, states: &[(u64, State)]) {
        if self.cascading.contains(child)
            && let Some(mut index) = self.caches.children.take()
        {
            self.add_parents(&mut index, child, states);
            self.caches.children = index.into();
        }
    }

    /// Replaces each reference to `parent` from transaction `number` on. `None` makes it unknown.
    pub(crate) fn update_references(
        &mut self,
        number: u64,
        parent: &Name,
        update: impl Fn(Reference) -> Option<Reference>,
    ) {
        let parent = self.key(parent);
        for child in &Vec::from_iter(self.children(Some(parent.clone())).cloned()) {
            let mut state = self.tracked(child);
            let Some(definition) = state.definition_mut() else {
                continue;
            };
            let is_affected = |reference: &Reference| self.key(&reference.parent) == parent;
            if !definition
                .foreign_keys
                .references()
                .flatten()
                .any(is_affected)
            {
                continue;
            }
            for slot in Arc::make_mut(definition).foreign_keys.references_mut() {
                if let Some(reference) = slot.take_if(|reference| is_affected(reference)) {
                    *slot = update(reference);
                }
            }
            if state != self.tracked(child) {
                self.set(number, child, state);
                self.note_ddl(number, child);
            }
        }
    }

    fn with_descendants<'a>(
        &'a self,
        mut pending: Vec<(&'a Name, RowChange<'a>)>,
        number: u64,
    ) -> BTreeSet<(&'a Name, RowChange<'a>)> {
        let mut reached = BTreeSet::new();
        while let Some((table, change)) = pending.pop() {
            if reached.insert((table, change)) {
                for (child, reference) in self.references_to(table, number) {
                    pending.extend(change.through(reference).map(|next| (child, next)));
                }
            }
        }
        reached
    }

    fn references_to(&self, parent: &Name, number: u64) -> Vec<(&Name, &Reference)> {
        let mut found = Vec::new();
        for child in self.children(Some(parent.clone())) {
            let Some(definition) = self.at(child, number).0 else {
                continue;
            };
            for reference in definition.foreign_keys.references().flatten() {
                if self.key(&reference.parent) == *parent {
                    found.push((child, reference));
                }
            }
        }
        found
    }

    fn has_unknown_parent(&self, child: &Name, state: &State) -> bool {
        match state.known() {
            Some(known) if !known.is_partial => known.foreign_keys.has_unknown_parent(),
            Some(_) | None => *state != State::Absent && self.cascading.contains(child),
        }
    }

    fn children(&self, parent: Option<Name>) -> impl Iterator<Item = &Name> {
        let pairs = self
            .child_index()
            .range((parent.clone(), Name::default())..);
        pairs.map_while(move |(other, child)| (*other == parent).then_some(child))
    }

    fn child_index(&self) -> &Children {
        self.caches.children.get_or_init(|| {
            let mut index = Children::default();
            for child in &self.cascading {
                let states = self.tables.get(child).map_or(&[][..], Vec::as_slice);
                self.add_parents(&mut index, child, states);
            }
            index
        })
    }

    fn add_parents(&self, index: &mut Children, child: &Name, states: &[(u64, State)]) {
        for (_, state) in states {
            if self.has_unknown_parent(child, state) {
                index.insert_mut((None, child.clone()));
            }
            let Some(definition) = state.definition() else {
                continue;
            };
            for reference in definition.foreign_keys.references().flatten() {
                index.insert_mut((Some(self.key(&reference.parent)), child.clone()));
            }
        }
    }
}

impl Cascade {
    fn add_trigger(&mut self, trigger: RowChange<'_>, parent: Option<&Definition>) {
        let RowChange::Update(columns) = trigger else {
            self.on_delete = true;
            return;
        };
        let positions = columns.iter().map(|name| position(&parent?.columns, name));
        let mut positions = positions
            .collect::<Option<BTreeSet<_>>>()
            .unwrap_or_default();
        match &self.on_update {
            Some(earlier) if earlier.is_empty() || positions.is_empty() => positions.clear(),
            Some(earlier) => positions.extend(earlier),
            None => {}
        }
        self.on_update = Some(positions.into_iter().collect());
    }
}

impl RowChange<'_> {
    /// Returns what this change of a parent row does to its child rows.
    fn through(self, reference: &Reference) -> Option<RowChange<'_>> {
        let update = RowChange::Update(&reference.columns);
        match self {
            RowChange::Delete => match reference.on_delete? {
                Action::Cascade => Some(RowChange::Delete),
                Action::SetNull => Some(update),
            },
            RowChange::Update(columns) => {
                reference.on_update?;
                may_intersect(columns, &reference.parent_columns).then_some(update)
            }
        }
    }

    fn may_change_key(self, table: Option<&Definition>) -> bool {
        let RowChange::Update(columns) = self else {
            return false;
        };
        table.is_none_or(|table| {
            let key = table.key().into_iter();
            let key: Vec<_> = key.map(|at| fold_case(&table.columns[at].name)).collect();
            may_intersect(columns, &key)
        })
    }
}

fn may_intersect(left: &[String], right: &[String]) -> bool {
    left.is_empty() || right.is_empty() || left.iter().any(|name| right.contains(name))
}
