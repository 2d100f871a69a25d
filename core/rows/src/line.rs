//! Writes the change stream as JSON lines: the envelope around each row.
//!
//! ```json
//! {"scn":1207,"gtid":"3e11...:5","at":"2026-12-22T18:00:00.123456Z","database":"shop","table":"orders",
//!  "op":"update","key":{"id":7},"before":{"id":7,"state":"new"},"after":{"id":7,"state":"paid"},"last":true}
//! ```
//!
//! A line stays open until the next event shows whether it is the last of its transaction.

use kingbus_binlog::gtid::{Gtid, Tsid};

use super::image::Cell;
use super::row::Row;
use super::table::Table;
use super::text::{put_name, put_number, put_string, put_unsigned};
use super::time::DateTimeParts;

/// Longest text of a statement in a line.
const TEXT_BYTES_MAX: usize = 1 << 20;

/// The output format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Format {
    /// The native format.
    #[default]
    Kingbus,
    /// Debezium's envelope, without schemas.
    Debezium,
    /// Maxwell's.
    Maxwell,
}

impl std::str::FromStr for Format {
    type Err = String;

    fn from_str(text: &str) -> Result<Format, String> {
        match text.trim().to_ascii_lowercase().as_str() {
            "kingbus" => Ok(Format::Kingbus),
            "debezium" => Ok(Format::Debezium),
            "maxwell" => Ok(Format::Maxwell),
            _ => Err(format!(
                "unknown format `{text}`; expected kingbus, debezium or maxwell"
            )),
        }
    }
}

/// The fields shared by all lines of a transaction.
#[derive(Debug, Default)]
pub(super) struct Transaction {
    pub(super) scn: u64,
    pub(super) gtid: Option<Gtid>,
    /// In microseconds since 1970.
    pub(super) committed_us: u64,
    pub(super) server_id: u32,
    /// The XA ID. The changes take effect only when it is committed.
    pub(super) xa: Option<String>,
}

/// Writes the lines of one reader.
#[derive(Debug, Default)]
pub(super) struct Lines {
    format: Format,
    is_event_stream: bool,
    /// The current transaction.
    pub(super) transaction: Transaction,
    /// The binlog file.
    pub(super) file: String,
    /// The position of the next row's event in the file, and the row's index in that event.
    pub(super) place: (u32, u64),
    /// Lines of the transaction so far.
    count: u64,
    /// The common prefix of those lines.
    head: Vec<u8>,
    /// The last GTID's TSID and its cached text.
    tsid: Option<(Tsid, String)>,
}

impl Lines {
    pub(super) fn new(format: Format, is_event_stream: bool) -> Lines {
        Lines {
            format,
            is_event_stream,
            ..Lines::default()
        }
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Writes a row change. If a value is malformed, writes nothing and returns an error.
    pub(super) fn row(
        &mut self,
        out: &mut Vec<u8>,
        table: &Table,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    ) -> Result<(), String> {
        let (len, count) = (out.len(), self.count);
        let row = Row {
            format: self.format,
            table,
            before,
            after,
        };
        let mut put = |op: &str| {
            self.open(out, &table.database, Some(&table.name));
            row.put(out, op)
        };
        let put = row.operations().iter().try_for_each(|op| put(op));
        put.inspect_err(|_| self.undo(out, (len, count)))
    }

    /// Removes the lines that were written since `out` had this length and the transaction this
    /// many lines.
    pub(super) fn undo(&mut self, out: &mut Vec<u8>, (len, count): (usize, u64)) {
        out.truncate(len);
        self.count = count;
    }

    /// Writes a line of the transaction that is not a row change.
    pub(super) fn say(
        &mut self,
        out: &mut Vec<u8>,
        database: &str,
        table: Option<&str>,
        op: &str,
        text: Option<&str>,
    ) {
        self.open(out, database, table);
        self.put_operation(out, op, text);
    }

    /// Writes a rollback to a savepoint: only the first `kept` lines remain valid.
    pub(super) fn rollback(&mut self, out: &mut Vec<u8>, kept: u64) {
        if kept < self.count {
            self.say(out, "", None, "rollback", None);
            put_number(out, "keep", kept);
        }
    }

    /// Writes a complete status line, stating that the stream has delivered everything up to `scn`.
    pub(super) fn note(&mut self, out: &mut Vec<u8>, scn: u64, op: &str, text: Option<&str>) {
        self.next(out);
        self.count = 0;
        out.extend_from_slice(b"{\"scn\":");
        put_unsigned(out, scn);
        self.put_operation(out, op, text);
        self.close(out, Some(scn).filter(|scn| *scn > 0));
    }

    /// Closes the last line of the transaction.
    pub(super) fn end(&mut self, out: &mut Vec<u8>) {
        if std::mem::take(&mut self.count) > 0 {
            put_name(
                out,
                if self.format == Format::Maxwell {
                    "commit"
                } else {
                    "last"
                },
            );
            out.extend_from_slice(b"true");
            self.close(out, Some(self.transaction.scn));
        }
    }

    fn put_operation(&self, out: &mut Vec<u8>, op: &str, text: Option<&str>) {
        // Debezium consumers treat every line with `op` as a row change.
        put_string(
            out,
            if self.format == Format::Kingbus {
                "op"
            } else {
                "type"
            },
            op,
        );
        let Some(text) = text else { return };
        let name = match (self.format, op) {
            (Format::Debezium, "ddl") => "ddl",
            (Format::Maxwell, "ddl" | "statement") => "sql",
            _ => "text",
        };
        put_string(out, name, &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]);
        if text.len() > TEXT_BYTES_MAX {
            out.extend_from_slice(b",\"cut\":true");
        }
    }

    /// Ends the previous line and starts the next.
    fn next(&self, out: &mut Vec<u8>) {
        if self.count > 0 {
            if self.format == Format::Maxwell {
                put_number(out, "xoffset", self.count - 1);
            }
            self.close(out, None);
        }
        if self.is_event_stream {
            out.extend_from_slice(b"data: ");
        }
    }

    /// Ends a line. A browser that reconnects to an event stream sends the last `id` it received.
    fn close(&self, out: &mut Vec<u8>, id: Option<u64>) {
        out.extend_from_slice(b"}\n");
        if self.is_event_stream {
            if let Some(id) = id {
                out.extend_from_slice(b"id: ");
                put_unsigned(out, id);
                out.push(b'\n');
            }
            out.push(b'\n');
        }
    }

    fn open(&mut self, out: &mut Vec<u8>, database: &str, table: Option<&str>) {
        self.next(out);
        if self.count == 0 {
            self.make_head();
        }
        self.count += 1;
        out.extend_from_slice(&self.head);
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
            put_times(head, us);
            head.extend_from_slice(
                br#","transaction":null,"source":{"connector":"mysql","name":"kingbus""#,
            );
        }
        if let Some(gtid) = of.gtid {
            self.tsid.take_if(|(tsid, _)| *tsid != gtid.tsid);
            let text = || (gtid.tsid, format!(",\"gtid\":\"{}:", gtid.tsid));
            head.extend_from_slice(self.tsid.get_or_insert_with(text).1.as_bytes());
            put_unsigned(head, gtid.gno);
            head.push(b'"');
        }
        match self.format {
            Format::Kingbus => {
                head.extend_from_slice(b",\"at\":\"");
                DateTimeParts::of_unix(us / 1_000_000, us % 1_000_000).put_iso(head);
                head.push(b'"');
            }
            Format::Debezium => {
                put_times(head, us);
                put_string(head, "snapshot", "false");
                put_number(head, "server_id", of.server_id.into());
                put_string(head, "file", &self.file);
            }
            Format::Maxwell => {
                put_number(head, "ts", us / 1_000_000);
                put_number(head, "xid", of.scn);
                put_number(head, "server_id", of.server_id.into());
            }
        }
    }
}

fn put_times(out: &mut Vec<u8>, us: u64) {
    put_number(out, "ts_ms", us / 1_000);
    put_number(out, "ts_us", us);
    put_number(out, "ts_ns", us.saturating_mul(1_000));
}
