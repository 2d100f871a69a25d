//! Finds restored rows that a trigger of another table changes before the commit.

use std::collections::{BTreeMap, BTreeSet};

use super::change::Change;
use super::writer::Writer;
use crate::line::Image;
use crate::{Obstacle, Plan};

/// More rows are checked early, and then forgotten.
const QUERY_BYTES_MAX: usize = 8 << 20;

#[derive(Debug)]
pub(super) struct Watch {
    /// The IDs of the tables whose triggers may fire.
    firing: BTreeSet<u64>,
    lists_differences: bool,
    /// By the query for a row's digest: the variable that has its result, and the row's label.
    rows: BTreeMap<String, (String, String)>,
    bytes: usize,
}

impl Watch {
    pub(super) fn new(plan: &Plan) -> Watch {
        Watch {
            firing: plan
                .tables()
                .filter(|table| table.may_fire_triggers)
                .map(|table| table.usage.id)
                .collect(),
            lists_differences: plan.options.ignores(Obstacle::Differences),
            rows: BTreeMap::new(),
            bytes: 0,
        }
    }

    /// Records the row as the undo has left it. Returns whether a trigger could change it.
    pub(super) fn add(&mut self, writer: &mut Writer, change: &Change<'_>, label: &str) -> bool {
        let table = change.table;
        // A trigger cannot write to its own table.
        if table.trusts_warnings || self.firing.iter().all(|id| *id == table.usage.id) {
            return false;
        }
        let queries = [Image::Old, Image::New].map(|image| {
            if table.has_key() {
                change.digest_query(table.writable.iter().copied(), image)
            } else {
                change.count_query(image)
            }
        });
        for query in BTreeSet::from(queries) {
            self.bytes += query.len();
            let unused = format!("@undo_row_{}", self.rows.len());
            let (variable, _) = self
                .rows
                .entry(query.clone())
                .or_insert((unused, label.to_owned()));
            writer.set(&format!("{variable} = ({query} FOR UPDATE)"));
        }
        if self.bytes > QUERY_BYTES_MAX {
            self.put_checks(writer);
        }
        !self.rows.is_empty()
    }

    pub(super) fn put_checks(&mut self, writer: &mut Writer) {
        self.bytes = 0;
        for (query, (variable, label)) in std::mem::take(&mut self.rows) {
            let differs = format!("NOT ({query} FOR UPDATE) <=> {variable}");
            let message =
                format!("{label}: a trigger changes it again. Leave that table out with --tables");
            if self.lists_differences {
                writer.list_if(&differs, "differs", &message);
            } else {
                writer.fail_if(&differs, &format!("Difference: {message}"));
            }
        }
    }
}
