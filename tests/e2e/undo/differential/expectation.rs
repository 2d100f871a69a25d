//! Computes the results that an undo may have, by reversing the mistake on a snapshot.
//!
//! A change in conflict must be skipped. One that only shares a key with a skipped change may be, because
//! the binlog does not tell rows with the same key apart. So there can be several correct results.

use std::collections::BTreeSet;

use super::mistake::Mistake;
use super::schema::{GENERATED, Schema, UNDO_MARK};
use super::snapshot::{Change, Label, Row, Snapshot, has_null, refers, same_key};
use super::workload::Step;

pub(crate) struct Model<'a> {
    pub schema: &'a Schema,
    pub mistake: &'a Mistake,
    pub overwrites: bool,
    /// Whether the first batches ran under `stop`.
    pub is_resumed: bool,
    /// The rows that the undo lists as skipped. They only choose among the permitted skips.
    pub listed: &'a BTreeSet<Label>,
}

#[derive(Clone, Default, PartialEq)]
pub(crate) struct Expectation<'a> {
    pub snapshot: Snapshot,
    pub skipped: Vec<&'a Change>,
    pub writes: Vec<Change>,
    /// Whether a change was undone on another row, which had the same key and the same changed values.
    pub has_lookalike: bool,
}

/// The decisions about a step that the specification leaves open.
#[derive(Clone, Copy)]
struct Choice {
    checks_references: bool,
    overwrites: bool,
}

impl<'a> Model<'a> {
    pub(crate) fn expectations(&self) -> Vec<Expectation<'a>> {
        let mut states = vec![Expectation {
            snapshot: self.mistake.current.clone(),
            ..Expectation::default()
        }];
        for step in self.mistake.steps.iter().rev() {
            let mut next: Vec<Expectation<'_>> = Vec::new();
            for state in states.iter().flat_map(|state| self.successors(state, step)) {
                if !next
                    .iter()
                    .any(|known| known.skipped == state.skipped && known.snapshot == state.snapshot)
                {
                    next.push(state);
                }
            }
            // If every result has an unlisted skip, one remains to explain the failure.
            let is_listed = |change: &&Change| self.listed.contains(&change.label(self.schema));
            states = next
                .extract_if(.., |state| state.skipped.iter().all(is_listed))
                .collect();
            if states.is_empty() {
                states.push(next.remove(0));
            }
        }
        states
    }

    /// Whether `stop` has a reason to fail.
    pub(crate) fn has_conflict(&self) -> bool {
        let mut state = Expectation {
            snapshot: self.mistake.current.clone(),
            ..Expectation::default()
        };
        for step in self.mistake.steps.iter().rev() {
            state = self.successors(&state, step).remove(0);
        }
        !state.skipped.is_empty()
            || !state
                .snapshot
                .new_orphans(&self.mistake.current, self.schema)
                .is_empty()
    }

    /// Returns the permitted results of undoing a step, starting with the usual one.
    fn successors(&self, state: &Expectation<'a>, step: &'a Step) -> Vec<Expectation<'a>> {
        let usual = Choice {
            checks_references: true,
            overwrites: self.overwrites,
        };
        let mut results = vec![self.undo(state, step, usual, Vec::new())];
        if self.overwrites && self.is_resumed && state.skipped.is_empty() {
            let result = self.undo(
                state,
                step,
                Choice {
                    overwrites: false,
                    ..usual
                },
                Vec::new(),
            );
            if result.skipped.is_empty() {
                results.push(result);
            }
        }
        // Even with checks, MySQL 9.7 can leave orphans, which an undo passes through on its way back.
        let orphans = step
            .before
            .new_orphans(&self.mistake.steps[0].before, self.schema);
        let was_orphan = orphans
            .iter()
            .any(|(_, row)| step.change.before.as_ref() == Some(row));
        // Its REPLACE keeps the children, and the binlog does not tell them from newer ones.
        let keeps_children = step.is_replace && self.mistake.logs_cascades;
        if was_orphan
            || keeps_children
            || (step.change.after.is_some() && self.mistake.may_lack_rows(self.schema, step))
        {
            results.push(self.undo(
                state,
                step,
                Choice {
                    checks_references: false,
                    ..usual
                },
                Vec::new(),
            ));
        }
        if self.moves_orphan(&state.snapshot, &step.change) {
            results.push(self.undo(state, step, usual, vec![&step.change]));
        }
        let mut optional: Vec<&Change> = Vec::new();
        let mut listed = self.mistake.logged(step);
        listed.retain(|change| self.listed.contains(&change.label(self.schema)));
        while let Some(position) = listed.iter().position(|change| {
            results[0]
                .skipped
                .iter()
                .chain(&optional)
                .any(|skipped| self.depends_on(change, skipped))
        }) {
            optional.push(listed.remove(position));
            results.push(self.undo(state, step, usual, optional.clone()));
        }
        results
    }

    /// Reverses a change together with its logged cascades, skipping changes until no conflict is left.
    fn undo(
        &self,
        state: &Expectation<'a>,
        step: &'a Step,
        choice: Choice,
        mut skipped: Vec<&'a Change>,
    ) -> Expectation<'a> {
        loop {
            match self.try_undo(state, step, choice, &skipped) {
                Ok(result) => return result,
                Err(conflict) => skipped.push(conflict),
            }
        }
    }

    fn try_undo(
        &self,
        state: &Expectation<'a>,
        step: &'a Step,
        choice: Choice,
        skipped: &[&'a Change],
    ) -> Result<Expectation<'a>, &'a Change> {
        let mut next = state.clone();
        let mut writes = Vec::new();
        for change in self.mistake.logged(step) {
            // Duplicate rows have equal changes.
            if skipped.iter().any(|other| std::ptr::eq(*other, change)) {
                next.skipped.push(change);
                continue;
            }
            let write = self
                .reverse(&next, change, choice.overwrites)
                .ok_or(change)?;
            next.has_lookalike |= !choice.overwrites
                && write
                    .before
                    .iter()
                    .any(|row| row["rid"] != change.row()["rid"]);
            let cascades = !self.mistake.logs_cascades
                && change.after.is_some()
                && !self.mistake.is_unchecked(self.schema, change.table);
            let start = next.writes.len();
            self.write(&mut next, write, cascades, &[]);
            writes.extend(
                next.writes[start..]
                    .iter()
                    .map(|write| (change, write.clone())),
            );
        }
        for (change, write) in &writes {
            if self.is_duplicate(&next.snapshot, write)
                || self.has_wrong_parent(&next, step, change)
            {
                return Err(change);
            }
        }
        if !choice.checks_references {
            return Ok(next);
        }
        for (key, orphan) in next.snapshot.new_orphans(&state.snapshot, self.schema) {
            for (change, write) in &writes {
                let is_child = write.after.as_ref() == Some(orphan) && write.alters(&key.columns);
                let is_parent = write.table == key.parent
                    && write.before.iter().any(|row| refers(key, orphan, row));
                let is_checked = !self.mistake.is_unchecked(self.schema, change.table);
                let replaces_newer_row = change.after.is_none();
                if (is_child && is_checked) || (is_parent && (is_checked || replaces_newer_row)) {
                    return Err(change);
                }
            }
        }
        Ok(next)
    }

    /// Returns the write that reverses a change, or `None` if the row is in conflict.
    fn reverse(
        &self,
        state: &Expectation<'_>,
        change: &Change,
        overwrites: bool,
    ) -> Option<Change> {
        let table = &self.schema.tables[change.table];
        let mut rows = state.snapshot.tables[change.table].iter();
        let current = match table.unique_keys.first() {
            Some(_) if !overwrites && state.skips_of(change.table, change.row()).count() > 0 => {
                return None;
            }
            Some(key) => rows.find(|row| same_key(key, row, change.row())),
            None => rows.find(|row| Some(*row) == change.after.as_ref()),
        };
        let mut restored = match (&change.before, &change.after) {
            (Some(before), Some(after)) => {
                Some(restore_columns(before, after, current?, overwrites)?)
            }
            (None, Some(after)) if current? == after || overwrites => None,
            (Some(before), None) if current.is_none() || overwrites => Some(before.clone()),
            _ => return None,
        };
        let trigger = table.trigger_on(if current.is_some() {
            "UPDATE"
        } else {
            "INSERT"
        });
        if let Some(row) = &mut restored
            && trigger.is_some_and(|trigger| trigger.changes_row)
        {
            row.insert("mark", UNDO_MARK.to_owned());
        }
        Some(Change {
            table: change.table,
            before: current.cloned(),
            after: restored,
        })
    }

    /// Writes a row, and follows the reversible cascades. InnoDB does not cascade into a table on the `path`.
    fn write(&self, state: &mut Expectation<'_>, write: Change, cascades: bool, path: &[usize]) {
        state.snapshot.apply(&write);
        state.writes.push(write.clone());
        let (Some(old), Some(new), true) = (&write.before, &write.after, cascades) else {
            return;
        };
        let path = [path, &[write.table]].concat();
        for key in self.schema.references_to(write.table) {
            let is_reversible =
                key.on_update == "CASCADE" && key.is_unique() && !has_null(&key.referenced, new);
            if !is_reversible || !write.alters(&key.referenced) || path.contains(&key.child) {
                continue;
            }
            let mut children = state.snapshot.tables[key.child].clone();
            children.retain(|child| refers(key, child, old));
            for child in children {
                let mut moved = child.clone();
                for (column, referenced) in key.columns.iter().zip(&key.referenced) {
                    if old[referenced] != new[referenced] {
                        moved.insert(column, new[referenced].clone());
                    }
                }
                let cascade = Change {
                    table: key.child,
                    before: Some(child),
                    after: Some(moved),
                };
                self.write(state, cascade, true, &path);
            }
        }
    }

    fn is_duplicate(&self, snapshot: &Snapshot, write: &Change) -> bool {
        self.schema.tables[write.table]
            .unique_keys
            .iter()
            .any(|key| {
                let rows = snapshot.tables[write.table].iter();
                write.alters(key) && rows.filter(|row| same_key(key, row, write.row())).count() > 1
            })
    }

    /// Whether a restored reference leads to another row, or to none, because its key was not restored.
    fn has_wrong_parent(&self, state: &Expectation<'_>, step: &Step, change: &Change) -> bool {
        let Some(child) = &change.before else {
            return false;
        };
        self.schema
            .references_from(change.table)
            .filter(|key| key.is_unique() && change.alters(&key.columns))
            .any(|key| {
                let now = state.snapshot.parent(key, child);
                step.before.parent(key, child).is_some_and(|parent| {
                    state
                        .skips_of(key.parent, parent)
                        .any(|skip| skip.alters(&key.referenced))
                        && now.is_none_or(|now| now["rid"] != parent["rid"])
                })
            })
    }

    /// InnoDB checks all references of a row whose primary key changes.
    fn moves_orphan(&self, snapshot: &Snapshot, change: &Change) -> bool {
        let key = self.schema.tables[change.table].label_columns();
        let orphans = snapshot.new_orphans(&self.mistake.steps[0].before, self.schema);
        change.before.is_some()
            && change.alters(key)
            && !self.mistake.is_unchecked(self.schema, change.table)
            && orphans
                .iter()
                .any(|(_, row)| row["rid"] == change.row()["rid"])
    }

    /// Whether a change has the key of a skipped one, or would restore a reference to it.
    fn depends_on(&self, change: &Change, skipped: &Change) -> bool {
        let columns = self.schema.tables[change.table].label_columns();
        skipped.images().any(|other| {
            let shares_key = change.table == skipped.table
                && change.images().any(|row| same_key(columns, row, other));
            shares_key
                || self.schema.references_from(change.table).any(|key| {
                    key.parent == skipped.table
                        && change.alters(&key.columns)
                        && change.before.iter().any(|row| refers(key, row, other))
                })
        })
    }
}

impl Expectation<'_> {
    fn skips_of(&self, table: usize, row: &Row) -> impl Iterator<Item = &Change> {
        self.skipped.iter().copied().filter(move |change| {
            change.table == table && change.images().any(|image| image["rid"] == row["rid"])
        })
    }
}

/// Restores the columns that an update changed, or returns `None` if one is in conflict.
fn restore_columns(before: &Row, after: &Row, current: &Row, overwrites: bool) -> Option<Row> {
    let mut restored = current.clone();
    for (&column, old) in before {
        let generated = GENERATED.iter().find(|(name, ..)| *name == column);
        let base = generated.map_or(column, |(_, base, _)| base);
        if before[base] == after[base] {
            continue;
        }
        if overwrites || current[base] == after[base] {
            restored.insert(column, old.clone());
        } else if column != "updated" {
            return None;
        }
    }
    Some(restored)
}
