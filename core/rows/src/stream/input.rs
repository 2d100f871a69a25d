//! Feeds whole events to the decoder, within the consumer's share of the memory budget.
//!
//! Memory for an event and its lines is reserved before the event is buffered or decoded. If the
//! budget denies it, the stream stops in front of that event and reports a
//! [shortage](Changes::shortage), so that consumers of large rows take turns.

use kingbus_base::budget::Exhausted;
use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, event_len, kind};

use super::{Changes, EVENT_BYTES_MAX, Unreadable, is_rows};
use crate::compressed::CompressedTransaction;
use crate::image::{Rows, ends_statement, table_id};

/// Target size of one batch of output.
const OUT_BYTES: usize = 64 << 10;

/// The rows of one event are split across batches at this size.
const OUT_BYTES_MAX: usize = 2 * OUT_BYTES;

/// Memory that a stream may hold without counting against the budget: a batch, and an event of
/// ordinary size or a small compressed transaction.
pub(super) const ALLOWANCE_BYTES: usize = 256 << 10;

/// An event and its lines usually take at most this many times the event's length.
const EVENT_EXPANSION: usize = 3;

/// A rows event that has been partly decoded.
#[derive(Debug)]
pub(super) struct PendingRows {
    kind: u8,
    body: Vec<u8>,
    /// Where the next row starts, counted from the end.
    unread_bytes: usize,
    /// The length of the next row's lines, if they were discarded for lack of memory.
    line_bytes: usize,
}

impl Changes {
    /// Whether [`take`](Self::take) can produce more output without more input.
    pub fn has_more(&self) -> bool {
        self.packed.is_some() || self.pending.is_some()
    }

    /// Returns the reason if the last [`take`](Self::take) stopped because memory was denied. Calling
    /// it again retries.
    pub fn shortage(&self) -> Option<&Exhausted> {
        self.shortage.as_ref()
    }

    /// Whether the stream holds memory that other consumers could use.
    pub fn holds_shared_memory(&self) -> bool {
        self.memory.is_counted()
    }

    /// Releases the memory of lines that have been sent.
    pub fn sent(&mut self) {
        self.memory.shrink_to(self.held_bytes());
    }

    /// Decodes input and appends lines until `out` reaches 64 KiB. Returns the number of bytes
    /// consumed. The input may end inside an event, but not inside its header; the next call
    /// continues it.
    pub fn take(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Unreadable> {
        self.shortage = None;
        self.tables.resolve(None);
        let taken = self.take_events(bytes, out);
        self.memory.shrink_to(self.held_bytes() + out.len());
        taken
    }

    fn take_events(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Unreadable> {
        let mut at = self.unwanted.min(bytes.len());
        self.unwanted -= at;
        if !self.begun.is_empty() {
            let missing = event_len(&self.begun) - self.begun.len();
            let more = &bytes[..missing.min(bytes.len())];
            self.begun.extend_from_slice(more);
            at = more.len();
            if at < missing {
                return Ok(at);
            }
            let event = std::mem::take(&mut self.begun);
            self.event(&event, self.checksum, out)?;
        }
        while out.len() < OUT_BYTES && !self.is_done() && !self.is_waiting() {
            let rest = &bytes[at..];
            if let Some(pending) = self.pending.take() {
                self.resume_rows(pending, out)?;
            } else if let Some(packed) = self.packed.take() {
                self.unpack(packed, out)?;
            } else if rest.is_empty() {
                break;
            } else {
                at += self.next_event(rest, out)?;
            }
        }
        Ok(at)
    }

    fn is_waiting(&self) -> bool {
        self.shortage.is_some() || self.tables.has_deferred()
    }

    /// Returns the memory that is needed between calls, besides the lines.
    fn held_bytes(&self) -> usize {
        let packed = self.packed.as_ref();
        EVENT_EXPANSION * self.begun.capacity()
            + packed.map_or(0, CompressedTransaction::memory_bytes)
            + self.pending.as_ref().map_or(0, |rows| rows.body.len())
    }

    /// Reserves `bytes` in all. Returns false if the stream must wait, and an error if that would be
    /// in vain.
    fn reserve(&mut self, bytes: usize) -> Result<bool, String> {
        match self.memory.resize(bytes) {
            Ok(()) => Ok(true),
            Err(exhausted) if exhausted.is_permanent() => Err(exhausted.to_string()),
            Err(exhausted) => {
                self.shortage = Some(exhausted);
                Ok(false)
            }
        }
    }

    /// Decodes, buffers or skips the event at the start of `bytes`. Returns the bytes consumed.
    fn next_event(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<usize, Unreadable> {
        let len = event_len(bytes);
        let part = &bytes[..len.min(bytes.len())];
        let is_whole = part.len() == len;
        if is_whole && len <= OUT_BYTES / 2 {
            return self.event(part, self.checksum, out).map(|()| len);
        }
        let reserved = if self.is_unwanted(part) {
            None
        } else if len > EVENT_BYTES_MAX {
            let (mib, most) = (len >> 20, EVENT_BYTES_MAX >> 20);
            let text = format!("the event has {mib} MiB, which exceeds the limit of {most} MiB");
            Some(Err(text))
        } else {
            Some(self.reserve(EVENT_EXPANSION * len + out.len()))
        };
        match reserved {
            Some(Ok(false)) => return Ok(0),
            None | Some(Ok(true)) if is_whole => self.event(part, self.checksum, out)?,
            Some(Ok(true)) => {
                self.begun = Vec::with_capacity(len);
                self.begun.extend_from_slice(part);
            }
            None => self.unwanted = len - part.len(),
            Some(Err(text)) => {
                self.unwanted = len - part.len();
                self.report_unreadable(text, out)?;
            }
        }
        Ok(part.len())
    }

    /// Whether the event that starts with `part` produces no lines.
    fn is_unwanted(&self, part: &[u8]) -> bool {
        let head = Header::parse(part).expect("a header is never cut");
        let of = table_id(&part[HEADER_LEN..]).and_then(|id| self.tables.get(id));
        is_rows(head.kind) && matches!(of, Some(None)) || head.kind == kind::ROWS_QUERY
    }

    /// Reads the next event of a compressed transaction.
    fn unpack(
        &mut self,
        mut packed: CompressedTransaction,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        match self.reserve_next(&mut packed, out) {
            Ok(None) => return Ok(()),
            Ok(Some(false)) => {}
            Ok(Some(true)) => {
                self.unpacking_bytes = packed.memory_bytes();
                let read = packed.next_event();
                let read = read.map(|event| self.event(event, Checksum::None, out));
                self.unpacking_bytes = 0;
                match read {
                    Ok(read) => read?,
                    Err(text) => return self.abandon_transaction(text.to_owned(), out),
                }
                packed.release_event();
            }
            Err(text) => return self.abandon_transaction(text, out),
        }
        self.packed = Some(packed);
        Ok(())
    }

    /// Reserves memory for the next event of a compressed transaction. Returns None at its end.
    fn reserve_next(
        &mut self,
        packed: &mut CompressedTransaction,
        out: &[u8],
    ) -> Result<Option<bool>, String> {
        if !self.reserve(packed.memory_bytes() + out.len())? {
            return Ok(Some(false));
        }
        let Some(len) = packed.peek_len()? else {
            return Ok(None);
        };
        let bytes = packed.memory_bytes() + EVENT_EXPANSION * len + out.len();
        self.reserve(bytes).map(Some)
    }

    fn abandon_transaction(&mut self, text: String, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        self.is_block = false;
        self.report_unreadable(text, out)
    }

    /// Decodes a rows event, and keeps what does not fit into this batch for the next one.
    pub(super) fn rows(&mut self, kind: u8, body: &[u8], out: &mut Vec<u8>) -> Result<(), String> {
        if let Some((unread_bytes, line_bytes)) = self.put_rows(kind, body, usize::MAX, out)? {
            self.pending = Some(PendingRows {
                kind,
                body: body.to_vec(),
                unread_bytes,
                line_bytes,
            });
        }
        Ok(())
    }

    fn resume_rows(&mut self, mut rows: PendingRows, out: &mut Vec<u8>) -> Result<(), Unreadable> {
        let bytes = self.held_bytes() + rows.body.len() + rows.line_bytes + out.len();
        let left = self
            .reserve(bytes)
            .and_then(|is_reserved| match is_reserved {
                true => self.put_rows(rows.kind, &rows.body, rows.unread_bytes, out),
                false => Ok(Some((rows.unread_bytes, rows.line_bytes))),
            });
        match left {
            Ok(None) => {}
            Ok(Some(left)) => {
                (rows.unread_bytes, rows.line_bytes) = left;
                self.pending = Some(rows);
            }
            Err(text) => return self.report_unreadable(text, out),
        }
        Ok(())
    }

    /// Writes the rows in the last `unread_bytes` of an event. If it stops early, it returns the new
    /// values for the fields of [`PendingRows`].
    fn put_rows(
        &mut self,
        kind: u8,
        body: &[u8],
        unread_bytes: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<(usize, usize)>, String> {
        let id = table_id(body).ok_or("malformed rows event")?;
        match self.tables.get(id) {
            Some(Some(table)) => {
                let malformed =
                    || format!("malformed rows event for {}.{}", table.database, table.name);
                let mut rows = Rows::parse(kind, body, table).ok_or_else(malformed)?;
                rows.resume(unread_bytes);
                let (mut before, mut after) = (Vec::new(), Vec::new());
                while !rows.is_empty() {
                    let (unread_bytes, mark) =
                        (rows.unread_bytes(), (out.len(), self.lines.count()));
                    if out.len() >= OUT_BYTES_MAX {
                        return Ok(Some((unread_bytes, 0)));
                    }
                    rows.next(table, &mut before, &mut after)
                        .ok_or_else(malformed)?;
                    self.lines.row(out, table, &before, &after)?;
                    // Escapes can make a line several times longer than was reserved for it.
                    let bytes = self.held_bytes() + self.unpacking_bytes + body.len() + out.len();
                    if out.len() > OUT_BYTES_MAX && self.memory.resize(bytes).is_err() {
                        let line_bytes = out.len() - mark.0;
                        self.lines.undo(out, mark);
                        out.shrink_to(OUT_BYTES_MAX);
                        return Ok(Some((unread_bytes, line_bytes)));
                    }
                    self.lines.place.1 += 1;
                }
            }
            Some(None) => {}
            // The dummy event that ends a statement has no table and no rows.
            None if id == 0xff_ffff => {}
            None => return Err("rows event without a table map".to_owned()),
        }
        if ends_statement(body) {
            self.tables.statement_ended();
        }
        Ok(None)
    }
}
