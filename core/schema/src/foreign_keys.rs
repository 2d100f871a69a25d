//! Tracks a table's foreign keys. These types are [stored](super::stored).

use serde::{Deserialize, Serialize};

use super::Name;
use super::charsets::fold_case;
use super::definition::Scope;
use super::grammar::Alteration;

const FOREIGN_KEYS_MAX: usize = 4_096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForeignKeys(Vec<ForeignKey>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ForeignKey {
    name: ConstraintName,
    cascades: bool,
    /// `None` if it is unknown, or if the key does not cascade.
    #[serde(skip)]
    reference: Option<Reference>,
}

/// What a foreign key refers to. Column names are in lower case.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Reference {
    pub(crate) columns: Vec<String>,
    pub(crate) parent: Name,
    /// Empty if they are unknown.
    pub(crate) parent_columns: Vec<String>,
    pub(crate) on_delete: Option<Action>,
    pub(crate) on_update: Option<Action>,
}

/// A referential action that changes rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Action {
    Cascade,
    SetNull,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum ConstraintName {
    /// What follows `TABLE_ibfk_`. The server renames such a constraint with its table.
    Suffix(String),
    Fixed(String),
}

impl ForeignKeys {
    pub(crate) fn has_cascade(&self) -> bool {
        self.0.iter().any(|key| key.cascades)
    }

    pub(crate) fn has_unknown_parent(&self) -> bool {
        self.references().any(Option::is_none)
    }

    /// Returns the reference of each key that cascades.
    pub(crate) fn references(&self) -> impl Iterator<Item = &Option<Reference>> {
        self.0
            .iter()
            .filter(|key| key.cascades)
            .map(|key| &key.reference)
    }

    pub(crate) fn references_mut(&mut self) -> impl Iterator<Item = &mut Option<Reference>> {
        self.0
            .iter_mut()
            .filter(|key| key.cascades)
            .map(|key| &mut key.reference)
    }

    /// New keys that `may_be_ignored` by the server get an unknown parent, which causes a read.
    pub(crate) fn alter(
        &mut self,
        alteration: &Alteration<'_>,
        scope: &Scope<'_>,
        may_be_ignored: bool,
    ) -> Option<()> {
        let (database, table) = scope.table;
        let prefix = format!("{}_ibfk_", fold_case(table));
        let parse = |name: &str| {
            let name = fold_case(name);
            match name.strip_prefix(&prefix) {
                Some(suffix) => ConstraintName::Suffix(suffix.to_owned()),
                None => ConstraintName::Fixed(name),
            }
        };
        let numbers = self.0.iter().filter_map(|key| match &key.name {
            ConstraintName::Suffix(suffix) => suffix.parse::<u32>().ok(),
            ConstraintName::Fixed(_) => None,
        });
        let mut number = u64::from(numbers.max().unwrap_or(0));
        for name in alteration
            .dropped_foreign_keys
            .iter()
            .chain(&alteration.dropped_constraints)
        {
            let names = [parse(name), ConstraintName::Fixed(fold_case(name))];
            let count = self.0.len();
            self.0.retain(|key| !names.contains(&key.name));
            // MariaDB 12.1 names a constraint by a number (MDEV-28933). A read tells which are left.
            if self.0.len() == count
                && scope.statement.flavor.is_mariadb()
                && name.parse::<u32>().is_ok()
            {
                self.references_mut()
                    .for_each(|reference| *reference = None);
            }
        }
        for reference in self.references_mut().flatten() {
            alteration.rename_all(&mut reference.columns);
        }
        for clause in &alteration.foreign_keys {
            let mut reference = clause.reference.clone();
            if reference.parent.0.is_empty() {
                reference.parent.0.clone_from(database);
            }
            let cascades = reference.on_delete.is_some() || reference.on_update.is_some();
            // MariaDB names a constraint after its index.
            let index_name = clause
                .index_name
                .filter(|_| scope.statement.flavor.is_mariadb());
            let name = clause.symbol.or(index_name);
            number += u64::from(name.is_none());
            let name = name.map_or_else(|| ConstraintName::Suffix(number.to_string()), parse);
            self.0.push(ForeignKey {
                name,
                cascades,
                reference: (cascades && !may_be_ignored).then_some(reference),
            });
        }
        (self.0.len() <= FOREIGN_KEYS_MAX).then_some(())
    }
}
