//! Works out what foreign keys did during the mistake, and what they may do during its undo.
//!
//! The undo leaves the server's checks on wherever it can. It lets only one kind of cascade happen: an
//! unlogged `ON UPDATE CASCADE` that reverses itself.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_api::inspection::ReferentialAction::{Cascade, Restrict, SetNull};
use kingbus_api::inspection::{ForeignKey, TableFacts};
use kingbus_base::fingerprint::Fingerprint;
use kingbus_schema::{Name, fold_case};

use super::usage::Usage;
use crate::Operation;
use crate::line::{Image, Row};

/// The tables of an undo, seen together.
pub(super) struct Schema<'a> {
    pub(super) facts: &'a BTreeMap<Name, TableFacts>,
    /// Whether the mistake only inserted into each selected table.
    selected: BTreeMap<&'a Name, bool>,
    /// The tables that were changed without checks, with their parents and children. They may have had
    /// orphans at any time.
    unchecked: BTreeSet<&'a Name>,
}

/// One table's end of a foreign key.
#[derive(Debug)]
pub(crate) struct Reference {
    pub(crate) key: ForeignKey,
    /// The key's columns in this table.
    pub(crate) columns: Vec<usize>,
    /// A hash of the referenced table and columns.
    id: u64,
    /// Whether the undo changes both tables.
    pub(crate) is_internal: bool,
}

/// The parent's end of a foreign key.
#[derive(Debug)]
pub(crate) struct Children {
    pub(crate) reference: Reference,
    pub(crate) is_unique: bool,
    pub(crate) key_change: KeyChange,
    /// The foreign keys that a change of the referenced columns acts through, starting with this one.
    pub(crate) cascade: Vec<ForeignKey>,
}

/// What happened to the children when the mistake changed a referenced value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyChange {
    Nothing,
    Logged,
    /// They followed without being logged, and will follow back unless a reference became NULL.
    Followed,
    /// Their references were set to NULL without being logged.
    Nulled,
    /// They followed without being logged, but for this reason the way back could affect other rows.
    Irreversible(&'static str),
}

impl<'a> Schema<'a> {
    pub(super) fn new(tables: &'a [Usage], facts: &'a BTreeMap<Name, TableFacts>) -> Schema<'a> {
        let mut schema = Schema {
            facts,
            selected: BTreeMap::new(),
            unchecked: BTreeSet::new(),
        };
        for table in tables {
            let name = &table.logged.name;
            *schema.selected.entry(name).or_insert(true) &= table.updates + table.deletes == 0;
            if table.logged.flags.skips_checks && schema.cascaded(table) != table.operations() {
                schema.unchecked.insert(name);
                for key in &facts[name].foreign_keys {
                    schema.unchecked.extend([&key.parent, &key.child]);
                }
            }
        }
        schema
    }

    pub(super) fn is_unchecked(&self, name: &Name) -> bool {
        self.unchecked.contains(name)
    }

    pub(super) fn has_only_inserts(&self, name: &Name) -> bool {
        self.selected[name]
    }

    /// Returns the operations whose rows may be those of a logged cascade, which are flagged as unchecked. An
    /// event has the flags of its first row, so they say nothing about a cascade within one table.
    pub(super) fn cascaded(&self, table: &Usage) -> Vec<Operation> {
        let flags = table.logged.flags;
        let explains = |key: &ForeignKey, operation| match operation {
            Operation::Insert => false,
            Operation::Update => {
                flags.skips_checks
                    && (key.on_delete == SetNull || acts_on_update(key))
                    && table.updates_any(&key.child_columns)
            }
            Operation::Delete => {
                key.on_delete == Cascade && (flags.skips_checks || key.child == key.parent)
            }
        };
        let parents = self.parents(table);
        let mut operations = table.operations();
        operations.retain(|operation| {
            flags.logs_cascades
                && parents
                    .iter()
                    .any(|parent| explains(&parent.key, *operation))
        });
        operations
    }

    pub(super) fn parents(&self, table: &Usage) -> Vec<Reference> {
        let name = &table.logged.name;
        let keys = self.facts[name]
            .foreign_keys
            .iter()
            .filter(|key| key.child == *name);
        keys.filter_map(|key| self.reference(table, key, &key.child_columns))
            .collect()
    }

    pub(super) fn children(&self, table: &Usage) -> Vec<Children> {
        let children = keys_to(&table.logged.name, self.facts).filter_map(|key| {
            Some(Children {
                reference: self.reference(table, key, &key.parent_columns)?,
                is_unique: self.is_unique(key),
                key_change: self.key_change(table, key),
                cascade: cascade(vec![key], self.facts)
                    .into_iter()
                    .cloned()
                    .collect(),
            })
        });
        children.collect()
    }

    fn reference(&self, table: &Usage, key: &ForeignKey, columns: &[String]) -> Option<Reference> {
        Some(Reference {
            key: key.clone(),
            columns: columns
                .iter()
                .map(|name| table.logged.position(name))
                .collect::<Option<_>>()?,
            id: Fingerprint::of(&(&key.parent, fold_case(&key.parent_columns.join(",")))),
            is_internal: self.selected.contains_key(&key.parent)
                && self.selected.contains_key(&key.child),
        })
    }

    fn key_change(&self, table: &Usage, key: &ForeignKey) -> KeyChange {
        let flags = table.logged.flags;
        if !acts_on_update(key) || !table.updates_any(&key.parent_columns) {
            KeyChange::Nothing
        } else if flags.logs_cascades {
            KeyChange::Logged
        } else if flags.skips_checks {
            KeyChange::Nothing
        } else if key.on_update == SetNull {
            KeyChange::Nulled
        } else {
            self.irreversibility(key)
                .map_or(KeyChange::Followed, KeyChange::Irreversible)
        }
    }

    fn irreversibility(&self, key: &ForeignKey) -> Option<&'static str> {
        let cascade = cascade(vec![key], self.facts);
        if cascade.iter().any(|key| !self.is_unique(key)) {
            Some("the referenced index is not unique")
        } else if cascade.iter().any(|key| self.is_unchecked(&key.parent)) {
            Some("other selected changes were made without foreign key checks")
        } else {
            None
        }
    }

    fn is_unique(&self, key: &ForeignKey) -> bool {
        self.facts[&key.parent].indexes.values().any(|index| {
            index.is_unique
                && index
                    .columns
                    .iter()
                    .all(|column| has_column(&key.parent_columns, column))
        })
    }
}

impl Reference {
    /// Hashes the referenced value that an image has, in the same way at both ends of the key. Like most
    /// collations, it ignores case and trailing spaces. Returns `None` for NULL.
    pub(crate) fn token(&self, row: &Row<'_>, image: Image) -> Option<u64> {
        let mut hash = Fingerprint::default();
        for column in &self.columns {
            let literal = row.literal(*column, image);
            if !row.has(image) || ["", "NULL"].contains(&literal) {
                return None;
            }
            hash.add(&literal.trim_end_matches(['\'', ' ']).to_ascii_lowercase());
        }
        Some(hash.value() ^ self.id)
    }

    /// Like [`token`](Self::token), if the other image does not have that value.
    pub(crate) fn changed_token(&self, row: &Row<'_>, image: Image) -> Option<u64> {
        if !row.changes_any(&self.columns) {
            return None;
        }
        self.token(row, image)
    }
}

/// Returns the foreign keys that a table's updates act through, as far as the facts go.
pub(super) fn cascade_of<'a>(
    table: &'a Usage,
    facts: &'a BTreeMap<Name, TableFacts>,
) -> Vec<&'a ForeignKey> {
    let keys = keys_to(&table.logged.name, facts);
    cascade(
        keys.filter(|key| acts_on_update(key) && table.updates_any(&key.parent_columns))
            .collect(),
        facts,
    )
}

fn cascade<'a>(
    mut keys: Vec<&'a ForeignKey>,
    facts: &'a BTreeMap<Name, TableFacts>,
) -> Vec<&'a ForeignKey> {
    let mut visited = 0;
    while let Some(&key) = keys.get(visited) {
        visited += 1;
        for next in keys_to(&key.child, facts) {
            if continues(key, next) && !keys.contains(&next) {
                keys.push(next);
            }
        }
    }
    keys
}

/// Whether an update that cascades through one key goes on through the next.
pub(crate) fn continues(key: &ForeignKey, next: &ForeignKey) -> bool {
    next.parent == key.child
        && acts_on_update(next)
        && key
            .child_columns
            .iter()
            .any(|column| has_column(&next.parent_columns, column))
}

fn keys_to<'a>(
    parent: &'a Name,
    facts: &'a BTreeMap<Name, TableFacts>,
) -> impl Iterator<Item = &'a ForeignKey> {
    let keys = facts
        .get(parent)
        .into_iter()
        .flat_map(|facts| &facts.foreign_keys);
    keys.filter(move |key| key.parent == *parent)
}

/// Within one table, the servers treat every `ON UPDATE` rule as `RESTRICT`.
fn acts_on_update(key: &ForeignKey) -> bool {
    key.on_update != Restrict && key.child != key.parent
}

pub(super) fn has_column(columns: &[String], wanted: &str) -> bool {
    columns
        .iter()
        .any(|column| fold_case(column) == fold_case(wanted))
}
