//! Stores the states of a history's tables, so that a change costs the same however many there are.

use std::sync::{Arc, OnceLock, Weak};

use kingbus_base::fingerprint::Fingerprint;
use kingbus_base::shared::{self, SharedMap};

use super::{History, State};
use crate::cascades::Children;
use crate::lineage::ORIGINS_MAX;
use crate::renames::RENAMES_MAX;
use crate::stored::FullDefinition;
use crate::{Definition, Name};

/// Maximum number of tracked tables, including the dropped ones whose binlog is stored. Any others are
/// unknown.
pub(super) const TABLES_MAX: usize = 2_000_000;

/// From this share of a limit on, an alert is raised.
const NEAR_PERCENT: usize = 80;

/// A table's states in ascending order, with the transaction from which each applies.
pub(crate) type States = Vec<(u64, State)>;

/// What is derived from a history, and is no part of its value.
#[derive(Clone, Debug, Default)]
pub(crate) struct Caches {
    /// Built on first use. It may keep a reference that no state has any longer.
    pub(crate) children: OnceLock<Children>,
    /// The definitions by fingerprint, so that equal ones share their memory.
    definitions: SharedMap<u64, Weak<Definition>>,
    /// No state is outdated before this transaction.
    outdated_from: u64,
}

impl PartialEq for Caches {
    fn eq(&self, _: &Caches) -> bool {
        true
    }
}

impl Eq for Caches {}

impl Caches {
    /// Replaces a definition with an equal one that is already in memory.
    pub(crate) fn share(&mut self, definition: &mut Arc<Definition>) {
        let key = Fingerprint::of(&FullDefinition::of(definition));
        match self.definitions.get(&key).and_then(Weak::upgrade) {
            Some(known) if known == *definition => *definition = known,
            Some(_) | None => self.definitions.insert_mut(key, Arc::downgrade(definition)),
        }
    }
}

impl History {
    /// Returns an empty history that shares equal definitions with this one.
    pub(crate) fn sibling(&self) -> History {
        let mut sibling = History::default();
        sibling.caches.definitions = self.caches.definitions.clone();
        sibling
    }

    /// Describes the limit that the history is close to, if any. `stored_percent` is its encoded size as a
    /// share of the maximum.
    pub fn near_limit(&self, stored_percent: usize) -> Option<String> {
        let shares = [
            ("tables", 100 * self.tables.size() / TABLES_MAX),
            ("renames", 100 * self.renames.len() / RENAMES_MAX),
            ("copies", 100 * self.renames.lineage.len() / ORIGINS_MAX),
            ("size", stored_percent),
        ];
        let (limit, percent) = shares.into_iter().max_by_key(|(_, percent)| *percent)?;
        (percent >= NEAR_PERCENT)
            .then(|| format!("The schema history has reached {percent}% of its limit on {limit}."))
    }

    /// Drops the versions that only earlier transactions need.
    pub fn forget_before(&mut self, number: u64) {
        if number < self.caches.outdated_from {
            return;
        }
        let is_outdated = |states: &States| outdated_from(states) <= number;
        if self.tables.values().any(is_outdated) {
            self.edit_tables(is_outdated, |states| {
                let begun = states.partition_point(|(from, _)| *from <= number);
                states.drain(..begun.saturating_sub(1));
                if matches!(states[..], [(_, State::Absent)]) {
                    states.clear();
                }
            });
            self.prune_facts();
            self.prune_renames(number);
            self.prune_cascading();
            shared::retain(&mut self.caches.definitions, |_, definition| {
                definition.strong_count() > 0
            });
        }
        let earliest = self.tables.values().map(outdated_from).min();
        self.caches.outdated_from = earliest.unwrap_or(u64::MAX);
    }

    pub(crate) fn set(&mut self, number: u64, name: &Name, state: State) {
        let key = self.key(name);
        if !self.tables.contains_key(&key) {
            if self.tables.size() >= TABLES_MAX {
                return self.set_incomplete();
            }
            self.tables.insert_mut(key.clone(), Vec::new());
        }
        let has_cascade = state.known().is_some_and(Definition::has_cascade);
        self.replace(number, &key, state);
        if has_cascade {
            self.note_cascade(name);
        }
    }

    /// Replaces all states of a listed table from transaction `from` on.
    pub(crate) fn replace(&mut self, from: u64, key: &Name, mut state: State) {
        let Some(states) = self.tables.get_mut(key) else {
            return;
        };
        if let Some(definition) = state.definition_mut() {
            self.caches.share(definition);
        }
        states.truncate(states.partition_point(|(number, _)| *number < from));
        if states.last().is_none_or(|(_, last)| *last != state) {
            states.push((from, state.clone()));
        }
        self.caches.outdated_from = self.caches.outdated_from.min(outdated_from(states));
        self.index_states(key, &[(from, state)]);
    }

    /// Sets the state of all tables, or of those in one database.
    pub(super) fn set_all(&mut self, number: u64, database: Option<&str>, state: &State) {
        let database = database.map(|name| self.fold(name));
        let tables = self.tables.clone();
        let first = (database.clone().unwrap_or_default(), String::new());
        for (key, _) in tables.range(first..) {
            if database.as_ref().is_some_and(|name| *name != key.0) {
                break;
            }
            self.replace(number, key, state.clone());
        }
    }

    /// Changes the states of the `selected` tables. One that has none left is no longer listed.
    pub(crate) fn edit_tables(
        &mut self,
        selected: impl Fn(&States) -> bool,
        mut edit: impl FnMut(&mut States),
    ) {
        self.caches.children.take();
        self.caches.outdated_from = 0;
        let tables = self.tables.clone();
        for (key, states) in tables.iter().filter(|(_, states)| selected(states)) {
            let mut states = states.clone();
            edit(&mut states);
            if states.is_empty() {
                self.tables.remove_mut(key);
            } else {
                self.tables.insert_mut(key.clone(), states);
            }
        }
    }

    fn prune_cascading(&mut self) {
        let may_cascade = |(_, state): &(u64, State)| {
            let known = state.known();
            known.is_none_or(|known| known.is_partial || known.has_cascade())
        };
        for key in &self.cascading.clone() {
            if !self.tables.get(key).into_iter().flatten().any(may_cascade) {
                self.cascading.remove_mut(key);
            }
        }
    }
}

/// Returns the transaction from which the first state is no longer needed.
fn outdated_from(states: &States) -> u64 {
    match states[..] {
        [_, (from, _), ..] | [(from, State::Absent)] => from,
        _ => u64::MAX,
    }
}
