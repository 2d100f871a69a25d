//! Reverses a run of similar row changes in one statement, for `--apply`.
//!
//! A set succeeds only if each row has exactly the values that its change left, and exactly the old ones
//! afterwards. The conditions are those of a single change. Any other outcome is rolled back, and the
//! statements for single changes then find and explain the conflict.

use std::collections::BTreeSet;

use kingbus_rows::sql;

use super::change::Change;
use super::writer::{Position, Writer, join, put, text};
use crate::line::Image;
use crate::{Operation, Plan};

/// A set costs a round trip, which fewer rows do not repay.
const ROWS_MIN: usize = 16;

/// The server compares a row's key with half of a set's keys on average.
const ROWS_MAX: usize = 250;

/// Limit on the lines of a set. Its SQL is a few times as long, and must fit `max_allowed_packet`.
const BYTES_MAX: usize = 64 << 10;

/// The number of statements in the SQL of a set. The first sets the savepoint.
pub const SET_STATEMENTS: usize = 4;

/// Takes back a set that has failed after its first statement.
pub const SET_ROLLBACK: &str = "ROLLBACK TO undo_set";

/// Consecutive changes of the same columns in different rows of one table.
#[derive(Debug, Default)]
pub(super) struct Set {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    /// The table's index, the operation and the columns.
    shape: Option<(usize, Operation, Vec<usize>)>,
    keys: BTreeSet<String>,
    /// Where the statements for the single changes start and end.
    start: Position,
    end: Position,
}

impl Set {
    /// Whether a change can be part of a set, provided that nothing else has to be checked or recorded for
    /// it.
    pub(super) fn may_include(change: &Change<'_>, line: &[u8]) -> bool {
        let Change { table, row, .. } = change;
        let mut referenced = table.children.iter().map(|one| &one.reference.columns);
        let keeps_keys = row.operation != Operation::Update
            || !row.changes_any(&table.identity) && !referenced.any(|key| row.changes_any(key));
        keeps_keys
            && table.key_index.is_some()
            && table.cascaded.is_empty()
            && !change.is_unchecked()
            && change.changed().next().is_some()
            && line.len() <= BYTES_MAX / ROWS_MIN
    }

    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    /// Adds a change whose own statements were just written, from `start` on.
    pub(super) fn add(
        &mut self,
        writer: &mut Writer,
        change: &Change<'_>,
        line: &[u8],
        start: Position,
    ) {
        let shape = Some((
            change.row.table,
            change.row.operation,
            change.changed().collect(),
        ));
        let key = text(|out| change.put_identity(out, Image::New));
        if self.end != start || self.shape != shape || self.keys.contains(&key) {
            self.end(writer, change.plan);
            (self.start, self.shape) = (start, shape);
        }
        self.keys.insert(key);
        self.lines.push(line.to_vec());
        self.bytes += line.len();
        self.end = writer.position();
        if self.len() == ROWS_MAX || self.bytes >= BYTES_MAX {
            self.end(writer, change.plan);
        }
    }

    pub(super) fn end(&mut self, writer: &mut Writer, plan: &Plan) {
        let Set {
            lines, start, end, ..
        } = std::mem::take(self);
        if lines.len() < ROWS_MIN {
            return;
        }
        let parse = |line| Change::parse(plan, line).expect("it was parsed before");
        let changes = Vec::from_iter(lines.iter().map(Vec::as_slice).map(parse));
        let rows = Rows(&changes);
        let mut sql = format!(
            "SAVEPOINT undo_set;\nSET unique_checks = IF(@undo_step = {}, 'ON', 'lost');\n",
            start.step
        );
        rows.put_write(&mut sql);
        sql += &format!(";\nSET unique_checks = IF(ROW_COUNT() = {}", changes.len());
        if changes[0].row.has(Image::Old) {
            sql += " AND (SELECT COUNT(*) FROM ";
            rows.put_table(&mut sql);
            rows.put_where(&mut sql, Image::Old);
            sql += &format!(") = {}", changes.len());
        }
        sql += &format!(", 'ON', 'conflict'), @undo_step = {}", end.step);
        writer.add_set(start, end, sql);
    }
}

impl Change<'_> {
    /// Whether a changed or generated column has a known value.
    fn is_checked(&self, column: usize) -> bool {
        !self.table.generated.contains(&column) || self.generated().any(|known| known == column)
    }
}

/// The changes of a set.
struct Rows<'a>(&'a [Change<'a>]);

impl Rows<'_> {
    fn put_write(&self, out: &mut String) {
        let first = &self.0[0];
        match first.row.operation {
            Operation::Insert => {
                put!(out, "DELETE ", &first.table.name, " FROM ");
                self.put_table(out);
                self.put_where(out, Image::New);
            }
            Operation::Update => {
                out.push_str("UPDATE ");
                self.put_table(out);
                out.push_str(" SET ");
                join(out, ", ", first.changed(), |out, column| {
                    put!(out, first.name(column), " = ");
                    self.put_case(out, |out, change| change.put_value(out, column, Image::Old));
                });
                first.put_pinned(out);
                self.put_where(out, Image::New);
            }
            Operation::Delete => {
                put!(out, "INSERT INTO ", &first.table.name, " (");
                join(out, ", ", first.changed(), |out, column| {
                    put!(out, first.name(column))
                });
                out.push_str(") VALUES (");
                join(out, "),(", self.0, |out, change| {
                    join(out, ",", change.changed(), |out, column| {
                        change.put_value(out, column, Image::Old)
                    })
                });
                out.push(')');
            }
        }
    }

    /// A scan would lock other rows too.
    fn put_table(&self, out: &mut String) {
        let table = self.0[0].table;
        let index = table.key_index.as_deref().expect("a set has one");
        put!(
            out,
            &table.name,
            " FORCE INDEX (",
            &sql::identifier(index),
            ")"
        );
    }

    /// Appends the clause that selects the rows which equal their image in the changed columns.
    fn put_where(&self, out: &mut String, image: Image) {
        let first = &self.0[0];
        out.push_str(" WHERE (");
        if let [key] = first.table.identity[..] {
            put!(out, first.name(key), " IN (");
            join(out, ",", self.0, |out, change| {
                change.put_value(out, key, image)
            });
            out.push(')');
        } else {
            join(out, " OR ", self.0, |out, change| {
                change.put_identity(out, image)
            });
        }
        out.push(')');
        let mut columns = Vec::from_iter(first.changed());
        if image == Image::Old {
            columns.extend(first.table.generated.iter().copied());
        }
        // The server takes longer to parse the conditions than to write the rows, so they are kept short.
        let (mut listed, mut others) = (Vec::new(), Vec::new());
        for column in columns {
            if !self.0.iter().all(|change| change.is_checked(column)) {
                others.push(column);
            } else if let Some(condition) =
                self.common(|out, change| change.put_equals(out, column, image))
            {
                put!(out, " AND ", &condition);
            } else if self
                .0
                .iter()
                .all(|change| change.is_compared_plainly(column, image))
                && let Some(expression) =
                    self.common(|out, change| change.put_compared_column(out, column, image))
            {
                listed.push((column, expression));
            } else {
                others.push(column);
            }
        }
        if !listed.is_empty() {
            self.put_list(out, &listed, image);
        }
        if !others.is_empty() {
            out.push_str(" AND ");
            self.put_case(out, |out, change| {
                // The server may compare the keys of a CASE less exactly, and so pick another row's values.
                change.put_identity(out, image);
                let checked = others
                    .iter()
                    .copied()
                    .filter(|column| change.is_checked(*column));
                change.put_and_equal(out, checked, image);
            });
        }
    }

    /// Appends the condition that a row's key and these expressions are those of one change.
    fn put_list(&self, out: &mut String, columns: &[(usize, String)], image: Image) {
        let first = &self.0[0];
        out.push_str(" AND (");
        join(out, ", ", &first.table.identity, |out, key| {
            put!(out, first.name(*key))
        });
        columns
            .iter()
            .for_each(|(_, expression)| put!(out, ", ", expression));
        out.push_str(") IN ((");
        join(out, "),(", self.0, |out, change| {
            join(out, ",", &change.table.identity, |out, key| {
                change.put_value(out, *key, image)
            });
            for (column, _) in columns {
                out.push(',');
                change.put_compared_value(out, *column, image);
            }
        });
        out.push_str("))");
    }

    /// Returns what `put` appends, if that is the same for all changes.
    fn common(&self, put: impl Fn(&mut String, &Change<'_>)) -> Option<String> {
        let mut texts = self.0.iter().map(|change| text(|out| put(out, change)));
        let first = texts.next()?;
        texts.all(|other| other == first).then_some(first)
    }

    /// Appends an expression that has for each row what `put` appends for its change.
    fn put_case(&self, out: &mut String, put: impl Fn(&mut String, &Change<'_>)) {
        if let Some(result) = self.common(&put) {
            return put!(out, &result);
        }
        let first = &self.0[0];
        out.push_str("CASE ");
        if let [key] = first.table.identity[..] {
            put!(out, first.name(key));
        }
        for change in self.0 {
            out.push_str(" WHEN ");
            match change.table.identity[..] {
                [key] => change.put_value(out, key, Image::New),
                _ => change.put_identity(out, Image::New),
            }
            out.push_str(" THEN ");
            put(out, change);
        }
        out.push_str(" END");
    }
}
