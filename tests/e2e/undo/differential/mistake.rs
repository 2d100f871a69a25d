//! Says which changes of a mistake the binlog has, and which refusals they justify.

use super::schema::{Column, Schema, Trigger};
use super::snapshot::{Change, NULL, Snapshot};
use super::workload::Step;

pub(crate) struct Mistake {
    pub steps: Vec<Step>,
    pub logs_cascades: bool,
    pub has_later_writes: bool,
    /// The tables before the undo.
    pub current: Snapshot,
}

impl Mistake {
    pub(crate) fn logged<'a>(&self, step: &'a Step) -> Vec<&'a Change> {
        let cascades = step.cascades.iter().filter(|_| self.logs_cascades);
        [&step.change].into_iter().chain(cascades).collect()
    }

    pub(crate) fn changes(&self) -> impl Iterator<Item = &Change> {
        self.steps.iter().flat_map(|step| self.logged(step))
    }

    /// Whether a table is restored without foreign key checks.
    pub(crate) fn is_unchecked(&self, schema: &Schema, table: usize) -> bool {
        let mut family = vec![table];
        family.extend(schema.references_from(table).map(|key| key.parent));
        family.extend(schema.references_to(table).map(|key| key.child));
        self.steps
            .iter()
            .any(|step| !step.is_checked && family.contains(&step.change.table))
    }

    /// Returns the triggers that an undo can fire.
    pub(crate) fn triggers(&self, schema: &Schema, overwrites: bool) -> Vec<Trigger> {
        let mut triggers = Vec::new();
        for change in self.changes() {
            let table = &schema.tables[change.table];
            let events: &[&str] = match (&change.before, &change.after) {
                (None, _) => &["DELETE"],
                (_, None) if overwrites && !table.is_keyless() => &["INSERT", "UPDATE"],
                (_, None) => &["INSERT"],
                _ => &["UPDATE"],
            };
            triggers.extend(events.iter().filter_map(|event| table.trigger_on(event)));
        }
        triggers
    }

    pub(crate) fn lacks_rows(&self, schema: &Schema) -> bool {
        self.steps
            .iter()
            .any(|step| !step.cascades.is_empty() && self.may_lack_rows(schema, step))
    }

    /// Whether a step can have unlogged cascades that the server does not reverse.
    pub(crate) fn may_lack_rows(&self, schema: &Schema, step: &Step) -> bool {
        if self.logs_cascades || !step.is_checked {
            return false;
        }
        let change = &step.change;
        match (&change.before, &change.after) {
            (None, _) => false,
            (_, None) => schema
                .references_to(change.table)
                .any(|key| matches!(key.on_delete, "CASCADE" | "SET NULL")),
            (Some(before), Some(after)) => after.iter().any(|(column, value)| {
                before[column] != *value
                    && self.is_irreversible(schema, change.table, column, value)
            }),
        }
    }

    fn is_irreversible(&self, schema: &Schema, table: usize, column: Column, value: &str) -> bool {
        schema.references_to(table).any(|key| {
            let Some(position) = key.referenced.iter().position(|name| *name == column) else {
                return false;
            };
            if key.on_update != "CASCADE" {
                return key.on_update == "SET NULL";
            }
            !key.is_unique()
                || value == NULL
                || self.is_unchecked(schema, table)
                || self.is_irreversible(schema, key.child, key.columns[position], value)
        })
    }
}
