//! Extracts the rows to undo from a stream, and finds what the binlog shows cannot be undone.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_binlog::scn::Scn;
use kingbus_cdc::line::{CONNECTION_UNKNOWN, Op, Transaction};
use kingbus_cdc::scanner::Scanner;
use kingbus_cdc::table_cache::SelectedTable;
use kingbus_rows::error::KeyError;
use kingbus_rows::image::Cell;
use kingbus_rows::key::{NAMES_UNKNOWN, RowKey};
use kingbus_rows::sql;
use kingbus_rows::table_map::{Column, Kind, MetadataLevel, Table};
use kingbus_rows::text::put_unsigned;
use kingbus_schema::{Name, tool_tables};

use super::{Detail, Obstacle, Operation, Scope};
use crate::line::{Class, Flags, LoggedCascade, LoggedTable, Note, NoteKind, Type};
use crate::repeats::Repeats;
use crate::scan::{
    changes_no_data, drops_database, is_drop_database, put_tagged, shortened, starts_with_any,
};

/// Bounds the tables of one undo.
const TABLES_MAX: usize = 500_000;

const CACHED_TABLES_MAX: usize = 10_000;

/// An unchanged value is sent for foreign keys and generated columns, up to the length of an index key.
const UNCHANGED_BYTES_MAX: usize = 3_072;

const STMT_END_F: u16 = 0x01;
const NO_FOREIGN_KEY_CHECKS_F: u16 = 0x02;
const USE_SQL_FOREIGN_KEY_F: u16 = 0x10;

/// Why a row change cannot be undone.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExtractError {
    #[error("{NAMES_UNKNOWN}")]
    NamesUnknown,
    #[error("{0}")]
    Key(KeyError),
    #[error("it is system-versioned. Select its old rows with FOR SYSTEM_TIME AS OF")]
    Versioned,
    #[error("the row image lacks columns, because binlog_row_image was MINIMAL or NOBLOB")]
    PartialImage,
    #[error(
        "the row image lacks columns, and no account can see whether they are generated. Use --host"
    )]
    UnexplainedPartialImage,
    #[error("one undo can change at most {TABLES_MAX} tables")]
    TooManyTables,
    #[error("SQL cannot express a value of the column {column}")]
    Inexpressible { column: String },
}

#[derive(Debug)]
pub(crate) struct Extractor {
    scope: Scope,
    /// The index of each table that has been announced.
    tables: BTreeMap<LoggedTable, u64>,
    /// The same by serial, flags and absent columns.
    indexes: BTreeMap<(u64, Flags, Vec<usize>), u64>,
    /// The wanted keys by serial.
    keys: BTreeMap<u64, Vec<RowKey>>,
    /// Those of the current rows event.
    flags: u16,
    /// The serial of the table that the current statement has last deleted from.
    deleted_from: Option<u64>,
    /// Whether a row has had each wanted key.
    matched: Vec<bool>,
    is_wanted: bool,
    has_rows: bool,
    /// The obstacles of the current transaction.
    reported: BTreeSet<Obstacle>,
    noted: BTreeSet<(NoteKind, Name)>,
    /// The serial of the last rows' table, and whether it is a tool's.
    last_table: (u64, bool),
    /// That of the next statement-format write.
    statement_target: Option<Name>,
    /// Whether the transaction's DDL names tables that no earlier state has.
    adds_names: bool,
    repeats: Repeats,
}

impl Extractor {
    pub(crate) fn new(scope: Scope) -> Extractor {
        Extractor {
            matched: vec![false; scope.keys.len()],
            scope,
            tables: BTreeMap::new(),
            indexes: BTreeMap::new(),
            keys: BTreeMap::new(),
            flags: 0,
            deleted_from: None,
            is_wanted: false,
            has_rows: false,
            reported: BTreeSet::new(),
            noted: BTreeSet::new(),
            last_table: (0, false),
            statement_target: None,
            adds_names: false,
            repeats: Repeats::default(),
        }
    }

    fn report(&mut self, out: &mut Vec<u8>, of: &Transaction, obstacle: Obstacle, text: &str) {
        if self.reported.insert(obstacle) {
            put_tagged(
                out,
                b'O',
                &(obstacle, format!("{}: {}", of.gtid_text(), shortened(text))),
            );
        }
    }

    fn note(&mut self, out: &mut Vec<u8>, of: &Transaction, op: NoteKind, table: Name) {
        let entry = (op, table.clone());
        if self.noted.contains(&entry) {
            return;
        }
        if self.noted.len() < TABLES_MAX {
            self.noted.insert(entry);
            let note = Note {
                scn: of.scn,
                op,
                table,
                newest: 0,
            };
            note.put(out);
        } else {
            let text = format!(
                "more than {TABLES_MAX} tables are lost or left out. Select fewer with --tables"
            );
            self.report(out, of, Obstacle::Unreadable, &text);
        }
    }

    fn wants(&self, transaction: &Transaction) -> bool {
        self.is_wanted && !transaction.is_of_other(self.scope.connection)
    }

    fn is_tool_table<'a>(&self, name: &Name, columns: impl Iterator<Item = &'a str>) -> bool {
        !self.scope.has_tool_tables
            && tool_tables::is_proven(name, columns, self.scope.history.as_deref())
    }

    /// Whether the rows of a table are left out.
    fn omits(&mut self, out: &mut Vec<u8>, of: &Transaction, selected: &SelectedTable) -> bool {
        if self.last_table.0 != selected.serial {
            let table = &selected.logged;
            let name = (table.database.clone(), table.name.clone());
            let omits = self.is_tool_table(&name, table.columns.iter().map(|column| &*column.name));
            self.last_table = (selected.serial, omits);
            if omits {
                self.note(out, of, NoteKind::Omitted, name);
            }
        }
        self.last_table.1
    }

    fn extract(
        &mut self,
        out: &mut Vec<u8>,
        selected: &SelectedTable,
        tag: u8,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) -> Result<(), Box<ExtractError>> {
        let table = selected.visible();
        if table.known < MetadataLevel::History {
            return Err(Box::new(ExtractError::NamesUnknown));
        }
        // As with AUTO_INCREMENT, numbers are not given back.
        if table.is_sequence() {
            return Ok(());
        }
        if !self.is_selected(selected, before, after)? || before == after {
            return Ok(());
        }
        let absent = absent_columns(before, after);
        // MariaDB 11.8 leaves generated columns out even of a full image.
        if !absent.is_empty() && !table.flavor.is_mariadb() {
            return Err(Box::new(ExtractError::PartialImage));
        }
        let has = |flag| self.flags & flag != 0;
        let flags = Flags {
            skips_checks: has(NO_FOREIGN_KEY_CHECKS_F),
            logs_cascades: has(USE_SQL_FOREIGN_KEY_F) && !table.flavor.is_mariadb(),
        };
        let index = self.index(out, selected, flags, absent)?;
        if flags.logs_cascades && after.is_empty() {
            self.deleted_from = Some(selected.serial);
        } else if before.is_empty() && self.deleted_from == Some(selected.serial) {
            out.extend_from_slice(b"R\n");
        }
        let start = out.len();
        out.push(tag);
        put_unsigned(out, index);
        for (at, column) in table.columns.iter().enumerate() {
            let is_written = match (before.get(at), after.get(at)) {
                (Some(old), Some(new)) if old == new => self.put_unchanged(out, table, at, *old),
                (old, new) => put_changed(out, column, old, new),
            };
            if is_written.is_none() {
                out.truncate(start);
                return Err(Box::new(ExtractError::Inexpressible {
                    column: column.name.to_string(),
                }));
            }
        }
        out.push(b'\n');
        self.has_rows = true;
        self.repeats.select(table, before, after);
        Ok(())
    }

    fn is_selected(
        &mut self,
        selected: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) -> Result<bool, Box<ExtractError>> {
        if self.scope.keys.is_empty() {
            return Ok(true);
        }
        let table = selected.visible();
        if !self.keys.contains_key(&selected.serial) {
            let keys = self
                .scope
                .keys
                .iter()
                .map(|key| key.ordered_for(table).map_err(ExtractError::Key))
                .collect::<Result<_, _>>()?;
            if self.keys.len() >= CACHED_TABLES_MAX {
                self.keys.clear();
            }
            self.keys.insert(selected.serial, keys);
        }
        let mut is_selected = false;
        for (key, matched) in self.keys[&selected.serial].iter().zip(&mut self.matched) {
            if key.matches(table, before, &[]) || key.matches(table, after, before) {
                *matched = true;
                is_selected = true;
            }
        }
        Ok(is_selected)
    }

    /// Returns the index of the current rows' table, which it announces if it is new.
    fn index(
        &mut self,
        out: &mut Vec<u8>,
        selected: &SelectedTable,
        flags: Flags,
        absent: Vec<usize>,
    ) -> Result<u64, Box<ExtractError>> {
        let variant = (selected.serial, flags, absent);
        if let Some(index) = self.indexes.get(&variant) {
            return Ok(*index);
        }
        if self.tables.len() >= TABLES_MAX {
            return Err(Box::new(ExtractError::TooManyTables));
        }
        let next = self.tables.len() as u64;
        let logged = describe(selected, flags, variant.2.clone());
        let index = *self.tables.entry(logged).or_insert_with_key(|logged| {
            put_tagged(out, b'T', logged);
            next
        });
        if self.indexes.len() >= CACHED_TABLES_MAX {
            self.indexes.clear();
        }
        self.indexes.insert(variant, index);
        Ok(index)
    }

    #[inline(always)]
    fn put_unchanged(
        &self,
        out: &mut Vec<u8>,
        table: &Table,
        at: usize,
        cell: Cell<'_>,
    ) -> Option<()> {
        out.push(b'\t');
        let start = out.len();
        let column = &table.columns[at];
        if table.key.is_empty() || table.key.contains(&at) {
            put_cell(out, column, cell, None)?;
        } else if self.scope.detail == Detail::FullRows
            && cell
                .value()
                .is_none_or(|bytes| bytes.len() <= UNCHANGED_BYTES_MAX)
            && put_cell(out, column, cell, None).is_none()
        {
            out.truncate(start);
        }
        out.push(b'\t');
        Some(())
    }
}

impl Scanner for Extractor {
    fn begin(&mut self, transaction: &Transaction) {
        let Scope {
            range: (first, last),
            gtids,
            ..
        } = &self.scope;
        self.is_wanted = (*first..=*last).contains(&Scn(transaction.scn).number())
            && gtids
                .as_ref()
                .is_none_or(|all| transaction.gtid.is_some_and(|gtid| all.contains(&gtid)));
        self.reported.clear();
        self.adds_names = false;
    }

    fn wants_rows(&self) -> bool {
        self.is_wanted || !self.repeats.is_empty()
    }

    fn flags(&mut self, flags: u16) {
        if self.flags & STMT_END_F != 0 {
            self.deleted_from = None;
        }
        self.flags = flags;
    }

    fn row(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        table: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) {
        if !self.wants(of) {
            return self
                .repeats
                .observe(table.visible(), [before, after], || of.gtid_text());
        }
        let (operation, tag) = match (before, after) {
            ([], _) => (Operation::Insert, b'I'),
            (_, []) => (Operation::Delete, b'D'),
            _ => (Operation::Update, b'U'),
        };
        let operations = &self.scope.operations;
        let has_operation = operations.is_empty() || operations.contains(&operation);
        if !has_operation || self.omits(out, of, table) {
            return;
        }
        if self.scope.connection != of.connection && self.scope.connection.is_some() {
            self.report(out, of, Obstacle::Unreadable, CONNECTION_UNKNOWN);
        } else if let Err(text) = self.extract(out, table, tag, before, after) {
            let Table { database, name, .. } = &table.logged;
            self.note(out, of, NoteKind::Lost, (database.clone(), name.clone()));
            self.report(
                out,
                of,
                Obstacle::Unreadable,
                &format!("{database}.{name}: {text}"),
            );
        }
    }

    fn other(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        op: Op,
        (database, table): (&str, Option<&str>),
        text: Option<&str>,
    ) {
        let target = self.statement_target.take();
        if op == Op::Ddl && text.is_some_and(changes_no_data) {
            return;
        }
        let fallback = format!("DDL on {database}.{}", table.unwrap_or("*"));
        let shown = text.unwrap_or(&fallback);
        let is_affected = |known: &LoggedTable| {
            known.name.0 == database
                && table.map_or_else(|| drops_database(text), |table| known.name.1 == table)
        };
        if matches!(op, Op::Ddl | Op::Truncate) && self.tables.keys().any(is_affected) {
            self.report(out, of, Obstacle::ChangedTables, shown);
        }
        if !self.wants(of) {
            return;
        }
        self.adds_names |= text.is_some_and(|text| starts_with_any(text, &["CREATE", "RENAME"]));
        let named = table.map(|table| (database.to_owned(), table.to_owned()));
        if op == Op::Ddl && table.is_none() && text.is_some_and(is_drop_database) {
            self.note(
                out,
                of,
                NoteKind::Lost,
                (database.to_owned(), String::new()),
            );
        } else if let Some(name) = named.or(target) {
            if self.is_tool_table(&name, [].into_iter()) {
                return self.note(out, of, NoteKind::Omitted, name);
            } else if !self.adds_names {
                self.note(out, of, NoteKind::Lost, name);
            }
        }
        match op {
            // The rest of an account statement may be a password hash.
            Op::Ddl if table.is_none() => self.report(
                out,
                of,
                Obstacle::Ddl,
                shown.split(" IDENTIFIED ").next().unwrap_or(shown),
            ),
            Op::Ddl | Op::Truncate => self.report(out, of, Obstacle::Ddl, shown),
            Op::Statement => {
                self.report(out, of, Obstacle::Statements, text.unwrap_or("a statement"))
            }
            Op::Rollback => self.report(
                out,
                of,
                Obstacle::Unreadable,
                "some of its logged rows were rolled back",
            ),
            Op::Incident | Op::Unreadable => self.report(out, of, Obstacle::Unreadable, shown),
            Op::XaCommit | Op::XaRollback => {}
        }
    }

    fn statement_target(&mut self, table: &Name) {
        self.statement_target = Some(table.clone());
    }

    fn unrelated_statement(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        table: &Name,
        _is_tool: bool,
    ) {
        if self.wants(of) {
            self.note(out, of, NoteKind::Omitted, table.clone());
        }
    }

    fn end(&mut self, out: &mut Vec<u8>, of: &Transaction) {
        if std::mem::take(&mut self.has_rows) {
            out.extend(format!("G{}, committed {}\n", of.gtid_text(), of.time_text()).bytes());
        }
    }

    fn finish(&mut self, out: &mut Vec<u8>) {
        if let Some(at) = self.matched.iter().position(|matched| !matched) {
            put_tagged(out, b'K', &self.scope.keys[at].text());
        }
        for (table, newest, gtid) in self.repeats.reversed() {
            let text = format!("{gtid}: {}.{}", table.0, table.1);
            put_tagged(out, b'O', &(Obstacle::Repeats, text));
            let note = Note {
                scn: self.scope.range.1,
                op: NoteKind::Reversed,
                table: table.clone(),
                newest,
            };
            note.put(out);
        }
        put_tagged(out, b'E', &self.scope.range);
    }
}

fn absent_columns(before: &[Cell<'_>], after: &[Cell<'_>]) -> Vec<usize> {
    let mut absent = Vec::new();
    for at in 0..before.len().max(after.len()) {
        if let (Some(Cell::Absent), _) | (_, Some(Cell::Absent)) = (before.get(at), after.get(at)) {
            absent.push(at);
        }
    }
    absent
}

fn put_changed(
    out: &mut Vec<u8>,
    column: &Column,
    old: Option<&Cell<'_>>,
    new: Option<&Cell<'_>>,
) -> Option<()> {
    for cell in [old, new].into_iter().flatten() {
        out.push(b'\t');
        put_cell(out, column, *cell, old)?;
    }
    Some(())
}

fn put_cell(
    out: &mut Vec<u8>,
    column: &Column,
    cell: Cell<'_>,
    old: Option<&Cell<'_>>,
) -> Option<()> {
    match cell {
        Cell::Absent => {}
        Cell::Null => out.extend_from_slice(b"NULL"),
        Cell::Value(bytes) => sql::put_literal(out, column, bytes)?,
        // Only the text of the result is known, which the tilde says.
        Cell::Patched(patches) => {
            let mut text = Vec::new();
            patches.put_applied(&mut text, old?.value()?)?;
            out.push(b'~');
            sql::put_json_text(out, &text);
        }
    }
    Some(())
}

fn describe(selected: &SelectedTable, flags: Flags, absent: Vec<usize>) -> LoggedTable {
    let table = selected.visible();
    let cascades = selected.cascades.iter().map(|cascade| LoggedCascade {
        table: cascade.table.clone(),
        on_delete: cascade.on_delete,
        on_update: cascade.on_update.clone().unwrap_or_default(),
    });
    let class = |kind| match kind {
        Kind::Text(_) | Kind::Char(_) | Kind::Geometry(_) | Kind::Vector(_) => Class::Bytes,
        Kind::Enum(_) | Kind::Set(_) => Class::Members,
        Kind::DateTime(_) | Kind::Timestamp(_) | Kind::OldDateTime(_) | Kind::OldTimestamp(_) => {
            Class::Timestamp
        }
        _ => Class::Other,
    };
    LoggedTable {
        name: (table.database.clone(), table.name.clone()),
        columns: table
            .columns
            .iter()
            .map(|column| (column.name.clone(), class(column.kind)))
            .collect(),
        key: table.key.clone(),
        types: table.columns.iter().map(value_type).collect(),
        flags,
        absent,
        cascades: cascades.collect(),
        unlinked_children: selected.unlinked_children.clone(),
    }
}

fn value_type(column: &Column) -> Type {
    match column.kind {
        Kind::Text(_) | Kind::Char(_) => {
            // An ascii column can hold bytes that a conversion rejects.
            let charset = column.charset.sql_name().filter(|name| *name != "ascii");
            Type::Text {
                charset: charset.map(str::to_owned),
            }
        }
        Kind::Enum(_) => members(column).map_or(Type::Other, Type::Enum),
        Kind::Set(_) => members(column).map_or(Type::Other, Type::Set),
        Kind::Timestamp(_) | Kind::OldTimestamp(_) => Type::Timestamp,
        Kind::DateTime(_) | Kind::OldDateTime(_) => Type::DateTime,
        Kind::Time(_) | Kind::OldTime(_) => Type::Time,
        _ => Type::Other,
    }
}

/// Returns the literals of an ENUM's or SET's members, if they are all known. A SET does not show an empty
/// member.
fn members(column: &Column) -> Option<Vec<String>> {
    let is_shown = |member: &&str| !member.is_empty() || matches!(column.kind, Kind::Enum(_));
    let literals = column
        .values
        .iter()
        .map(|member| member.as_deref().filter(is_shown).map(sql::text));
    literals
        .collect::<Option<Vec<_>>>()
        .filter(|all| !all.is_empty())
}
