//! Holds the rows of all tables as `SELECT` returns them, and derives row changes from two snapshots.

use std::collections::{BTreeMap, BTreeSet};

use mysql::Conn;
use mysql::prelude::Queryable;

use super::schema::{Column, ForeignKey, Schema};

pub(crate) const NULL: &str = "NULL";

pub(crate) type Row = BTreeMap<Column, String>;

/// The words by which an undo lists a row, such as `t1` and `id=2`.
pub(crate) type Label = BTreeSet<String>;

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Snapshot {
    pub tables: Vec<Vec<Row>>,
}

#[derive(Clone, PartialEq)]
pub(crate) struct Change {
    pub table: usize,
    pub before: Option<Row>,
    pub after: Option<Row>,
}

impl Snapshot {
    pub(crate) fn read(connection: &mut Conn, schema: &Schema) -> Snapshot {
        let text = |value| mysql::from_value::<Option<String>>(value).unwrap_or(NULL.to_owned());
        let mut tables = Vec::new();
        for (number, table) in schema.tables.iter().enumerate() {
            let names = || table.columns.iter().map(|(name, _)| *name);
            let to_row =
                |row: mysql::Row| names().zip(row.unwrap().into_iter().map(text)).collect();
            let rows = connection.query_map(format!("SELECT * FROM t{number}"), to_row);
            tables.push(rows.expect("the rows"));
        }
        Snapshot { tables }
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = (usize, &Row)> {
        let tables = self.tables.iter().enumerate();
        tables.flat_map(|(table, rows)| rows.iter().map(move |row| (table, row)))
    }

    /// Returns the rows that differ, paired by `rid`.
    pub(crate) fn changes_to(&self, newer: &Snapshot) -> Vec<Change> {
        let mut changes = Vec::new();
        for (table, rows) in self.tables.iter().enumerate() {
            let mut added: Vec<_> = newer.tables[table].iter().collect();
            let mut removed: Vec<_> = rows.iter().collect();
            removed.retain(|old| take(&mut added, |new| new == old).is_none());
            for old in removed {
                let after = take(&mut added, |new| new["rid"] == old["rid"]).cloned();
                changes.push(Change {
                    table,
                    before: Some(old.clone()),
                    after,
                });
            }
            for new in added {
                changes.push(Change {
                    table,
                    before: None,
                    after: Some(new.clone()),
                });
            }
        }
        changes
    }

    pub(crate) fn apply(&mut self, change: &Change) {
        let rows = &mut self.tables[change.table];
        take(rows, |row| Some(row) == change.before.as_ref());
        rows.extend(change.after.clone());
    }

    pub(crate) fn parent(&self, key: &ForeignKey, child: &Row) -> Option<&Row> {
        self.tables[key.parent]
            .iter()
            .find(|parent| refers(key, child, parent))
    }

    /// Returns the references that dangle, and did not in `older`.
    pub(crate) fn new_orphans<'a>(
        &'a self,
        older: &Snapshot,
        schema: &'a Schema,
    ) -> Vec<(&'a ForeignKey, &'a Row)> {
        let mut orphans = Vec::new();
        for key in &schema.foreign_keys {
            for row in &self.tables[key.child] {
                if has_null(&key.columns, row) || self.parent(key, row).is_some() {
                    continue;
                }
                let is_same =
                    |old: &Row| old["rid"] == row["rid"] && same_key(&key.columns, old, row);
                if older.parent(key, row).is_some() || !older.tables[key.child].iter().any(is_same)
                {
                    orphans.push((key, row));
                }
            }
        }
        orphans
    }
}

impl Change {
    pub(crate) fn images(&self) -> impl Iterator<Item = &Row> {
        self.after.iter().chain(&self.before)
    }

    /// Returns the row after the change, or the deleted row.
    pub(crate) fn row(&self) -> &Row {
        self.images().next().expect("an image")
    }

    pub(crate) fn label(&self, schema: &Schema) -> Label {
        label(schema, self.table, self.row())
    }

    pub(crate) fn alters(&self, columns: &[Column]) -> bool {
        match (&self.before, &self.after) {
            (Some(before), Some(after)) => {
                columns.iter().any(|column| before[column] != after[column])
            }
            _ => true,
        }
    }
}

pub(crate) fn label(schema: &Schema, table: usize, row: &Row) -> Label {
    label_by(schema.tables[table].label_columns(), table, row)
}

pub(crate) fn label_by(columns: &[Column], table: usize, row: &Row) -> Label {
    columns
        .iter()
        .map(|column| format!("{column}={}", row[column]))
        .chain([format!("t{table}")])
        .collect()
}

pub(crate) fn has_null(columns: &[Column], row: &Row) -> bool {
    columns.iter().any(|column| row[column] == NULL)
}

pub(crate) fn same_key(columns: &[Column], left: &Row, right: &Row) -> bool {
    columns
        .iter()
        .all(|column| sql_equals(&left[column], &right[column]))
}

pub(crate) fn refers(key: &ForeignKey, child: &Row, parent: &Row) -> bool {
    let mut pairs = key.columns.iter().zip(&key.referenced);
    pairs.all(|(column, referenced)| sql_equals(&child[column], &parent[referenced]))
}

fn sql_equals(left: &str, right: &str) -> bool {
    left != NULL && left.eq_ignore_ascii_case(right)
}

fn take<T>(items: &mut Vec<T>, is_wanted: impl Fn(&T) -> bool) -> Option<T> {
    let position = items.iter().position(is_wanted)?;
    Some(items.remove(position))
}
