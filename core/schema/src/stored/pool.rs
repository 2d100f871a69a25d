//! Stores each definition once, however many tables and versions have it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::defaults::StoredDefaults;
use crate::foreign_keys::Reference;
use crate::history::State;
use crate::{Definition, History, Name};

/// The tables of a history.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Pool {
    definitions: Vec<FullDefinition>,
    /// Kept apart from the states, which compresses better.
    names: Vec<Name>,
    states: Vec<Vec<(u64, PooledState)>>,
}

/// A definition with the fields that its own serialization skips.
#[derive(Serialize, Deserialize)]
pub(crate) struct FullDefinition {
    definition: Arc<Definition>,
    references: Vec<Option<Reference>>,
    has_generated: bool,
    defaults: StoredDefaults,
}

/// A [`State`] with the position of its definition.
#[derive(Serialize, Deserialize)]
enum PooledState {
    Absent,
    Unknown,
    Known(usize),
    /// Without a name, it derives from the same table.
    Presumed(usize, Option<Arc<Name>>),
}

impl Pool {
    pub(super) fn of(history: &History) -> Pool {
        let mut pool = Pool::default();
        // A history shares equal definitions, so their addresses identify them.
        let mut positions = BTreeMap::new();
        let mut position = |definition: &Arc<Definition>| {
            *positions.entry(Arc::as_ptr(definition)).or_insert_with(|| {
                pool.definitions.push(FullDefinition::of(definition));
                pool.definitions.len() - 1
            })
        };
        for (name, states) in &history.tables {
            let pooled = states.iter().map(|(from, state)| {
                let state = match state {
                    State::Absent => PooledState::Absent,
                    State::Unknown => PooledState::Unknown,
                    State::Known(definition) => PooledState::Known(position(definition)),
                    State::Presumed(definition, origin) => {
                        let other = (**origin != *name).then(|| origin.clone());
                        PooledState::Presumed(position(definition), other)
                    }
                };
                (*from, state)
            });
            pool.names.push(name.clone());
            pool.states.push(pooled.collect());
        }
        pool
    }

    /// Returns `None` if a state refers to no definition.
    pub(super) fn restore(self, history: &mut History) -> Option<()> {
        let mut definitions =
            Vec::from_iter(self.definitions.into_iter().map(FullDefinition::complete));
        for definition in &mut definitions {
            history.caches.share(definition);
        }
        for (name, pooled) in self.names.into_iter().zip(self.states) {
            let mut states = Vec::with_capacity(pooled.len());
            for (from, state) in pooled {
                let state = match state {
                    PooledState::Absent => State::Absent,
                    PooledState::Unknown => State::Unknown,
                    PooledState::Known(at) => State::Known(definitions.get(at)?.clone()),
                    PooledState::Presumed(at, origin) => {
                        let origin = origin.unwrap_or_else(|| Arc::new(name.clone()));
                        State::Presumed(definitions.get(at)?.clone(), origin)
                    }
                };
                states.push((from, state));
            }
            history.tables.insert_mut(name, states);
        }
        Some(())
    }
}

impl FullDefinition {
    pub(crate) fn of(definition: &Arc<Definition>) -> FullDefinition {
        FullDefinition {
            definition: definition.clone(),
            references: definition.foreign_keys.references().cloned().collect(),
            has_generated: definition.has_generated,
            defaults: definition.stored_defaults(false),
        }
    }

    fn complete(mut self) -> Arc<Definition> {
        let definition = Arc::make_mut(&mut self.definition);
        definition.has_generated = self.has_generated;
        definition.set_defaults(self.defaults);
        let slots = definition.foreign_keys.references_mut();
        for (slot, reference) in slots.zip(self.references) {
            *slot = reference;
        }
        self.definition
    }
}
