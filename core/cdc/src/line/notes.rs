//! Writes the lines between transactions: heartbeats, warnings, the state of a snapshot, and errors.

use kingbus_api::refusal::Refusal;
use kingbus_api::stream_position::{Cursor, OMISSION_PREFIX};
use kingbus_rows::text::{put_escaped, put_number, put_string, put_unsigned};
use kingbus_schema::Name;

use super::Lines;
use crate::event::Event;

impl Lines {
    /// States that a snapshot has reached this cursor, or with `None` that it is complete.
    pub(crate) fn snapshot_state(&mut self, out: &mut Vec<u8>, cursor: Option<&Cursor>) {
        let scn = self.transaction.scn;
        if self.rows_only || self.recorder.is_some() {
            return self.heartbeat(out, scn, None);
        }
        self.open_note(out, scn, "snapshot", None);
        put_string(
            out,
            "state",
            if cursor.is_some() {
                "reading"
            } else {
                "complete"
            },
        );
        if let Some(cursor) = cursor {
            put_string(out, "database", &cursor.table.0);
            put_string(out, "table", &cursor.table.1);
            put_number(out, "rows", cursor.rows);
            put_number(out, "rows_estimated", cursor.rows_estimated);
        }
        self.close(out, Some(scn));
    }

    /// States that everything up to `scn` has been delivered.
    pub(crate) fn heartbeat(&mut self, out: &mut Vec<u8>, scn: u64, warning: Option<&str>) {
        // The consumer is already past that.
        if self.after_line.is_some() {
            return;
        }
        if self.recorder.is_some() {
            self.record_boundary(Vec::new());
        } else if !self.rows_only {
            self.open_note(out, scn, "heartbeat", warning);
            self.close(out, Some(scn));
        } else if self.is_event_stream {
            warning.inspect(|text| self.comment(out, text));
            self.end_event(out, Some(scn));
        }
    }

    /// Writes a warning between transactions.
    pub(crate) fn warning(
        &mut self,
        out: &mut Vec<u8>,
        code: &str,
        table: Option<&Name>,
        text: &str,
    ) {
        if let Some(recorder) = &mut self.recorder {
            return recorder.push(match code {
                // A sink marks the tables as stale instead.
                "unlogged_cascade" | "snapshot_cancelled" => return,
                "snapshot_waiting" => Event::SnapshotWaiting(text.to_owned()),
                _ => Event::Warning(text.to_owned()),
            });
        }
        if self.rows_only {
            return self.comment(out, text);
        }
        self.open_note(out, self.transaction.scn, "warning", Some(text));
        put_string(out, "code", code);
        if let Some((database, table)) = table {
            put_string(out, "database", database);
            put_string(out, "table", table);
        }
        self.close(out, None);
    }

    /// Says why a transaction is held up, unless the consumer has a part of it. Everything up to `scn`
    /// has been delivered.
    pub(crate) fn schema_waiting(&mut self, out: &mut Vec<u8>, scn: u64, text: &str) {
        if self.count > 0 || self.skipped > 0 {
            return;
        }
        if self.rows_only {
            return self.comment(out, text);
        }
        self.open_note(out, scn, "warning", Some(text));
        put_string(out, "code", "schema_waiting");
        self.close(out, None);
    }

    /// Writes the stream's last line. Everything up to `scn` has been delivered.
    pub(crate) fn error(&mut self, out: &mut Vec<u8>, scn: u64, error: &Refusal) {
        if self.recorder.is_some() {
            self.next(out);
        }
        if let Some(recorder) = &mut self.recorder {
            return recorder.push(Event::Failed(error.clone()));
        }
        self.open_note(out, scn, "error", Some(&error.text));
        put_string(out, "code", error.code.as_str());
        self.close(out, Some(scn).filter(|scn| *scn > 0));
    }

    /// Writes white space or an empty comment, unless that could be left without a line after it.
    pub(crate) fn keepalive(&self, out: &mut Vec<u8>) {
        if self.recorder.is_some() {
            return;
        }
        if self.is_event_stream && !self.is_open() {
            out.extend_from_slice(b":\n\n");
        } else if self.is_open() || !self.rows_only {
            out.push(b' ');
        }
    }

    /// Whether a statement-format write would leave no trace in the output. A sink has stale marks for it.
    pub(crate) fn would_hide_statement(&self) -> bool {
        self.rows_only
            && self.recorder.is_none()
            && self.scanner.is_none()
            && !self.transaction.is_of_other(self.connection)
    }

    /// Takes note of a change without row events, for a consumer of only rows.
    pub(crate) fn note_omission(&mut self, what: &str) {
        if self.rows_only && !self.transaction.is_of_other(self.connection) {
            self.omission.get_or_insert_with(|| what.to_owned());
        }
    }

    /// Takes note of rows that are not in the binlog. A consumer of only rows gets an error instead.
    pub(crate) fn note_missing_rows(&mut self, what: &str) {
        if !self.rows_only && !self.transaction.is_of_other(self.connection) {
            self.omission.get_or_insert_with(|| what.to_owned());
        }
    }

    #[inline]
    pub(super) fn report_omission(&mut self, out: &mut Vec<u8>) {
        if let Some(what) = self.omission.take() {
            let scn = self.transaction.scn;
            self.comment(
                out,
                &format!(
                    "{OMISSION_PREFIX}the {what} in transaction {scn} is not in the output, so a copy may \
                     be stale"
                ),
            );
        }
    }

    /// Writes a comment, which only server-sent events have.
    pub(super) fn comment(&self, out: &mut Vec<u8>, text: &str) {
        if self.is_event_stream {
            out.extend_from_slice(b": ");
            put_escaped(out, text);
            out.extend_from_slice(b"\n\n");
        }
    }

    fn open_note(&mut self, out: &mut Vec<u8>, scn: u64, op: &str, text: Option<&str>) {
        self.next(out);
        self.count = 0;
        out.extend_from_slice(b"{\"scn\":");
        put_unsigned(out, scn);
        self.put_operation(out, op);
        text.inspect(|text| put_string(out, "text", text));
    }
}
