//! Remembers skipped changes in the server's session, so that older changes that depend on them are skipped.
//!
//! A skipped change leaves a mark for its row, and for each referenced value that it would have restored.
//! The older change that produced the row or value removes the mark. Marks are tokens in user variables,
//! which are spread over buckets because each search is linear.

use std::collections::BTreeMap;

use super::change::Change;
use super::writer::{Writer, put, text};
use crate::line::Image;
use crate::{Operation, Plan};

const ROWS_PER_BUCKET: u64 = 10_000;
const BUCKETS_MAX: u64 = 256;

/// The length of a mark.
const MARK_CHARS: usize = 17;

pub(crate) fn variables(plan: &Plan) -> impl Iterator<Item = String> {
    (0..buckets(plan)).map(|bucket| variable(plan, bucket))
}

/// Appends a WHEN clause for each mark that blocks the change.
pub(super) fn put_blockers(out: &mut String, change: &Change<'_>) {
    let mut put_clause = |token, reason: &str| {
        // Marks that have outgrown `max_allowed_packet` are NULL, and block everything.
        let variable = variable(change.plan, token);
        put!(
            out,
            " WHEN NOT LOCATE(",
            &mark(token),
            ", ",
            &variable,
            ") <=> 0 THEN ': ",
            reason,
            "'"
        );
    };
    if let Some(token) = row_token(change, Image::New) {
        put_clause(token, "a newer change of this row was skipped");
    }
    for parent in change
        .table
        .parents
        .iter()
        .filter(|parent| parent.is_internal)
    {
        if let Some(token) = parent.changed_token(&change.row, Image::Old) {
            put_clause(token, "its parent row was skipped");
        }
    }
}

/// Updates the marks after a change, according to `@undo_skip`. In `shortened`, variables stand for large
/// values.
pub(super) fn put_update(writer: &mut Writer, change: &Change<'_>, shortened: &Change<'_>) {
    let mut values = BTreeMap::new();
    let mut wrap = |token, function: &dyn Fn(&str, &str) -> String| {
        let value = values
            .entry(variable(change.plan, token))
            .or_insert_with_key(String::clone);
        *value = function(value, &mark(token));
    };
    // Equal rows of a table without a key have a mark each.
    if let Some(token) = row_token(change, Image::New) {
        wrap(token, &|all, mark| {
            format!("INSERT({all}, LOCATE({mark}, {all}), {MARK_CHARS}, '')")
        });
    }
    if let Some(token) = row_token(change, Image::Old) {
        wrap(token, &|all, mark| {
            format!("CONCAT({all}, IF(@undo_skip IS NULL, '', {mark}))")
        });
    }
    for children in change
        .table
        .children
        .iter()
        .filter(|children| children.is_unique && children.reference.is_internal)
    {
        if let Some(token) = children.reference.changed_token(&change.row, Image::New) {
            wrap(token, &|all, mark| format!("REPLACE({all}, {mark}, '')"));
        }
        if let Some(token) = children.reference.changed_token(&change.row, Image::Old) {
            let is_back = text(|out| put_is_back(out, shortened));
            wrap(token, &|all, mark| {
                format!("CONCAT({all}, IF({is_back}, '', {mark}))")
            });
        }
    }
    if !values.is_empty() {
        let assignments: Vec<_> = values
            .iter()
            .map(|(variable, value)| format!("{variable} = {value}"))
            .collect();
        writer.set(&assignments.join(", "));
    }
}

/// Whether a change can leave or remove a mark.
pub(super) fn is_updated_by(change: &Change<'_>) -> bool {
    [Image::Old, Image::New].into_iter().any(|image| {
        let references = change
            .table
            .children
            .iter()
            .map(|children| &children.reference);
        let mut internal = references.filter(|reference| reference.is_internal);
        row_token(change, image).is_some()
            || internal.any(|reference| reference.changed_token(&change.row, image).is_some())
    })
}

/// A deleted parent that somebody else has restored can have its children back.
fn put_is_back(out: &mut String, change: &Change<'_>) {
    out.push_str("@undo_skip IS NULL");
    if change.row.operation == Operation::Delete {
        out.push_str(" OR ");
        change.put_is_restored(out, Image::Old);
    }
}

fn row_token(
    Change {
        plan, table, row, ..
    }: &Change<'_>,
    image: Image,
) -> Option<u64> {
    let token = row.token(table.usage.id, &table.identity, image)?;
    (!table.has_key() || plan.repeats.contains(token)).then_some(token)
}

fn buckets(plan: &Plan) -> u64 {
    plan.rows.div_ceil(ROWS_PER_BUCKET).min(BUCKETS_MAX)
}

fn variable(plan: &Plan, token: u64) -> String {
    format!("@undo_marks_{}", token % buckets(plan))
}

fn mark(token: u64) -> String {
    format!("'{token:016x},'")
}
