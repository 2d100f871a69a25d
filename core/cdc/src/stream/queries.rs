//! Handles query events: transaction control, DDL and statement-format writes.

use kingbus_binlog::event::Query;
use kingbus_schema::{Ddl, Name, Statement, fold_case, service_tables, target, tool_tables};

use super::ddl;
use super::decoder::{Decoder, Pending, Purpose};
use crate::Unreadable;
use crate::line::Op;
use crate::statement::{StatementKind, accessed_databases, classify};

/// How many of a transaction's most recent savepoints are tracked.
const SAVEPOINTS_MAX: usize = 1_024;

const STATEMENT_HAS_NO_ROWS: &str = "a statement-format write logs no rows, so any table may have changed. \
    Set binlog_format = ROW for all sessions";

impl Decoder {
    pub(super) fn query(
        &mut self,
        query: &Query<'_>,
        statement: Statement<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        match classify(&statement) {
            StatementKind::Nothing => {}
            StatementKind::Begin(id) => self.begin_block(id),
            StatementKind::Commit => self.end(out),
            StatementKind::Savepoint(name) => {
                self.savepoints.truncate(SAVEPOINTS_MAX - 1);
                self.savepoints.push_front((name, self.lines.count()));
            }
            StatementKind::Rollback(Some(name)) => {
                match self.savepoints.iter().find(|(known, _)| *known == name) {
                    Some((_, kept)) => self.roll_back(*kept, out),
                    None if self.lines.count() == 0 => {}
                    None => self.report("rollback to an unknown savepoint", out)?,
                }
            }
            StatementKind::Rollback(None) => {
                self.roll_back(0, out);
                self.end(out);
            }
            StatementKind::EndXa(op, id) if !self.xa.is_at_commit() => {
                self.lines.transaction.xa = Some(id);
                self.lines.put(out, op, "", None);
                self.end(out);
            }
            StatementKind::EndXa(Op::XaCommit, id) => {
                self.is_block = true;
                self.xa.commit(id, self.scn());
            }
            StatementKind::EndXa(_, id) => {
                self.xa.roll_back(&id);
                self.end(out);
            }
            StatementKind::Define => self.define(statement, out),
            StatementKind::Change if self.is_service_write(&statement) => {
                self.end_unless_block(out)
            }
            StatementKind::Change => {
                let target = self.only_target(&statement);
                match target.as_ref().filter(|name| self.is_bookkeeping(name)) {
                    Some(table) => self.report_tool_statement(table.clone()),
                    None if self.lines.would_hide_statement() => {
                        self.lines.unreadable(out, None, STATEMENT_HAS_NO_ROWS)?;
                    }
                    None => {
                        self.lines
                            .note_missing_rows("effect of a statement-format write");
                        self.report_statement(accessed_databases(query));
                    }
                }
                self.put_statement(&statement, target, out);
                self.end_unless_block(out);
            }
        }
        Ok(())
    }

    /// It may change any table, whatever its default database is. Only a scan tells the likely ones apart.
    fn put_statement(
        &mut self,
        statement: &Statement<'_>,
        target: Option<Name>,
        out: &mut Vec<u8>,
    ) {
        if let Some(name) = target.filter(|_| self.lines.scanner.is_some()) {
            let is_tool = self.is_tool_table(&name);
            // Triggers and foreign keys rarely lead to another database.
            let is_unrelated = is_tool || !self.tables.scope.filter.wants_some_of(&name.0);
            let scanner = self.lines.scanner.as_mut().expect("it is a scan");
            if is_unrelated {
                return scanner.unrelated_statement(out, &self.lines.transaction, &name, is_tool);
            }
            scanner.statement_target(&name);
        }
        let scope = &self.tables.scope;
        if scope.privileges.is_all() && !scope.filter.has_exclusions() {
            let text = Some(&*statement.text);
            self.lines
                .put(out, Op::Statement, &statement.database, text);
        } else {
            self.lines.put(out, Op::Statement, "", None);
        }
    }

    fn only_target(&self, statement: &Statement<'_>) -> Option<Name> {
        if self.lines.scanner.is_none()
            && self.unlogged.is_none()
            && !self.lines.would_hide_statement()
        {
            return None;
        }
        let name = target::only(statement)?;
        Some(if self.folds_case {
            (fold_case(&name.0), fold_case(&name.1))
        } else {
            name
        })
    }

    /// A table that is selected alone is the user's.
    fn is_tool_table(&self, name: &Name) -> bool {
        let filter = &self.tables.scope.filter;
        filter.single_table().as_ref() != Some(name)
            && tool_tables::is_proven(name, self.columns(name), self.schema.history())
    }

    fn is_bookkeeping(&self, name: &Name) -> bool {
        self.is_tool_table(name) && tool_tables::is_bookkeeping(name, self.columns(name))
    }

    fn columns(&self, name: &Name) -> impl Iterator<Item = &str> {
        let (definition, _) = self.schema.at(name, self.scn().number());
        let columns = definition.into_iter().flat_map(|known| &known.columns);
        columns.map(|column| &*column.name)
    }

    fn is_service_write(&self, statement: &Statement<'_>) -> bool {
        service_tables::only_target(statement).is_some_and(|name| !self.tables.scope.wants(&name))
    }

    pub(super) fn define(&mut self, mut statement: Statement<'_>, out: &mut Vec<u8>) {
        // The rows of `CREATE TABLE .. SELECT` follow the statement.
        self.is_block |= statement.text.trim_end().ends_with("START TRANSACTION");
        statement.is_filled = self.is_block;
        let number = self.scn().number();
        if self.purpose == Purpose::History {
            self.schema.record(number, &statement);
            return self.end_unless_block(out);
        }
        self.tables
            .scope
            .follow_schema(&self.schema, number.saturating_sub(1));
        let tokens = statement.tokens();
        let mut ddl = Ddl::parse(&tokens, &statement.database);
        if self.folds_case {
            ddl.fold_case();
        }
        // Without the table's definition, most DDL would make a sink's copy stale.
        if let Ddl::Alter { table, .. } | Ddl::Index { table, .. } = &ddl
            && self.lines.recorder.is_some()
            && self.tables.scope.wants(table)
        {
            self.schema.request_altered(number, table);
            if self.schema.has_deferred() {
                self.pending = Some(Pending::Alter(statement.to_static()));
                return;
            }
        }
        self.report_ddl(&ddl, &statement);
        if ddl.affects_schema(statement.flavor) {
            self.tables.follow_ddl(&ddl, &statement, number);
            self.schema.define(number, &statement);
        }
        if let Some(snapshot) = &mut self.snapshot {
            if matches!(
                ddl,
                Ddl::Unreadable | Ddl::DropDatabase(_) | Ddl::Database { replaces: true, .. }
            ) {
                snapshot.abandon_reads();
            }
            for effect in ddl.effects() {
                snapshot.table_changed(&effect, &self.tables, &mut self.lines);
            }
        }
        let mut pending =
            ddl::PendingDdl::new(&statement, &ddl, &self.tables.scope, self.folds_case);
        let adds_cascade = ddl.adds_cascade();
        pending
            .tables()
            .for_each(|name| self.warnings.note_table(name, adds_cascade));
        if self.tables.style.is_compatible {
            pending.merge_renames();
        }
        self.pending = Some(Pending::Ddl(pending));
    }
}
