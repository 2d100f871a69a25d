//! Tracks transactions, and routes each event to the code that writes its lines.

use std::collections::VecDeque;

use kingbus_binlog::Flavor;
use kingbus_binlog::event::{
    Checksum, GtidEvent, HEADER_LEN, Header, Query, clock, flags, kind, mariadb,
};
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_rows::image::table_id;
use kingbus_rows::table_map::{self, Table};
use kingbus_schema::{SchemaFollower, Statement, TableMap};

use super::ddl;
use super::memory::{EVENT_EXPANSION, Memory, SMALL_EVENT_BYTES};
use super::rows::{PendingRows, is_rows};
use super::unlogged::Unlogged;
use super::warnings::{TableWarning, Warnings};
use super::xa::Xa;
use crate::error::DecodeError;
use crate::event::Event;
use crate::line::{Lines, Op, Transaction};
use crate::scanner::STATEMENT_BYTES_SHOWN;
use crate::snapshot::{Milestone, Snapshot};
use crate::statement::statement;
use crate::table_cache::{Mapping, Tables};
use crate::{StreamOptions, Unreadable};

/// Longest event that is decoded. Only an event with a single huge row is longer.
const EVENT_BYTES_MAX: usize = 64 << 20;

/// Only this much of a statement is read. It may not concern the stream's tables at all.
const STATEMENT_BYTES_MAX: usize = 4 << 20;

/// The table ID and the flags of a rows event.
const ROWS_HEADER_BYTES: usize = 8;

/// The purpose of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Consumer,
    /// Only updates the schema history.
    History,
}

/// An event that has not been fully written yet.
#[derive(Debug)]
pub(super) enum Pending {
    Rows(PendingRows),
    /// DDL that waits for the definition that it alters.
    Alter(Statement<'static>),
    /// Its lines describe the resulting tables, so they wait for the schema history.
    Ddl(ddl::PendingDdl),
    /// The body of a table map that waits for its column names.
    TableMap(Vec<u8>),
    /// One of MariaDB's compressed events, which waits for memory.
    Compressed(Vec<u8>),
}

/// Decodes whole events.
#[derive(Debug)]
pub(super) struct Decoder {
    pub(super) purpose: Purpose,
    pub(super) folds_case: bool,
    pub(super) memory: Memory,
    pub(super) tables: Tables,
    pub(super) schema: SchemaFollower,
    pub(super) lines: Lines,
    pub(super) warnings: Warnings,
    pub(super) xa: Xa,
    pub(super) snapshot: Option<Box<Snapshot>>,
    pub(super) unlogged: Option<Box<Unlogged>>,
    pub(super) pending: Option<Pending>,
    /// The version of the server that logged the transaction; 0 before 8.0.14.
    server_version: u32,
    flavor: Flavor,
    /// Whether the transaction only starts or rolls back a two-phase ALTER.
    is_uncommitted_alter: bool,
    abandoned: GtidSet,
    /// Whether the events belong to one of those.
    is_abandoned: bool,
    /// Whether a transaction is open.
    is_inside: bool,
    /// Whether it started with BEGIN; otherwise it is a single statement.
    pub(super) is_block: bool,
    /// Its savepoints, each with the number of lines before it.
    pub(super) savepoints: VecDeque<(String, u64)>,
}

impl Decoder {
    pub(super) fn new(options: StreamOptions, purpose: Purpose) -> Decoder {
        let tables = Tables::new(&options);
        Decoder {
            purpose,
            folds_case: options.source.folds_case == Some(true),
            memory: Memory::new(&options.share),
            lines: Lines::new(&options),
            warnings: Warnings::new(&options, &tables.scope),
            xa: Xa::new(&options),
            unlogged: options
                .snapshot
                .as_ref()
                .map(|_| Box::new(Unlogged::new(&options))),
            snapshot: options
                .snapshot
                .map(|options| Box::new(Snapshot::new(options))),
            schema: SchemaFollower::new(options.history),
            tables,
            pending: None,
            server_version: 0,
            flavor: Flavor::MySql,
            is_uncommitted_alter: false,
            abandoned: options.abandoned,
            is_abandoned: false,
            is_inside: false,
            is_block: false,
            savepoints: VecDeque::new(),
        }
    }

    /// Returns the SCN of the last complete transaction, or 0.
    pub(super) fn delivered(&self) -> u64 {
        self.lines.transaction.scn - u64::from(self.is_inside)
    }

    pub(super) fn is_between_transactions(&self) -> bool {
        !self.is_inside && self.delivered() > 0
    }

    /// Whether the transaction of the last event has not ended.
    pub(super) fn expects_events(&self) -> bool {
        self.is_inside && !self.xa.is_searching()
    }

    /// Whether there are lines to write before the next event.
    #[inline]
    pub(super) fn has_backlog(&self) -> bool {
        self.pending.is_some()
            || self.xa.has_buffered()
            || self.warnings.are_due() && self.is_between_transactions()
            || self.is_snapshot_due()
    }

    #[inline]
    fn is_snapshot_due(&self) -> bool {
        self.snapshot.as_ref().is_some_and(|snapshot| {
            !self.is_inside && !self.lines.resumes_inside() && snapshot.is_due(self.scn())
        })
    }

    pub(super) fn continue_backlog(&mut self, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        match self.pending.take() {
            Some(Pending::Rows(rows)) => self.resume_rows(rows, out)?,
            Some(Pending::TableMap(body)) => self
                .table_map(&body)
                .or_else(|error| self.report(&error.to_string(), out))?,
            Some(Pending::Compressed(event)) => self.compressed(&event, out)?,
            Some(Pending::Alter(statement)) => self.define(statement, out),
            Some(Pending::Ddl(mut ddl)) => {
                match ddl.put_next(&mut self.lines, &self.tables.scope, &self.schema, out) {
                    true => self.pending = Some(Pending::Ddl(ddl)),
                    false => self.end_unless_block(out),
                }
            }
            None if self.is_snapshot_due() => self.step_snapshot(out),
            None => match self.xa.next_buffered() {
                Some((head, event, checksum)) => self.event(&head, &event, checksum, out)?,
                None => self.warnings.put_next(&mut self.lines, out),
            },
        }
        Ok(())
    }

    fn step_snapshot(&mut self, out: &mut Vec<u8>) {
        let number = self.scn().number();
        let snapshot = self.snapshot.as_mut().expect("it is due");
        let scope = &mut self.tables.scope;
        scope.follow_schema(&self.schema, number);
        let starts_table = snapshot.described_table().is_some();
        if let Some((name, layout)) = snapshot.described_table() {
            scope.follow_layout(name, layout, &self.schema, number);
            self.tables
                .request_definition(name, layout, &mut self.schema, number);
            if self.schema.has_deferred() {
                return;
            }
        }
        snapshot.step(&mut self.tables, &self.schema, &mut self.lines, out);
        let milestones = snapshot.take_milestones();
        self.warnings.note_milestones(&milestones);
        if (milestones.iter()).any(|one| matches!(one, Milestone::JobStarted(_))) {
            self.schema.orders.snapshot_started();
        }
        let has_milestones = !milestones.is_empty();
        self.lines.record_boundary(milestones);
        if has_milestones
            && let Some(recorder) = &mut self.lines.recorder
            && let Some(rules) = self.tables.scope.sink_rules()
        {
            recorder.push_before_boundary(Event::ColumnRules(rules));
        }
        if starts_table {
            self.note_missing_defaults();
        }
        // A request may have added tables.
        self.forget_cascades();
    }

    /// Reserves memory for the event that starts with `prefix`. Returns how much of the event is
    /// needed, or None if the stream must wait.
    pub(super) fn admit(
        &mut self,
        head: &Header,
        prefix: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<Option<usize>, Unreadable> {
        let (len, body) = (head.len as usize, &prefix[HEADER_LEN..]);
        let len = match head.kind {
            _ if len <= SMALL_EVENT_BYTES => return Ok(Some(len)),
            _ if self.is_abandoned => return Ok(Some(0)),
            kind::EXECUTE_LOAD_QUERY => return Ok(Some(prefix.len())),
            kind::ROWS_QUERY | kind::ANNOTATE_ROWS if self.lines.scanner.is_some() => {
                return Ok(Some(STATEMENT_BYTES_SHOWN));
            }
            kind::QUERY | kind::QUERY_COMPRESSED => len.min(STATEMENT_BYTES_MAX),
            kind::TABLE_MAP => len,
            _ if is_rows(head.kind) && !self.is_skipped(body) => len,
            _ if is_rows(head.kind) && self.is_parent(body) => {
                if !self.xa.skips_large_event() {
                    self.report_cascades(head.kind, &body[..ROWS_HEADER_BYTES]);
                }
                return Ok(Some(0));
            }
            _ => return Ok(Some(0)),
        };
        if self.xa.skips_large_event() {
            return Ok(Some(0));
        }
        let reserved = match len > EVENT_BYTES_MAX {
            true => Err(DecodeError::EventTooLarge {
                mib: len >> 20,
                mib_max: EVENT_BYTES_MAX >> 20,
            }),
            false => self.memory.reserve(EVENT_EXPANSION * len + out.len()),
        };
        match reserved {
            Ok(true) => {
                self.memory.event_bytes = EVENT_EXPANSION * len;
                Ok(Some(len))
            }
            Ok(false) => Ok(None),
            Err(error) if is_rows(head.kind) => {
                self.report_cascades(head.kind, &body[..ROWS_HEADER_BYTES]);
                self.report_rows(body, &error.to_string(), out)
                    .map(|()| Some(0))
            }
            Err(error) => self.report(&error.to_string(), out).map(|()| Some(0)),
        }
    }

    /// Decodes an event, or as much of it as was [admitted](Self::admit).
    pub(super) fn event(
        &mut self,
        head: &Header,
        event: &[u8],
        checksum: Checksum,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        let end = event.len().saturating_sub(checksum.trailer_len());
        let body = event.get(HEADER_LEN..end).unwrap_or_default();
        if !self.xa.is_idle() && self.divert_to_xa(head, event, body, checksum) {
            return Ok(());
        }
        self.note_position(head);
        match head.kind {
            kind::IGNORABLE => {
                if let Some(scn) = clock(event) {
                    self.end(out);
                    self.lines.transaction.scn = scn;
                    self.forget_cascades();
                    self.schema
                        .skipped_to(Scn(scn), self.purpose != Purpose::Consumer);
                    if let (Purpose::Consumer, Some(history)) =
                        (self.purpose, self.schema.history())
                    {
                        self.warnings
                            .scan(history, Scn(scn).number() + 1, &self.tables.scope);
                    }
                }
            }
            kind::ROTATE => {
                self.schema.file_started();
                self.lines.file =
                    String::from_utf8_lossy(body.get(8..).unwrap_or_default()).into_owned();
            }
            kind::GTID | kind::ANONYMOUS_GTID | kind::GTID_TAGGED => {
                self.begin(
                    head,
                    &GtidEvent::parse(event, checksum).unwrap_or_default(),
                    out,
                );
            }
            _ if self.is_abandoned => {}
            kind::TABLE_MAP => self
                .table_map(body)
                .or_else(|error| self.report(&error.to_string(), out))?,
            kind::MARIADB_GTID => self.begin_mariadb(head, event, checksum, out),
            kind::QUERY_COMPRESSED..=kind::DELETE_ROWS_COMPRESSED => self.compressed(event, out)?,
            _ if is_rows(head.kind) => {
                self.note_missing_defaults();
                self.report_cascades(head.kind, body);
                self.rows(head.kind, body, out)?;
            }
            kind::QUERY if self.is_uncommitted_alter => self.end(out),
            kind::QUERY => match Query::parse(event, checksum) {
                Ok(query) if query.statement == b"BEGIN" => {
                    self.note_connection(&query);
                    self.is_block = true;
                }
                Ok(query) => {
                    self.note_connection(&query);
                    let mut statement = statement(&query, head, self.flavor, self.server_version);
                    statement.is_uncertain |= event.len() < head.len as usize;
                    self.query(&query, statement, out)?;
                }
                Err(_) => self.report("malformed query event", out)?,
            },
            kind::EXECUTE_LOAD_QUERY => {
                self.report_statement(Vec::new());
                self.lines.note_missing_rows("effect of LOAD DATA");
                self.lines.put(out, Op::Statement, "", Some("LOAD DATA"));
            }
            kind::INCIDENT => {
                self.lines
                    .note_missing_rows("data that the source has lost");
                self.lines
                    .put(out, Op::Incident, "", Some("the source lost events"));
                self.end_unless_block(out);
            }
            kind::ROWS_QUERY | kind::ANNOTATE_ROWS => {
                if let Some(scanner) = &mut self.lines.scanner {
                    scanner.statement(
                        body.get(usize::from(head.kind == kind::ROWS_QUERY)..)
                            .unwrap_or_default(),
                    );
                }
            }
            kind::XID => self.end(out),
            kind::XA_PREPARE => self.xa_prepare(body.first() == Some(&1), out),
            // A newer server may put rows in it, as MariaDB 12 does with the fragments of a huge one.
            other
                if self.is_block
                    && !kind::is_known(other)
                    && head.flags & flags::IGNORABLE == 0 =>
            {
                self.report(&format!("unknown event type {other}. Upgrade kingbus"), out)?;
            }
            _ => {}
        }
        Ok(())
    }

    /// A later statement, such as MariaDB's `SAVEPOINT`, would name it for only a part of the transaction.
    fn note_connection(&mut self, query: &Query<'_>) {
        if !self.is_block {
            self.lines.transaction.connection = Some(query.thread_id);
        }
    }

    pub(super) fn note_position(&mut self, head: &Header) {
        // Events in a compressed transaction have no position of their own.
        if let Some(position) = head.next_position.checked_sub(head.len)
            && self.xa.replayed().is_none()
            && !self.xa.is_searching()
        {
            self.lines.place = (position, 0);
        }
    }

    /// Reports that the rest of the transaction cannot be read.
    pub(super) fn abandon_transaction(
        &mut self,
        text: String,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        self.is_block = false;
        self.report(&text, out)
    }

    pub(super) fn report(&mut self, text: &str, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        self.lines.unreadable(out, None, text)?;
        self.end_unless_block(out);
        Ok(())
    }

    pub(super) fn scn(&self) -> Scn {
        Scn(self.lines.transaction.scn)
    }

    /// Whether the body of a table map or rows event belongs to a table that is filtered out.
    fn is_skipped(&self, body: &[u8]) -> bool {
        matches!(
            table_id(body).and_then(|id| self.tables.get(id)),
            Some(Mapping::Skipped)
        )
    }

    fn table_map(&mut self, body: &[u8]) -> Result<(), DecodeError> {
        let number = self.xa.replayed().unwrap_or(self.scn()).number();
        if self.purpose == Purpose::History
            && let Some((id, database, table)) = table_map::names(body)
        {
            let map = TableMap {
                id,
                database,
                table,
                body,
            };
            self.schema.check_table_map(number, map, |definition| {
                Table::parse(body, self.flavor).is_ok_and(|table| !table.is_defined_by(definition))
            });
        }
        if let Some(name) = self
            .tables
            .describe(body, self.flavor, number, &mut self.schema)?
        {
            if !self.schema.has_deferred()
                && let Some(Mapping::Selected(table)) =
                    table_id(body).and_then(|id| self.tables.get(id))
                && table.lacks_precision
            {
                self.warnings.note(&name, TableWarning::UnknownPrecision);
            }
            let (definition, _) = self.schema.at(&name, number);
            self.warnings
                .note_table(&name, definition.is_some_and(|known| known.has_cascade()));
        }
        if let Some(unlogged) = &mut self.unlogged {
            unlogged
                .cascades
                .describe(body, self.flavor, number, &self.schema, &self.tables.scope);
        }
        if self.schema.has_deferred() {
            self.pending = Some(Pending::TableMap(body.to_vec()));
        }
        Ok(())
    }

    fn begin(&mut self, head: &Header, gtid: &GtidEvent, out: &mut Vec<u8>) {
        // Close a previous transaction whose end was not recognized.
        self.end(out);
        self.is_inside = true;
        self.server_version = gtid.server_version;
        if let Some((snapshot, gtid)) = self.snapshot.as_mut().zip(gtid.gtid) {
            snapshot.transaction_began(gtid);
        }
        self.lines.begin(Transaction {
            scn: self.lines.transaction.scn.saturating_add(1),
            gtid: gtid.gtid,
            committed_us: match gtid.commit_timestamp {
                0 => u64::from(head.timestamp) * 1_000_000,
                us => us,
            },
            server_id: head.server_id,
            connection: None,
            xa: None,
        });
        self.is_abandoned = gtid.gtid.is_some_and(|gtid| self.abandoned.contains(&gtid));
        if self.is_abandoned {
            self.end(out);
        }
    }

    pub(super) fn begin_block(&mut self, xid: Option<String>) {
        self.is_block = true;
        match xid {
            Some(id) if self.xa.is_at_commit() => self.xa.start(id, self.scn()),
            id => self.lines.transaction.xa = id,
        }
    }

    fn begin_mariadb(
        &mut self,
        head: &Header,
        event: &[u8],
        checksum: Checksum,
        out: &mut Vec<u8>,
    ) {
        let begin = mariadb::Begin::parse(event, checksum).ok();
        self.begin(
            head,
            &GtidEvent {
                gtid: begin.map(|begin| begin.gtid),
                ..GtidEvent::default()
            },
            out,
        );
        (self.flavor, self.is_uncommitted_alter) = (
            Flavor::MariaDb,
            begin.is_some_and(|begin| begin.is_uncommitted_alter),
        );
        self.lines.transaction.connection = begin.and_then(|begin| begin.thread_id);
        if let Some(begin) = begin.filter(|begin| !begin.is_standalone) {
            self.begin_block(begin.xid());
        }
    }

    /// Decodes one of MariaDB's compressed events, as soon as there is memory for the plain one.
    fn compressed(&mut self, event: &[u8], out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let Some(compressed) = mariadb::Compressed::parse(event) else {
            return self.report("malformed compressed event", out);
        };
        let Some(len) = self.admit(&compressed.head, event, out)? else {
            self.memory.event_bytes = event.len();
            self.pending = Some(Pending::Compressed(event.to_vec()));
            return Ok(());
        };
        self.memory.event_bytes = 0;
        match compressed.inflate(len) {
            _ if len == 0 => Ok(()),
            plain if plain.len() < len => self.report("corrupt compressed event", out),
            plain => self.event(&compressed.head, &plain, Checksum::None, out),
        }
    }

    pub(super) fn end(&mut self, out: &mut Vec<u8>) {
        (self.is_inside, self.is_block) = (false, false);
        self.savepoints.clear();
        self.xa.transaction_ended();
        if let Some(unlogged) = &mut self.unlogged {
            unlogged.transaction_ended();
        }
        if let Some(snapshot) = &mut self.snapshot
            && (std::mem::take(&mut self.lines.is_irregular) || self.lines.transaction.xa.is_some())
        {
            snapshot.distrust_images();
            if self.lines.transaction.xa.is_some() && !self.xa.is_at_commit() {
                snapshot.saw_prepared_rows();
            }
        }
        self.lines.end(out);
        self.schema.transaction_ended(self.scn().number());
    }

    pub(super) fn end_unless_block(&mut self, out: &mut Vec<u8>) {
        if !self.is_block {
            self.end(out);
        }
    }

    fn xa_prepare(&mut self, is_one_phase: bool, out: &mut Vec<u8>) {
        if let Some(id) = self.xa.prepare() {
            self.tables.statement_ended();
            if is_one_phase {
                return self.xa.commit(id, self.scn());
            }
        } else if is_one_phase && !self.xa.is_at_commit() && self.lines.count() > 0 {
            self.lines.put(out, Op::XaCommit, "", None);
        }
        self.end(out);
    }

    /// Returns true if the event is withheld until a commit, or is not part of the replayed
    /// transaction.
    #[cold]
    fn divert_to_xa(
        &mut self,
        head: &Header,
        event: &[u8],
        body: &[u8],
        checksum: Checksum,
    ) -> bool {
        // An error is reported when the table map is replayed.
        let has_table = self.xa.is_withholding()
            && (is_rows(head.kind) || head.kind == kind::TABLE_MAP && self.table_map(body).is_ok());
        has_table && self.is_skipped(body) && !self.is_parent(body)
            || self.xa.take_event(head, event, checksum)
    }
}
