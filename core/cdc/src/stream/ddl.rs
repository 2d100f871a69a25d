//! Writes DDL as one line for each selected table that it affects.

use std::collections::BTreeSet;

use kingbus_binlog::scn::Scn;
use kingbus_schema::filter::shadow;
use kingbus_schema::{
    Ddl, DdlKind, Definition, History, Name, SchemaFollower, Statement, TableEffect, fold_case,
};

use crate::connect::schema_change;
use crate::line::{Columns, Detail, Lines, Notice, Op, TableDdl};
use crate::table_cache::Scope;

/// The unwritten lines of a statement.
#[derive(Debug)]
pub(super) struct PendingDdl {
    /// The SQL, for the first line, if the consumer may read all that it mentions.
    text: Option<String>,
    /// In reverse order.
    effects: Vec<TableEffect>,
    /// The database and kind of a statement that names no table.
    other: Option<(String, &'static str)>,
    /// What a CREATE TABLE tells without the schema history.
    created: Option<Definition>,
}

impl PendingDdl {
    pub(super) fn new(
        statement: &Statement<'_>,
        ddl: &Ddl<'_>,
        scope: &Scope,
        folds_case: bool,
    ) -> PendingDdl {
        let mut effects = ddl.effects();
        let has_text = match ddl {
            Ddl::Other if statement.is_account_statement() => {
                scope.privileges.is_all() && scope.filter.is_all()
            }
            Ddl::Other
            | Ddl::Repair(_)
            | Ddl::Unreadable
            | Ddl::Shadow(_)
            | Ddl::CopyTrigger { .. } => {
                scope.privileges.is_all() && !scope.filter.has_masks_or_column_lists()
            }
            _ => effects
                .iter()
                .all(|effect| scope.may_read_ddl(&effect.table, statement)),
        };
        let database = match folds_case {
            true => fold_case(&statement.database),
            false => statement.database.to_string(),
        };
        let is_wanted = has_text && (database.is_empty() || scope.wants_some_of(&database));
        let other = match ddl {
            _ if !effects.is_empty() => None,
            // It may have changed any table.
            Ddl::Unreadable => Some((if is_wanted { database } else { String::new() }, "unknown")),
            _ => is_wanted.then(|| (database, ddl.database_kind().unwrap_or("other"))),
        };
        effects.retain(|effect| scope.wants(&effect.table));
        let created = effects
            .iter()
            .find(|effect| matches!(effect.kind, DdlKind::Create | DdlKind::Replace))
            .and_then(|_| {
                let mut history = History::default();
                history.follow(1, statement);
                let (name, _) = history.tables().next()?;
                history.at(name, 1).0.cloned()
            });
        effects.reverse();
        PendingDdl {
            text: has_text.then(|| without_credentials(statement)),
            effects,
            other,
            created,
        }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &Name> {
        self.effects.iter().map(|effect| &effect.table)
    }

    /// Reports a renamed table only under its new name if that is selected, as Debezium does.
    pub(super) fn merge_renames(&mut self) {
        let origins =
            BTreeSet::from_iter(self.effects.iter().filter_map(|effect| effect.from.clone()));
        self.effects.retain(|effect| {
            effect.kind != DdlKind::Rename
                || effect.from.is_some()
                || !origins.contains(&effect.table)
        });
    }

    /// Writes one line. Returns whether there are more.
    pub(super) fn put_next(
        &mut self,
        lines: &mut Lines,
        scope: &Scope,
        schema: &SchemaFollower,
        out: &mut Vec<u8>,
    ) -> bool {
        let text = self.text.take();
        if let Some((database, kind)) = self.other.take() {
            let notice = Notice {
                detail: Detail::Ddl { kind },
                ..Notice::new(Op::Ddl, &database, text.as_deref())
            };
            lines.notice(out, &notice);
        }
        let Some(effect) = self.effects.pop() else {
            return false;
        };
        let (definition, _) = schema.at(&effect.table, Scn(lines.transaction.scn).number());
        let (name @ (database, table), kind) = (&effect.table, effect.kind);
        let is_cutover = effect.from.iter().chain(&effect.to).any(|other| {
            other.0 == *database && shadow::originals(&other.1).any(|original| original == table)
        });
        if kind.changes_rows() && !is_cutover {
            lines.note_omission(&format!("{} of {database}.{table}", kind.as_str()));
        }
        let op = if kind == DdlKind::Truncate {
            Op::Truncate
        } else {
            Op::Ddl
        };
        let is_gone = kind == DdlKind::Drop || kind == DdlKind::Rename && effect.from.is_none();
        let columns = match definition.or(self.created.as_ref()) {
            _ if is_gone || op == Op::Truncate => Columns::Omitted,
            Some(definition) if lines.has_connect_records() => {
                let defined = |column: &str| scope.unmasked(name, definition, column);
                Columns::Connect(schema_change::table(
                    &scope.describe(name, definition),
                    definition,
                    defined,
                ))
            }
            Some(definition) => Columns::Known(scope.describe(name, definition)),
            None => Columns::Unknown,
        };
        let [from, to] = [&effect.from, &effect.to].map(|other| {
            let other = other.as_ref()?;
            Some(
                scope
                    .privileges
                    .permits(&other.0, &other.1)
                    .then_some(other),
            )
        });
        let notice = Notice {
            table: Some(table),
            detail: Detail::TableDdl(TableDdl {
                kind,
                from,
                to,
                is_cutover,
                columns,
            }),
            ..Notice::new(op, database, text.as_deref())
        };
        lines.notice(out, &notice);
        !self.effects.is_empty()
    }
}

/// Cuts an account statement short where a password or its hash may follow.
fn without_credentials(statement: &Statement<'_>) -> String {
    let upper = statement.text.to_ascii_uppercase();
    let ends = ["IDENTIFIED", "PASSWORD"].map(|word| upper.find(word).map(|at| at + word.len()));
    match ends.into_iter().flatten().min() {
        Some(end) if statement.is_account_statement() => format!("{} ...", &statement.text[..end]),
        _ => statement.text.to_string(),
    }
}
