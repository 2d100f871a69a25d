//! Writes the rows of an event, in as many batches as that takes.

use kingbus_binlog::event::kind;
use kingbus_rows::image::{Rows, ends_statement, flags, table_id};

use super::decoder::{Decoder, Pending};
use super::memory::OUT_BYTES;
use crate::Unreadable;
use crate::table_cache::Mapping;

/// The rows of one event are split across batches at this size.
const OUT_BYTES_MAX: usize = 2 * OUT_BYTES;

/// The table ID of the dummy event that ends a statement. It has no rows.
const NO_TABLE: u64 = 0xff_ffff;

const MALFORMED: &str = "malformed rows event";

/// A rows event that has been partly decoded.
#[derive(Debug)]
pub(super) struct PendingRows {
    kind: u8,
    body: Vec<u8>,
    next: NextRow,
}

#[derive(Clone, Copy, Debug)]
struct NextRow {
    /// Where it starts, counted from the end of the event.
    unread_bytes: usize,
    /// The length of its lines, if they were discarded for lack of memory.
    line_bytes: usize,
}

pub(super) fn is_rows(of: u8) -> bool {
    matches!(
        of,
        kind::WRITE_ROWS_V1..=kind::DELETE_ROWS_V1
            | kind::WRITE_ROWS..=kind::DELETE_ROWS
            | kind::PARTIAL_UPDATE_ROWS | kind::WRITE_ROWS_COMPRESSED_V1..=kind::DELETE_ROWS_COMPRESSED
    )
}

impl Decoder {
    /// Decodes a rows event, and keeps what does not fit into this batch for the next one.
    pub(super) fn rows(
        &mut self,
        kind: u8,
        body: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        if let Some(next) = self.put_rows(kind, body, usize::MAX, out)? {
            self.postpone(PendingRows {
                kind,
                body: body.to_vec(),
                next,
            });
        }
        Ok(())
    }

    pub(super) fn resume_rows(
        &mut self,
        rows: PendingRows,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        let reserved = self.memory.reserve(rows.next.line_bytes + out.len());
        self.memory.event_bytes = 0;
        let next = match reserved {
            Ok(true) => self.put_rows(rows.kind, &rows.body, rows.next.unread_bytes, out)?,
            Ok(false) => Some(rows.next),
            Err(error) => return self.report_rows(&rows.body, &error.to_string(), out),
        };
        if let Some(next) = next {
            self.postpone(PendingRows { next, ..rows });
        }
        Ok(())
    }

    /// Reports that the rows event with this body cannot be read.
    pub(super) fn report_rows(
        &mut self,
        body: &[u8],
        text: &str,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        let (database, table) = match table_id(body).and_then(|id| self.tables.get(id)) {
            Some(Mapping::Selected(table)) => (&table.logged.database, &table.logged.name),
            Some(Mapping::Unreadable((database, table), _)) => (database, table),
            Some(Mapping::Skipped) | None => return self.lines.unreadable(out, None, text),
        };
        self.lines.unreadable(
            out,
            Some((database, table)),
            &format!("{database}.{table}: {text}"),
        )
    }

    fn postpone(&mut self, rows: PendingRows) {
        self.memory.event_bytes = rows.body.len();
        self.pending = Some(Pending::Rows(rows));
    }

    /// Writes the rows in the last `unread_bytes` of an event. Returns None if none is left.
    fn put_rows(
        &mut self,
        kind: u8,
        body: &[u8],
        unread_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<NextRow>, Unreadable> {
        let id = table_id(body);
        match id.and_then(|id| self.tables.get(id)) {
            Some(_)
                if self
                    .lines
                    .scanner
                    .as_ref()
                    .is_some_and(|scanner| !scanner.wants_rows()) => {}
            Some(Mapping::Selected(table)) => {
                let Some(mut rows) = Rows::parse(kind, body, &table.logged) else {
                    return self.report_rows(body, MALFORMED, out).map(|()| None);
                };
                rows.resume(unread_bytes);
                if let Some(unlogged) = &mut self.unlogged {
                    unlogged.note_write(&table.logged);
                }
                if let Some(scanner) = &mut self.lines.scanner {
                    scanner.flags(flags(body).unwrap_or_default());
                }
                let (mut before, mut after) = (Vec::new(), Vec::new());
                while !rows.is_empty() {
                    let (unread_bytes, mark) = (rows.unread_bytes(), self.lines.mark(out));
                    if out.len() >= OUT_BYTES_MAX {
                        return Ok(Some(NextRow {
                            unread_bytes,
                            line_bytes: 0,
                        }));
                    }
                    if rows.next(&table.logged, &mut before, &mut after).is_none() {
                        return self.report_rows(body, MALFORMED, out).map(|()| None);
                    }
                    if let Some(snapshot) = &mut self.snapshot {
                        snapshot.row_changed(&table.logged, &before, &after, &mut self.lines);
                    }
                    table.reduce(&mut before);
                    table.reduce(&mut after);
                    self.lines.row(out, table, &before, &after)?;
                    // Escapes can make a line several times longer than was reserved for it.
                    if out.len() > OUT_BYTES_MAX
                        && self.lines.scanner.is_none()
                        && self.memory.reserve(body.len() + out.len()) != Ok(true)
                    {
                        let line_bytes = self.lines.undo(out, mark);
                        out.shrink_to(OUT_BYTES_MAX);
                        return Ok(Some(NextRow {
                            unread_bytes,
                            line_bytes,
                        }));
                    }
                    self.lines.place.1 += 1;
                }
            }
            Some(Mapping::Unreadable((database, table), text)) => {
                self.lines.unreadable(out, Some((database, table)), text)?;
            }
            Some(Mapping::Skipped) => {}
            None if id == Some(NO_TABLE) => {}
            None => self
                .lines
                .unreadable(out, None, "rows event without a table map")?,
        }
        if ends_statement(body) {
            self.tables.statement_ended();
        }
        Ok(None)
    }
}
