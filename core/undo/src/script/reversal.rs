//! Writes the statements that reverse one row change: preconditions, the write, and the check of its outcome.
//!
//! | variable | meaning |
//! |---|---|
//! | `@undo_skip` | why the change is in conflict, as a suffix for its label, or NULL |
//! | `@undo_rows` | the rows that were written, if that took several statements |
//! | `@undo_differs` | the columns that differ, if that is to be listed |

use super::change::Change;
use super::writer::{Writer, join, put, text};
use crate::line::Image;
use crate::{OnConflict, Operation};

pub(super) struct Reversal<'a> {
    pub(super) change: &'a Change<'a>,
    pub(super) label: &'a str,
    /// A WHEN clause for each reason not to write.
    pub(super) blockers: &'a str,
    /// Whether a conflict is an error. Otherwise it sets `@undo_skip`.
    pub(super) stops: bool,
    /// Whether a difference sets `@undo_differs`. Otherwise it is an error.
    pub(super) lists_differences: bool,
}

impl Reversal<'_> {
    pub(super) fn put(&self, writer: &mut Writer) {
        let Change { table, row, .. } = self.change;
        if !self.blockers.is_empty() {
            writer.set(&format!("@undo_skip = CASE{} END", self.blockers));
        }
        if let Some(query) = self.baseline() {
            writer.set(&format!("@undo_baseline = ({query})"));
        }
        let mut rows = "ROW_COUNT()";
        match row.operation {
            Operation::Insert => self.put_delete(writer),
            Operation::Update => self.put_update(writer),
            Operation::Delete if table.replaces => {
                self.put_replace(writer);
                rows = "@undo_rows + ROW_COUNT()";
            }
            Operation::Delete => self.put_insert(writer, ""),
        }
        if table.trusts_warnings {
            put!(
                writer.sql(),
                "SET @undo_rows = ",
                rows,
                ", @undo_warnings = @@warning_count"
            );
            writer.end_set_after_write();
            rows = "@undo_rows";
        } else if self.only_trigger_can_prevent_write() {
            put!(
                writer.sql(),
                "SET @undo_rows = IF(",
                rows,
                " = 0, EXISTS (SELECT 1 FROM ",
                &table.name
            );
            self.put_where(writer);
            writer.sql().push_str(" AND ");
            self.put_current_row(writer.sql());
            put!(writer.sql(), "), ", rows, ")");
            writer.end_set_after_write();
            rows = "@undo_rows";
        }
        self.put_outcome(writer, rows);
    }

    #[inline]
    pub(super) fn keeps_if_newer(&self, column: usize) -> bool {
        self.change.tolerates(column) && !self.overwrites()
    }

    /// An update that a trigger takes back affects no row, but is a difference and not a conflict.
    fn only_trigger_can_prevent_write(&self) -> bool {
        let Change { table, row, .. } = self.change;
        table.may_fire_triggers
            && row.operation == Operation::Update
            && (self.ignore().is_empty()
                || self
                    .change
                    .changed()
                    .all(|at| !table.columns[at].may_be_indexed))
    }

    fn overwrites(&self) -> bool {
        self.change.plan.options.on_conflict == OnConflict::Overwrite
    }

    /// Whether a row that already has its old values counts as restored. A cascade that leads back to its
    /// first row logs that row twice. A row that is missing may only have moved to another key.
    fn accepts_restored(&self) -> bool {
        let Change { table, row, .. } = self.change;
        (self.overwrites() || table.cascaded.contains(&row.operation))
            && table.has_key()
            && row.has(Image::Old)
    }

    /// With IGNORE, a taken unique value or a missing parent leaves the row count at 0. A value that IGNORE
    /// adjusts is found when the row is read back.
    fn ignore(&self) -> &'static str {
        if self.stops && !self.accepts_restored() {
            ""
        } else {
            "IGNORE "
        }
    }

    fn put_delete(&self, writer: &mut Writer) {
        put!(
            writer.sql(),
            "DELETE ",
            self.ignore(),
            "FROM ",
            &self.change.table.name
        );
        self.end_with_current_row(writer);
    }

    fn put_update(&self, writer: &mut Writer) {
        let change = self.change;
        let out = writer.sql();
        put!(out, "UPDATE ", self.ignore(), &change.table.name, " SET ");
        join(out, ", ", change.changed(), |out, column| {
            put!(out, change.name(column), " = ");
            if !self.keeps_if_newer(column) {
                return change.put_value(out, column, Image::Old);
            }
            out.push_str("IF(");
            change.put_equals(out, column, Image::New);
            out.push_str(", ");
            change.put_value(out, column, Image::Old);
            put!(out, ", ", change.name(column), ")");
        });
        if change.changed().next().is_none() {
            join(out, ", ", change.generated(), |out, column| {
                put!(out, change.name(column), " = DEFAULT")
            });
        }
        change.put_pinned(out);
        self.end_with_current_row(writer);
    }

    fn put_insert(&self, writer: &mut Writer, also: &str) {
        let change = self.change;
        let out = writer.sql();
        put!(
            out,
            "INSERT ",
            self.ignore(),
            "INTO ",
            &change.table.name,
            " ("
        );
        join(out, ", ", change.changed(), |out, column| {
            put!(out, change.name(column))
        });
        out.push_str(") SELECT ");
        join(out, ", ", change.changed(), |out, column| {
            change.put_value(out, column, Image::Old)
        });
        out.push_str(" FROM DUAL");
        self.put_where(writer);
        writer.end(also);
    }

    /// REPLACE would also delete the rows that have one of its unique values, and cascade.
    fn put_replace(&self, writer: &mut Writer) {
        self.put_update(writer);
        put!(
            writer.sql(),
            "SET @undo_rows = ROW_COUNT(), @undo_exists = EXISTS (SELECT 1"
        );
        self.change.put_from(writer.sql(), Image::Old);
        writer.sql().push(')');
        writer.end_set_after_write();
        self.put_insert(writer, " AND NOT @undo_exists");
    }

    fn put_where(&self, writer: &mut Writer) {
        writer.sql().push_str(" WHERE ");
        writer.put_is_live();
        if !self.blockers.is_empty() {
            writer.sql().push_str(" AND @undo_skip IS NULL");
        }
    }

    fn end_with_current_row(&self, writer: &mut Writer) {
        self.put_where(writer);
        writer.sql().push_str(" AND ");
        self.put_current_row(writer.sql());
        writer.end(if self.change.table.has_key() {
            ""
        } else {
            " LIMIT 1"
        });
    }

    /// Appends the condition for the row that may be written.
    fn put_current_row(&self, out: &mut String) {
        let change = self.change;
        change.put_identity(out, Image::New);
        if change.table.has_key() && !self.overwrites() {
            change.put_and_equal(out, change.compared(), Image::New);
        }
    }

    fn put_outcome(&self, writer: &mut Writer, rows: &str) {
        let is_read_back = self.change.row.has(Image::Old);
        writer.sql().push_str("SET unique_checks = IFNULL(CASE IF(");
        writer.put_is_live();
        let out = writer.sql();
        put!(
            out,
            ", LEAST(",
            rows,
            ", 2), NULL) WHEN 2 THEN 'A key is no longer unique'"
        );
        if self.stops {
            put!(out, " WHEN 0 THEN CONCAT('Conflict: ", self.label, "', ");
            self.put_conflict(out);
            out.push(')');
        }
        if is_read_back && !self.lists_differences {
            put!(
                out,
                " WHEN 1 THEN CONCAT('Difference: ",
                self.label,
                " would have an unexpected value in ', "
            );
            self.put_differences(out);
            put!(out, ", '", self.cause(), "')");
        }
        out.push_str(" END, 'ON')");
        if !self.stops {
            put!(out, ", @undo_skip = IF(", rows, " = 0, ");
            self.put_conflict(out);
            out.push_str(", NULL)");
        }
        if is_read_back && self.lists_differences {
            put!(
                out,
                ", @undo_differs = IF(",
                rows,
                " = 1, CONCAT(': unexpected value in ', "
            );
            self.put_differences(out);
            put!(out, ", '", self.cause(), "'), NULL)");
        }
        writer.end_set_after_write();
    }

    /// Returns an expression that describes a row without the values that the change left.
    fn changed_row(&self) -> String {
        let change = self.change;
        let (start, end) = match change.plan.options.on_conflict {
            OnConflict::Stop => ("' has changed'", "', or is already restored'"),
            OnConflict::Skip => ("': changed'", "''"),
            OnConflict::Overwrite => return "': there is no such row'".to_owned(),
        };
        text(|out| {
            put!(out, "CONCAT(", start, ", ");
            if change.table.has_key() && change.row.has(Image::New) {
                out.push_str("IFNULL(CONCAT(' in ', NULLIF(");
                change.put_newer_columns(out, change.compared());
                out.push_str(", '')), ''), ");
            }
            put!(out, end, ")");
        })
    }

    /// Appends an expression for why no row was written, which is NULL if none had to be.
    fn put_conflict(&self, out: &mut String) {
        let Change { table, row, .. } = self.change;
        let mut cases = String::new();
        if !self.blockers.is_empty() {
            cases.push_str(" WHEN @undo_skip IS NOT NULL THEN @undo_skip");
        }
        if self.accepts_restored() {
            cases.push_str(" WHEN ");
            self.change.put_is_restored(&mut cases, Image::New);
            cases.push_str(" THEN NULL");
        }
        let refused = match row.operation {
            Operation::Insert => "': other rows refer to it'",
            _ if table.may_fire_triggers => "': a constraint or a trigger rejects its old values'",
            _ if table.facts.foreign_keys.is_empty() => {
                "': a unique key or another constraint rejects it'"
            }
            _ => "': a unique key, a foreign key or another constraint rejects it'",
        };
        let reason = self.changed_row();
        let mut otherwise = reason.as_str();
        let may_be_refused = !self.ignore().is_empty();
        if row.operation == Operation::Delete {
            otherwise = refused;
            if may_be_refused && table.has_key() && !table.replaces {
                cases.push_str(" WHEN EXISTS (SELECT 1");
                self.change.put_from(&mut cases, Image::Old);
                cases.push_str(") THEN ': its key is in use'");
            }
        } else if may_be_refused {
            put!(
                cases,
                " WHEN EXISTS (SELECT 1 FROM ",
                &table.name,
                " WHERE "
            );
            self.put_current_row(&mut cases);
            put!(cases, ") THEN ", refused);
        }
        if self.change.is_exempt() && !self.overwrites() {
            // All its values are newer, so there was nothing to write.
            cases.push_str(" WHEN EXISTS (SELECT 1");
            self.change.put_from(&mut cases, Image::New);
            for column in self.change.changed() {
                cases.push_str(" AND NOT (");
                self.change.put_equals(&mut cases, column, Image::New);
                cases.push(')');
            }
            cases.push_str(") THEN NULL");
        }
        if cases.is_empty() {
            put!(out, otherwise);
        } else {
            put!(out, "CASE", &cases, " ELSE ", otherwise, " END");
        }
    }
}
