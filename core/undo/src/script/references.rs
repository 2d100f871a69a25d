//! Decides whether the server may check the foreign keys of a change, and keeps it from cascading.

use kingbus_api::inspection::ForeignKey;
use kingbus_api::inspection::ReferentialAction::{Restrict, SetNull};
use kingbus_rows::sql;

use super::change::Change;
use super::writer::{put, text};
use crate::line::Image;
use crate::plan::foreign_keys::{Children, KeyChange, Reference, continues};
use crate::plan::table::table_label;
use crate::{OnConflict, Operation};

impl Change<'_> {
    /// Whether its references may dangle even after the whole undo.
    pub(super) fn is_unchecked(&self) -> bool {
        self.table.is_unchecked
            || self
                .key_changes()
                .any(|change| matches!(change, KeyChange::Irreversible(_)))
    }

    /// Whether the lines that follow restore the references to its old key.
    pub(super) fn has_logged_cascade(&self) -> bool {
        self.key_changes().any(|change| change == KeyChange::Logged)
    }

    pub(super) fn key_changes(&self) -> impl Iterator<Item = KeyChange> {
        let children = self.table.children.iter().filter(|children| {
            self.row.operation == Operation::Update
                && self.row.changes_any(&children.reference.columns)
        });
        children.map(|children| children.key_change)
    }

    /// Whether the server would count rows as its children that do not need it: the row itself, rows that
    /// have another parent with the same value, or rows that it would set to NULL for a change of case.
    pub(super) fn has_false_children(&self) -> bool {
        let is_own = |token| {
            self.table
                .parents
                .iter()
                .any(|parent| parent.token(&self.row, Image::New) == Some(token))
        };
        let has_any = self.table.children.iter().any(|children| {
            let token = children.reference.changed_token(&self.row, Image::New);
            // Overwriting removes values that the line does not have.
            let may_remove = match self.row.operation {
                Operation::Insert => true,
                Operation::Update => self.row.changes_any(&children.reference.columns),
                Operation::Delete => self.table.replaces,
            };
            let key = &children.reference.key;
            let may_be_own =
                key.child == key.parent && self.plan.options.on_conflict == OnConflict::Overwrite;
            let is_respelled = children.key_change == KeyChange::Nulled
                && token.is_some()
                && token == children.reference.token(&self.row, Image::Old);
            is_respelled
                || token.is_some_and(is_own)
                || may_remove && (may_be_own || !children.is_unique)
        });
        has_any
            && self
                .key_changes()
                .all(|change| change != KeyChange::Followed)
    }

    /// MySQL 9.7 takes an inserted row for its own parent if the first columns of the key match.
    pub(super) fn may_have_false_parent(&self) -> bool {
        self.table.flags.logs_cascades
            && self.row.operation == Operation::Delete
            && self
                .table
                .parents
                .iter()
                .any(|parent| parent.key.child == parent.key.parent && parent.columns.len() > 1)
    }

    /// Appends a WHEN clause for each foreign key whose children the statement would change or orphan.
    pub(super) fn put_children(&self, out: &mut String, has_checks: bool) {
        for children in &self.table.children {
            let reference = &children.reference;
            let cascades_back = has_checks
                && children.key_change == KeyChange::Followed
                && self.row.operation == Operation::Update
                && self.row.changes_any(&reference.columns);
            if cascades_back && self.plan.options.on_conflict != OnConflict::Stop {
                self.put_taken_key(out, reference);
            }
            // The checks after the statement know only the logged value.
            let may_remove_newer = !has_checks
                && !self.is_unchecked()
                && self.plan.options.on_conflict == OnConflict::Overwrite
                && self.row.has(Image::New)
                && self.row.changes_any(&reference.columns);
            if may_remove_newer || self.must_be_childless(children, has_checks) {
                let mut parent = String::new();
                self.put_identity(&mut parent, Image::New);
                if self.row.has(Image::Old) {
                    self.put_and_differs(&mut parent, reference, Image::Old, has_checks);
                }
                if may_remove_newer {
                    self.put_and_differs(&mut parent, reference, Image::New, has_checks);
                }
                if !children.is_unique && !has_checks {
                    parent += &format!(
                        " AND (SELECT COUNT(*) FROM {} AS other WHERE {} LOCK IN SHARE MODE) = 1",
                        self.table.name,
                        self.equals_parent("other", &reference.columns)
                    );
                }
                *out += &format!(
                    " WHEN ({}) THEN ': rows of {} refer to it'",
                    self.has_children(reference, &parent, None),
                    table_label(&reference.key.child)
                );
            } else if cascades_back
                && let Some(condition) =
                    nulls_descendants(&children.cascade, &[&reference.key], "child")
            {
                let parent = text(|out| self.put_identity(out, Image::New));
                *out += &format!(
                    " WHEN ({}) THEN ': its cascade would set newer references to NULL'",
                    self.has_children(reference, &parent, Some(condition))
                );
            }
        }
    }

    /// Returns the condition on which it is skipped with a group that leaves a reference dangling. Removing
    /// an inserted row that has no children cannot be the cause.
    pub(super) fn depends_on_group(&self) -> String {
        if self.row.operation != Operation::Insert {
            return "TRUE".to_owned();
        }
        let parent = text(|out| self.put_identity(out, Image::New));
        let mut condition = "FALSE".to_owned();
        for Children { reference, .. } in &self.table.children {
            put!(
                condition,
                " OR (",
                &self.has_children(reference, &parent, None),
                ")"
            );
        }
        condition
    }

    /// Returns a WHEN clause for each foreign key whose children refer to a newer value that is overwritten
    /// without checks. The checks at the end know only the logged values.
    pub(super) fn orphan_clauses(&self) -> String {
        let mut clauses = String::new();
        let overwrites = self.plan.options.on_conflict == OnConflict::Overwrite;
        if !overwrites || !self.is_unchecked() || !self.row.has(Image::New) {
            return clauses;
        }
        for Children { reference, .. } in &self.table.children {
            if !self.row.changes_any(&reference.columns) {
                continue;
            }
            let mut parent = text(|out| self.put_identity(out, Image::New));
            for image in [Image::Old, Image::New] {
                if self.row.has(image) {
                    self.put_and_differs(&mut parent, reference, image, false);
                }
            }
            clauses += &format!(
                " WHEN ({}) THEN ': rows of {} may refer to a newer value that is overwritten'",
                self.has_children(reference, &parent, None),
                table_label(&reference.key.child)
            );
        }
        clauses
    }

    /// InnoDB cascades before it notices that the old key is taken. If that duplicates a child, it fails with
    /// error 1761, which IGNORE does not suppress.
    fn put_taken_key(&self, out: &mut String, reference: &Reference) {
        let table = &self.table.name;
        put!(
            out,
            " WHEN (SELECT EXISTS (SELECT 1 FROM ",
            table,
            " AS other WHERE NOT ("
        );
        put!(out, &self.equals_parent("other", &self.table.identity), ")");
        for &column in &reference.columns {
            put!(out, " AND other.", self.name(column), " = ");
            if self.row.changes(column) {
                self.put_value(out, column, Image::Old);
            } else {
                put!(out, "parent.", self.name(column));
            }
        }
        put!(
            out,
            " LOCK IN SHARE MODE) FROM ",
            table,
            " AS parent WHERE "
        );
        self.put_identity(out, Image::New);
        out.push_str(" LIMIT 1 FOR UPDATE) THEN ': another row has its old key'");
    }

    fn must_be_childless(&self, children: &Children, has_checks: bool) -> bool {
        let reference = &children.reference;
        match self.row.operation {
            // Otherwise, an older change may remove the children or bring their parent back.
            Operation::Insert if self.table.is_unchecked => {
                self.table.has_only_inserts
                    && !reference.is_internal
                    && self.plan.options.on_conflict != OnConflict::Overwrite
            }
            Operation::Insert => has_checks && reference.key.on_delete != Restrict,
            Operation::Update if !has_checks || !self.row.changes_any(&reference.columns) => false,
            Operation::Update => match children.key_change {
                KeyChange::Nulled => true,
                KeyChange::Followed => reference.token(&self.row, Image::Old).is_none(),
                KeyChange::Nothing | KeyChange::Logged | KeyChange::Irreversible(_) => false,
            },
            Operation::Delete => {
                self.table.replaces && (!has_checks || reference.key.on_update != Restrict)
            }
        }
    }

    /// Returns a query for whether the row with this condition has children. Its lock keeps new ones away
    /// until the commit.
    fn has_children(
        &self,
        Reference { key, columns, .. }: &Reference,
        parent: &str,
        child: Option<String>,
    ) -> String {
        let mut conditions = Vec::from_iter(child);
        for (name, column) in key.child_columns.iter().zip(columns) {
            conditions.push(format!(
                "child.{} = parent.{}",
                sql::identifier(name),
                self.name(*column)
            ));
        }
        if key.child == key.parent {
            conditions.push(format!(
                "NOT ({})",
                self.equals_parent("child", &self.table.identity)
            ));
        }
        format!(
            "SELECT EXISTS (SELECT 1 FROM {} AS child WHERE {} LOCK IN SHARE MODE) \
             FROM {} AS parent WHERE {parent} LIMIT 1 FOR UPDATE",
            sql::table(&key.child),
            conditions.join(" AND "),
            self.table.name
        )
    }

    fn equals_parent(&self, alias: &str, columns: &[usize]) -> String {
        let equals = |column: &usize| format!("{alias}.{0} <=> parent.{0}", self.name(*column));
        Vec::from_iter(columns.iter().map(equals)).join(" AND ")
    }

    /// A change of case cascades, but does not break a reference.
    fn put_and_differs(
        &self,
        out: &mut String,
        reference: &Reference,
        image: Image,
        is_exact: bool,
    ) {
        out.push_str(" AND NOT (TRUE");
        for &column in reference
            .columns
            .iter()
            .filter(|column| !self.row.literal(**column, image).is_empty())
        {
            out.push_str(" AND ");
            if is_exact {
                self.put_equals(out, column, image);
            } else {
                put!(out, self.name(column), " <=> ");
                self.put_value(out, column, image);
            }
        }
        out.push(')');
    }
}

/// Returns the condition that the row at the end of a cascade's path leads on to `ON UPDATE SET NULL`.
fn nulls_descendants(cascade: &[ForeignKey], path: &[&ForeignKey], row: &str) -> Option<String> {
    let alias = format!("level{}", path.len());
    let mut branches = Vec::new();
    for next in cascade
        .iter()
        .filter(|next| continues(path[path.len() - 1], next) && !path.contains(next))
    {
        let further = if next.on_update == SetNull {
            Some("TRUE".to_owned())
        } else {
            nulls_descendants(cascade, &[path, &[next]].concat(), &alias)
        };
        let Some(mut condition) = further else {
            continue;
        };
        for (child, parent) in next.child_columns.iter().zip(&next.parent_columns) {
            condition += &format!(
                " AND {alias}.{} = {row}.{}",
                sql::identifier(child),
                sql::identifier(parent)
            );
        }
        let table = sql::table(&next.child);
        branches.push(format!(
            "EXISTS (SELECT 1 FROM {table} AS {alias} WHERE {condition} LOCK IN SHARE MODE)"
        ));
    }
    (!branches.is_empty()).then(|| format!("({})", branches.join(" OR ")))
}
