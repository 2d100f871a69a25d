//! Writes the query that compares a restored row with what it should be.

use super::change::{Change, DIGEST_CHARS};
use super::reversal::Reversal;
use super::writer::{put, text};
use crate::Operation;
use crate::line::Image;
use crate::plan::column::Role;

impl Reversal<'_> {
    /// Returns a query for what the comparison needs from before the statement.
    pub(super) fn baseline(&self) -> Option<String> {
        let change = self.change;
        if change.table.has_key() {
            self.untouched().next()?;
            return Some(change.digest_query(self.untouched(), Image::New));
        }
        if change.table.stores_values_as_given() || !change.row.has(Image::Old) {
            return None;
        }
        // An equal row must not stand in for one that came out differently.
        let from = text(|out| change.put_from(out, Image::Old));
        Some(format!(
            "SELECT COUNT(*){from} AND {} = ''",
            self.generated_differences()
        ))
    }

    /// Appends an expression for the names of the columns that differ, which is NULL if none does.
    pub(super) fn put_differences(&self, out: &mut String) {
        let change = self.change;
        let table = change.table;
        if table.trusts_warnings {
            out.push_str("IF(@undo_warnings = 0, NULL, ");
        }
        out.push_str("NULLIF(IFNULL((SELECT ");
        if table.has_key() {
            out.push_str("CONCAT_WS(', ', NULL");
            for column in change
                .changed()
                .filter(|column| !self.keeps_if_newer(*column))
            {
                out.push_str(", IF(");
                change.put_equals(out, column, Image::Old);
                put!(out, ", NULL, '", &table.columns[column].label, "')");
            }
            self.put_untouched(out);
            self.put_generated(out);
            out.push(')');
            change.put_from(out, Image::Old);
            out.push_str("), 'its key'), '')");
        } else {
            let names = self.generated_differences();
            let others = if table.stores_values_as_given() {
                "0"
            } else {
                "@undo_baseline"
            };
            *out += &format!("IF(SUM({names} = '') > {others}, '', NULLIF(MAX({names}), ''))");
            change.put_from(out, Image::Old);
            out.push_str("), 'at least one column'), '')");
        }
        if table.trusts_warnings {
            out.push(')');
        }
    }

    fn generated_differences(&self) -> String {
        format!(
            "CONCAT_WS(', ', NULL{})",
            text(|out| self.put_generated(out))
        )
    }

    /// Appends list items for the generated columns that differ although their inputs do not.
    fn put_generated(&self, out: &mut String) {
        let change = self.change;
        for column in change
            .generated()
            .filter(|column| self.untouched().all(|other| other != *column))
        {
            out.push_str(", IF(NOT ");
            change.put_equals(out, column, Image::Old);
            let inputs = change.inputs(column).filter(|at| change.is_known(*at));
            change.put_and_equal(out, inputs, Image::Old);
            put!(out, ", '", &change.table.columns[column].label, "', NULL)");
        }
    }

    /// Returns the likely cause of a difference.
    pub(super) fn cause(&self) -> &'static str {
        let table = self.change.table;
        match (
            table.may_fire_triggers,
            table.stores_local_time() && !table.may_have_changed,
        ) {
            (true, true) => ". Check its triggers and --time-zone",
            (true, false) => ". Check its triggers",
            (false, true) => ". Give the zone of the application with --time-zone",
            (false, false) => ". Check whether the table was altered",
        }
    }

    fn put_untouched(&self, out: &mut String) {
        let change = self.change;
        for (nth, column) in self.untouched().enumerate() {
            out.push_str(", IF(");
            if self.may_be_restored(column) {
                change.put_equals(out, column, Image::Old);
                out.push_str(" OR ");
            }
            *out += &format!(
                "{} = MID(@undo_baseline, {}, {DIGEST_CHARS}), NULL, '{}')",
                change.digest(column),
                nth * DIGEST_CHARS + 1,
                change.table.columns[column].label
            );
        }
    }

    /// Whether the column either gets its old value or keeps a newer one.
    fn may_be_restored(&self, column: usize) -> bool {
        self.keeps_if_newer(column) && self.change.changed().any(|changed| changed == column)
    }

    /// Returns the columns that the undo of an update must leave as they are, although the server may not.
    fn untouched(&self) -> impl Iterator<Item = usize> {
        let change = self.change;
        let Change { table, row, .. } = change;
        let is_at_risk = row.operation == Operation::Update
            && table.has_key()
            && !table.stores_values_as_given();
        let count = if is_at_risk { table.columns.len() } else { 0 };
        (0..count).filter(move |&at| match table.columns[at].role {
            Role::Writable if self.may_be_restored(at) => {
                table.may_fire_triggers || table.may_have_changed
            }
            Role::Writable => table.may_fire_triggers && !row.changes(at),
            Role::Added => table.may_fire_triggers,
            Role::Generated => {
                table.columns[at].uses_time_zone
                    && !row.changes(at)
                    && !change.inputs(at).any(|input| row.changes(input))
            }
            Role::Ignored => false,
        })
    }
}
