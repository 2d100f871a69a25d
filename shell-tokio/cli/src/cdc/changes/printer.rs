//! Prints server-sent events as lines, and keeps the position of the last one.

use std::io::{self, BufRead, Write};

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::{OMISSION_PREFIX, StreamPosition};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::resume::LinePosition;
use serde::Deserialize;

use super::Failure;
use crate::terminal::warning::{Warning, warn};

/// Longest event. The largest row stays below this even if all its bytes are escaped.
const EVENT_BYTES_MAX: usize = 1 << 30;

/// Prints only whole events, so that a stream can continue on another connection.
pub(super) struct Printer<W> {
    to: W,
    /// The received part of the next event.
    event: Vec<u8>,
    /// The number of events so far, without errors.
    events: u64,
    /// The last event ID.
    id: Vec<u8>,
    /// The last event of a later transaction. It is parsed only to resume.
    unfinished: Vec<u8>,
    /// The line that ended this connection's stream.
    error: Vec<u8>,
    warning: Vec<u8>,
    has_omissions: bool,
}

#[derive(Deserialize)]
struct Wrapped {
    payload: LinePosition,
}

#[derive(Deserialize)]
struct ErrorLine {
    text: String,
    code: Option<ErrorCode>,
}

impl<W: Write> Printer<W> {
    pub(super) fn new(to: W) -> Printer<W> {
        Printer {
            to,
            event: Vec::new(),
            events: 0,
            id: Vec::new(),
            unfinished: Vec::new(),
            error: Vec::new(),
            warning: Vec::new(),
            has_omissions: false,
        }
    }

    pub(super) fn events(&self) -> u64 {
        self.events
    }

    /// Whether the node has reported a change that the format cannot show.
    pub(super) fn has_omissions(&self) -> bool {
        self.has_omissions
    }

    /// Returns the position after the last transaction or chunk whose lines have all been written.
    pub(super) fn position(&self) -> Option<StreamPosition> {
        StreamPosition::of_stream(str::from_utf8(&self.id).ok()?)
    }

    /// Takes note of the position at which a connection starts.
    pub(super) fn started_after(&mut self, position: &[u8]) {
        if self.id.is_empty() {
            self.id = position.to_vec();
        }
    }

    /// Prepares for a new connection, and returns the position to ask it for.
    pub(super) fn resume(&mut self) -> Option<String> {
        self.event.clear();
        self.error.clear();
        let line = self.unfinished.strip_prefix(b"data: ").unwrap_or_default();
        let inside = serde_json::from_slice(line)
            .or_else(|_| serde_json::from_slice(line).map(|line: Wrapped| line.payload));
        let inside = inside
            .ok()
            .map(|LinePosition { scn, line }| StreamPosition {
                scn: Scn(scn.0.saturating_sub(1)),
                lines: line,
                ..self.position().unwrap_or_default()
            });
        inside
            .or_else(|| self.position())
            .map(|position| position.to_string())
    }

    /// Prints the events that these bytes complete. Fails at an error line.
    pub(super) fn take(&mut self, mut bytes: &[u8]) -> Result<(), Failure> {
        while self.error.is_empty() && bytes.read_until(b'\n', &mut self.event)? > 0 {
            if self.event.ends_with(b"\n\n") {
                self.print_event()?;
                self.event.clear();
            }
        }
        self.to.flush()?;
        if self.event.len() > EVENT_BYTES_MAX {
            return Err(Refusal::rejected("the response is not a change stream").into());
        }
        match serde_json::from_slice(&self.error) {
            Ok(ErrorLine { text, code }) => {
                Err(Refusal::new(code.unwrap_or(ErrorCode::Unavailable), text).into())
            }
            Err(_) => Ok(()),
        }
    }

    /// Prints the error line, once it is clear that the stream does not continue.
    pub(super) fn print_error(&mut self) -> io::Result<()> {
        self.to.write_all(&self.error)?;
        self.to.flush()
    }

    fn print_event(&mut self) -> io::Result<()> {
        let mut rest = &self.event[..];
        let first = &self.event[..rest.skip_until(b'\n')?];
        let line = first.strip_prefix(b"data: ");
        if let Some(line) = line.filter(|line| is_note(line, b"\"error\"")) {
            self.error = line.to_vec();
            return Ok(());
        }
        self.events += 1;
        self.to.write_all(line.unwrap_or_default())?;
        if let Some(text) = first
            .strip_prefix(b": ")
            .filter(|text| *text != self.warning)
        {
            warn(Warning::Advice(
                String::from_utf8_lossy(text).trim_end().to_owned(),
            ));
            self.has_omissions |= text.starts_with(OMISSION_PREFIX.as_bytes());
            self.warning = text.to_vec();
        }
        let id = rest.strip_prefix(b"id: ").or(first.strip_prefix(b"id: "));
        if let Some(id) = id {
            id.clone_into(&mut self.id);
            self.unfinished.clear();
        } else if line.is_some_and(|line| !is_note(line, b"\"warning\"")) {
            std::mem::swap(&mut self.unfinished, &mut self.event);
        }
        Ok(())
    }
}

/// Whether a line outside any transaction has this operation, which is then its second field.
fn is_note(line: &[u8], op: &[u8]) -> bool {
    line.split(|byte| b",:".contains(byte)).nth(3) == Some(op)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn position_matches_the_output_wherever_the_connection_breaks() {
        let events = [
            ("id: 4\n\n", "4"),
            ("data: {\"scn\":5,\"line\":1}\n\n", "5/1"),
            (
                "data: {\"scn\":4,\"op\":\"warning\",\"text\":\"\"}\n\n",
                "5/1",
            ),
            (
                "data: {\"schema\":{},\"payload\":{\"scn\":5,\"line\":2}}\n\n",
                "5/2",
            ),
            (":\n\n", "5/2"),
            ("data: {\"scn\":5,\"last\":true}\nid: 5\n\n", "5"),
        ];
        let (mut printer, mut printed, mut position) =
            (Printer::new(Vec::new()), String::new(), "3");
        printer.started_after(b"3");
        for (event, next) in events {
            for len in 0..event.len() {
                printer.take(&event.as_bytes()[..len]).expect("no error");
                assert_eq!(printer.resume().as_deref(), Some(position));
                assert_eq!(printer.to, printed.as_bytes());
            }
            printer.take(event.as_bytes()).expect("no error");
            printed.extend(
                event
                    .split_inclusive('\n')
                    .filter_map(|line| line.strip_prefix("data: ")),
            );
            position = next;
        }
        assert_eq!(
            (printer.position(), printer.to),
            (Some(StreamPosition::after(Scn(5))), printed.into_bytes())
        );
    }

    #[test]
    fn error_line_is_withheld_and_does_not_move_the_position_back() {
        let mut printer = Printer::new(Vec::new());
        let error = r#"{"scn":4,"type":"error","text":"why","code":"purged"}"#;
        let taken = printer
            .take(format!("data: {{\"scn\":5,\"line\":1}}\n\ndata: {error}\nid: 4\n\n").as_bytes());
        assert!(matches!(taken, Err(Failure::Node(refusal)) if refusal.code == ErrorCode::Purged));
        assert_eq!(printer.to.lines().count(), 1);
        assert_eq!(printer.resume().as_deref(), Some("5/1"));
    }
}
