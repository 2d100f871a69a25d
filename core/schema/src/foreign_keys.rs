//! Tracks which of a table's foreign keys cascade. These types are [stored](super::stored).

use serde::{Deserialize, Serialize};

use super::charsets::fold_case;
use super::grammar::Alteration;

const FOREIGN_KEYS_MAX: usize = 4_096;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForeignKeys(Vec<ForeignKey>);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ForeignKey {
    name: ConstraintName,
    cascades: bool,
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

    pub(crate) fn alter(&mut self, alteration: &Alteration<'_>, table: &str) -> Option<()> {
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
            self.0.retain(|key| !names.contains(&key.name));
        }
        for &(name, cascades) in &alteration.foreign_keys {
            number += u64::from(name.is_none());
            let name = name.map_or_else(|| ConstraintName::Suffix(number.to_string()), parse);
            self.0.push(ForeignKey { name, cascades });
        }
        (self.0.len() <= FOREIGN_KEYS_MAX).then_some(())
    }
}
