//! Writes the change stream as JSON lines: the envelope around each row.
//!
//! ```json
//! {"scn":1207,"gtid":"3e11...:5","at":"2026-12-22T18:00:00.123456Z","database":"shop","table":"orders",
//!  "op":"update","key":{"id":7},"before":{"id":7,"state":"new"},"after":{"id":7,"state":"paid"},"last":true}
//! ```
//!
//! A line stays open until the next event shows whether it is the last of its transaction.

mod avro;
mod debezium;
mod notes;
mod notice;
mod recorder;
mod records;

use kingbus_api::stream_position::Progress;
use kingbus_binlog::gtid::{Gtid, Tsid};
use kingbus_binlog::scn::Scn;
use kingbus_rows::Format;
use kingbus_rows::image::Cell;
use kingbus_rows::row::Row;
use kingbus_rows::text::{put_name, put_number, put_string, put_unsigned};
use kingbus_rows::value::time::DateTimeParts;

pub use self::notice::Op;
pub(crate) use self::notice::{Columns, Detail, Notice, TableDdl};
use self::recorder::Recorder;
use super::resume::LinePosition;
use super::scanner::Scanner;
use crate::event::{Defect, Encoding};
use crate::table_cache::SelectedTable;
use crate::{StreamOptions, Unreadable};

pub const CONNECTION_UNKNOWN: &str =
    "the binlog does not say which connection wrote this. MariaDB logs that from 11.5 on";

/// The fields shared by all lines of a transaction.
#[derive(Debug, Default)]
pub struct Transaction {
    pub scn: u64,
    pub gtid: Option<Gtid>,
    /// In microseconds since 1970.
    pub(crate) committed_us: u64,
    pub server_id: u32,
    /// The ID of the connection that committed it, if the binlog has that.
    pub connection: Option<u32>,
    /// The XA ID. The changes take effect only when it is committed.
    pub(crate) xa: Option<String>,
}

impl Transaction {
    pub fn gtid_text(&self) -> String {
        self.gtid.map(|gtid| gtid.to_string()).unwrap_or_default()
    }

    /// Whether it is known to be of another connection than the wanted one.
    pub fn is_of_other(&self, wanted: Option<u32>) -> bool {
        wanted.is_some() && self.connection.is_some() && self.connection != wanted
    }

    pub fn time_text(&self) -> String {
        kingbus_api::input::time::format(self.committed_us)
    }
}

/// A point in the output to which it can be reset.
#[derive(Clone, Copy)]
pub(crate) struct Mark {
    len: usize,
    count: u64,
    closing: Closing,
    recorded: recorder::Mark,
}

/// What the open line is, which decides how it ends.
#[derive(Clone, Copy, Debug, Default)]
enum Closing {
    #[default]
    Object,
    /// An object that follows its schema.
    Payload,
    /// An Avro datum, or the values of some columns.
    Datum,
}

/// Writes the lines of one consumer.
#[derive(Debug, Default)]
pub(crate) struct Lines {
    format: Format,
    with_keys: bool,
    with_schema: bool,
    with_connection: bool,
    connection: Option<u32>,
    /// Whether the lines are those of a sink, and not [`Encoding::Line`].
    is_debezium_record: bool,
    is_avro: bool,
    /// Empty unless the lines are [`Encoding::Columns`].
    columns: Vec<String>,
    is_debezium_compatible: bool,
    rows_only: bool,
    is_event_stream: bool,
    tolerant: bool,
    splits_key_changes: bool,
    server_name: String,
    /// Takes the changes in place of lines.
    pub(crate) scanner: Option<Box<dyn Scanner>>,
    /// Set for a sink.
    pub(crate) recorder: Option<Box<Recorder>>,
    /// What follows the SCN in a position, if the consumer has had a snapshot.
    progress: Option<String>,
    /// Whether lines omit their position, whose last key may be masked. Only a sink has such a filter.
    hides_position: bool,
    /// Whether the rows come from a snapshot.
    is_reading: bool,
    /// Whether the transaction has voided, lost or committed rows other than by its own row images.
    pub(crate) is_irregular: bool,
    /// Where the consumer resumes, until that transaction starts.
    after_line: Option<LinePosition>,
    /// The current transaction.
    pub(crate) transaction: Transaction,
    /// The binlog file.
    pub(crate) file: String,
    /// The position of the next row's event in the file, and the row's index in that event.
    pub(crate) place: (u32, u64),
    /// Lines of the transaction so far, and how many of them the consumer already has.
    count: u64,
    skipped: u64,
    closing: Closing,
    /// The common prefix of the transaction's lines.
    head: Vec<u8>,
    /// Where Debezium's `source` starts in it.
    source_offset: usize,
    /// The last GTID's TSID and its cached text.
    tsid: Option<(Tsid, String)>,
    /// A change of this transaction that is not delivered because it has no rows.
    omission: Option<String>,
}

impl Lines {
    pub(crate) fn new(options: &StreamOptions) -> Lines {
        Lines {
            format: options.format,
            with_keys: options.with_keys,
            with_schema: options.with_schema,
            with_connection: options.with_connection,
            connection: options.connection,
            is_debezium_record: matches!(
                options.events,
                Some(Encoding::DebeziumRecord | Encoding::Avro | Encoding::Columns)
            ),
            is_avro: options.events == Some(Encoding::Avro),
            columns: options.columns.clone(),
            is_debezium_compatible: options.is_debezium_compatible,
            recorder: options.events.map(|_| Box::default()),
            rows_only: options.rows_only,
            is_event_stream: options.is_event_stream,
            tolerant: options.tolerant,
            scanner: options.scan.as_ref().map(|scan| scan.new_scanner()),
            splits_key_changes: options.splits_key_changes,
            server_name: options.server_name().to_owned(),
            progress: options
                .snapshot
                .as_ref()
                .and_then(|one| one.progress.as_ref())
                .map(Progress::suffix),
            after_line: options.after_line,
            hides_position: options.filter.has_masks_or_column_lists(),
            ..Lines::default()
        }
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    pub(crate) fn begin(&mut self, transaction: Transaction) {
        let after = self
            .after_line
            .take()
            .filter(|after| after.scn.number() == Scn(transaction.scn).number());
        self.skipped = after.map_or(0, |after| after.line);
        if let Some(scanner) = &mut self.scanner {
            scanner.begin(&transaction);
        }
        self.transaction = transaction;
    }

    /// Starts the rows of a chunk, which look like a transaction with the SCN of the previous one.
    pub(crate) fn begin_reads(&mut self, unix_us: u64) {
        self.transaction = Transaction {
            scn: self.transaction.scn,
            committed_us: unix_us,
            ..Transaction::default()
        };
        (self.is_reading, self.place) = (true, (0, 0));
    }

    pub(crate) fn set_progress(&mut self, progress: &Progress) {
        self.progress = Some(progress.suffix());
        if let Some(recorder) = &mut self.recorder {
            recorder.set_progress(progress);
        }
    }

    /// Whether the consumer has a part of a transaction that has not started yet.
    pub(crate) fn resumes_inside(&self) -> bool {
        self.after_line.is_some()
    }

    /// Closes the last line of the transaction.
    pub(crate) fn end(&mut self, out: &mut Vec<u8>) {
        if self.is_open() && self.is_debezium_record {
            self.close(out, None);
        } else if self.is_open() {
            out.extend_from_slice(match self.format {
                Format::Maxwell => b",\"commit\":true",
                Format::Kingbus | Format::Debezium => b",\"last\":true",
            });
            self.close(out, Some(self.transaction.scn));
        }
        if let Some(scanner) = &mut self.scanner {
            scanner.end(out, &self.transaction);
        }
        (self.count, self.skipped, self.is_reading) = (0, 0, false);
        if self.recorder.is_some() {
            self.record_boundary(Vec::new());
        }
        self.report_omission(out);
    }

    /// Writes a row change, or reports that a value is malformed.
    pub(crate) fn row(
        &mut self,
        out: &mut Vec<u8>,
        selected: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) -> Result<(), Unreadable> {
        if self.connection.is_some() && !self.is_reading {
            if self.transaction.connection.is_none() {
                return self.unreadable(out, None, CONNECTION_UNKNOWN);
            } else if self.transaction.is_of_other(self.connection) {
                return Ok(());
            }
        }
        let Some(masks) = &selected.masks else {
            return self.visible_row(out, selected, before, after, None);
        };
        match (masks.hashes(before, &[]), masks.hashes(after, before)) {
            (Ok(old), Ok(new)) => self.visible_row(
                out,
                selected,
                &masks.apply(before, &old),
                &masks.apply(after, &new),
                old.defect.or(new.defect),
            ),
            (Err(error), _) | (_, Err(error)) => self.unreadable(
                out,
                Some((&masks.table.database, &masks.table.name)),
                &error.to_string(),
            ),
        }
    }

    fn visible_row(
        &mut self,
        out: &mut Vec<u8>,
        selected: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
        masked_defect: Option<Defect>,
    ) -> Result<(), Unreadable> {
        if let Some(scanner) = &mut self.scanner {
            // Savepoints refer to the count, but no line is open.
            (self.count, self.skipped) = (self.count + 1, u64::MAX);
            scanner.row(out, &self.transaction, selected, before, after);
            return Ok(());
        }
        let (mark, table) = (self.mark(out), selected.visible());
        let row = Row {
            format: self.format,
            with_keys: self.with_keys,
            key_schema: &selected.shape.key_schema,
            table,
            before,
            after,
        };
        let operations: &[&str] = match (self.is_reading, self.format) {
            (true, Format::Kingbus) => &["read"],
            (true, Format::Debezium) => &["r"],
            (true, Format::Maxwell) => &["bootstrap-insert"],
            (false, Format::Kingbus | Format::Maxwell)
                if self.splits_key_changes && row.changes_key() =>
            {
                let newest: Vec<_> = (0..after.len()).map(|at| row.newest(at)).collect();
                self.visible_row(out, selected, before, &[], masked_defect)?;
                return self.visible_row(out, selected, &[], &newest, masked_defect);
            }
            (false, _) => row.operations(),
        };
        for op in operations {
            let written = if self.recorder.is_some() {
                self.record_row(out, &row, op, selected, masked_defect)
            } else {
                self.open(out, &selected.shape.schema);
                self.put_head(out, (&table.database, Some(&table.name)));
                row.put(out, op)
            };
            if let Err(text) = written {
                self.undo(out, mark);
                return self.unreadable(
                    out,
                    Some((&table.database, &table.name)),
                    &text.to_string(),
                );
            }
            self.drop_if_skipped(out, mark);
        }
        Ok(())
    }

    pub(crate) fn mark(&self, out: &[u8]) -> Mark {
        Mark {
            len: out.len(),
            count: self.count,
            closing: self.closing,
            recorded: self
                .recorder
                .as_deref()
                .map(Recorder::mark)
                .unwrap_or_default(),
        }
    }

    /// Removes the lines that were written since the mark, and returns their length.
    pub(crate) fn undo(&mut self, out: &mut Vec<u8>, mark: Mark) -> usize {
        self.count = mark.count;
        self.closing = mark.closing;
        if let Some(recorder) = &mut self.recorder {
            recorder.undo(mark.recorded);
        }
        out.drain(mark.len..).len()
    }

    /// Writes a line of the transaction that concerns no particular table.
    pub(crate) fn put(&mut self, out: &mut Vec<u8>, op: Op, database: &str, text: Option<&str>) {
        self.notice(out, &Notice::new(op, database, text));
    }

    pub(crate) fn notice(&mut self, out: &mut Vec<u8>, notice: &Notice<'_>) {
        let Notice {
            op,
            database,
            table,
            text,
            ..
        } = *notice;
        self.is_irregular |= op.is_essential();
        if let Some(scanner) = &mut self.scanner {
            return scanner.other(out, &self.transaction, op, (database, table), text);
        }
        if self.rows_only && !op.is_essential() || self.transaction.is_of_other(self.connection) {
            return;
        }
        let mark = self.mark(out);
        if self.recorder.is_some() {
            self.record_notice(out, notice);
        } else {
            self.open(out, &[]);
            self.put_notice(out, notice);
        }
        self.drop_if_skipped(out, mark);
    }

    fn put_notice(&self, out: &mut Vec<u8>, notice: &Notice<'_>) {
        self.put_head(out, (notice.database, notice.table));
        self.put_operation(out, notice.op.name());
        notice.put(out, self.format);
    }

    /// Writes a rollback to a savepoint: only the first `kept` lines remain valid.
    pub(crate) fn rollback(&mut self, out: &mut Vec<u8>, kept: u64) {
        let notice = Notice {
            detail: Detail::Rollback { kept },
            ..Notice::new(Op::Rollback, "", None)
        };
        self.notice(out, &notice);
    }

    /// Reports an undecodable change as a line if the consumer tolerates that, otherwise as an error.
    pub(crate) fn unreadable(
        &mut self,
        out: &mut Vec<u8>,
        table: Option<(&str, &str)>,
        text: &str,
    ) -> Result<(), Unreadable> {
        if !self.tolerant {
            return Err(Unreadable {
                scn: self.transaction.scn,
                text: text.to_owned(),
            });
        }
        let (database, table) = table.unzip();
        let notice = Notice {
            table,
            ..Notice::new(Op::Unreadable, database.unwrap_or_default(), Some(text))
        };
        self.notice(out, &notice);
        Ok(())
    }

    fn is_open(&self) -> bool {
        self.count > self.skipped
    }

    /// Skipped lines are written first, so that a row that fails counts as it did the first time.
    fn drop_if_skipped(&mut self, out: &mut Vec<u8>, mark: Mark) {
        if !self.is_open() {
            let count = self.count;
            self.undo(out, Mark { count, ..mark });
        }
    }

    fn put_operation(&self, out: &mut Vec<u8>, op: &str) {
        // Debezium consumers treat every line with `op` as a row change.
        let field = match self.format {
            Format::Kingbus => "op",
            Format::Debezium | Format::Maxwell => "type",
        };
        put_string(out, field, op);
    }

    /// Ends the previous line and starts the next.
    fn next(&mut self, out: &mut Vec<u8>) {
        if self.is_open() {
            if self.format == Format::Maxwell {
                put_number(out, "xoffset", self.count - 1);
            }
            if !self.is_reading && !self.is_debezium_record {
                put_number(out, "line", self.count);
            }
            self.close(out, None);
        }
        if self.is_event_stream {
            out.extend_from_slice(b"data: ");
        }
    }

    fn close(&mut self, out: &mut Vec<u8>, id: Option<u64>) {
        if let Some((scn, progress)) = id.zip(self.progress.as_ref())
            && !self.hides_position
        {
            put_string(out, "position", &format!("{scn}{progress}"));
        }
        match std::mem::take(&mut self.closing) {
            Closing::Object => out.extend_from_slice(b"}\n"),
            Closing::Payload => out.extend_from_slice(b"}}\n"),
            Closing::Datum => out.push(b'\n'),
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.close(out.len() - 1);
        }
        if self.is_event_stream {
            self.end_event(out, id);
        }
    }

    /// Ends a server-sent event. A browser that reconnects sends the last `id` that it received.
    fn end_event(&self, out: &mut Vec<u8>, id: Option<u64>) {
        if let Some(id) = id {
            out.extend_from_slice(b"id: ");
            put_unsigned(out, id);
            out.extend_from_slice(self.progress.as_deref().unwrap_or_default().as_bytes());
            out.push(b'\n');
        }
        out.push(b'\n');
    }

    /// Starts a line of the transaction, and returns its offset.
    fn open(&mut self, out: &mut Vec<u8>, schema: &[u8]) -> usize {
        self.next(out);
        let start = out.len();
        match self.count {
            0 if self.is_avro => self.make_avro_head(),
            0 => self.make_head(),
            _ => {}
        }
        self.count += 1;
        if !schema.is_empty() {
            out.extend_from_slice(b"{\"schema\":");
            out.extend_from_slice(schema);
            put_name(out, "payload");
            self.closing = Closing::Payload;
        }
        start
    }

    fn put_head(&self, out: &mut Vec<u8>, name: (&str, Option<&str>)) {
        out.extend_from_slice(&self.head);
        self.put_table(out, name);
    }

    fn put_table(&self, out: &mut Vec<u8>, (database, table): (&str, Option<&str>)) {
        let is_debezium = self.format == Format::Debezium;
        if !database.is_empty() {
            put_string(out, if is_debezium { "db" } else { "database" }, database);
        }
        if let Some(table) = table {
            put_string(out, "table", table);
        }
        if is_debezium {
            put_number(out, "pos", self.place.0.into());
            put_number(out, "row", self.place.1);
            out.push(b'}');
        }
    }

    fn make_head(&mut self) {
        let (head, of) = (&mut self.head, &self.transaction);
        let us = of.committed_us;
        head.clear();
        head.extend_from_slice(b"{\"scn\":");
        put_unsigned(head, of.scn);
        if let Some(xa) = &of.xa {
            put_string(head, "xa", xa);
        }
        if self.format == Format::Debezium {
            debezium::put_times(head, us);
            head.extend_from_slice(br#","transaction":null"#);
            self.source_offset = head.len();
            head.extend_from_slice(br#","source":{"connector":"mysql""#);
            put_string(head, "name", &self.server_name);
        }
        if let Some(gtid) = of.gtid {
            head.extend_from_slice(br#","gtid":""#);
            put_gtid(head, gtid, &mut self.tsid);
            head.push(b'"');
        }
        match self.format {
            Format::Kingbus => {
                head.extend_from_slice(b",\"at\":\"");
                DateTimeParts::of_unix(us / 1_000_000, us % 1_000_000).put_iso(head);
                head.push(b'"');
            }
            Format::Debezium => {
                debezium::put_times(head, us);
                put_string(head, "snapshot", debezium::snapshot_state(self.is_reading));
                put_number(head, "server_id", of.server_id.into());
                put_string(head, "file", &self.file);
            }
            Format::Maxwell => {
                put_number(head, "ts", us / 1_000_000);
                put_number(head, "xid", of.scn);
                put_number(head, "server_id", of.server_id.into());
            }
        }
        if let Some(id) = of.connection.filter(|_| self.with_connection) {
            let field = match self.format {
                Format::Kingbus => "connection",
                Format::Debezium => "thread",
                Format::Maxwell => "thread_id",
            };
            put_number(head, field, id.into());
        }
    }
}

fn put_gtid(out: &mut Vec<u8>, gtid: Gtid, last: &mut Option<(Tsid, String)>) {
    last.take_if(|(tsid, _)| *tsid != gtid.tsid);
    let (_, prefix) = last.get_or_insert_with(|| (gtid.tsid, gtid.tsid.prefix()));
    out.extend_from_slice(prefix.as_bytes());
    put_unsigned(out, gtid.gno);
}
