//! Runs the decoder of the change stream for other questions: what to undo, what changed most, and where
//! a row changed.
//!
//! A scan writes lines of its own. Those of the stream, its heartbeats and its error, start with `{`.

mod connections;
mod ddl;
mod history;
pub mod index;
mod lineage;
mod top;

use std::sync::Arc;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_cdc::scanner::{NewScanner, STATEMENT_BYTES_SHOWN, Scanner};
use kingbus_rows::key::RowKey;
use kingbus_rows::table_map::Table;
use kingbus_schema::{Name, tool_tables};
use serde::{Deserialize, Serialize};

pub(crate) use self::ddl::{changes_no_data, drops_database, is_drop_database, starts_with_any};
pub use self::lineage::Lineage;

#[derive(Clone, Debug)]
pub enum Scan {
    /// The lines of an [`crate::Plan`].
    Undo(crate::Scope),
    /// One line with this many transactions and tables.
    Top(usize),
    /// The lines of a [`Lineage`].
    History(Name, RowKey),
    /// The lines of an [`index::Batch`].
    Index,
}

impl Scan {
    /// Returns the options of a stream that runs this scan.
    pub fn options(self) -> StreamOptions {
        StreamOptions {
            scan: Some(Arc::new(self)),
            tolerant: true,
            xa_at_commit: true,
            ..StreamOptions::default()
        }
    }
}

impl NewScanner for Scan {
    fn new_scanner(&self) -> Box<dyn Scanner> {
        match self.clone() {
            Scan::Undo(scope) => Box::new(crate::Extractor::new(scope)),
            Scan::Top(limit) => Box::new(top::Counter::new(limit)),
            Scan::History(name, key) => Box::new(history::Finder::new(name, key)),
            Scan::Index => Box::<index::Hasher>::default(),
        }
    }
}

/// Splits a stream's output into lines.
#[derive(Debug, Default)]
pub struct LineBuffer(Vec<u8>);

impl LineBuffer {
    /// Passes on each line that these bytes complete, without its newline.
    pub fn take(
        &mut self,
        mut bytes: &[u8],
        line: &mut dyn FnMut(&[u8]) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        while let Some(end) = memchr::memchr(b'\n', bytes) {
            if self.0.is_empty() {
                // A keepalive is a space.
                line(bytes[..end].trim_ascii_start())?;
            } else {
                self.0.extend_from_slice(&bytes[..end]);
                line(std::mem::take(&mut self.0).trim_ascii_start())?;
            }
            bytes = &bytes[end + 1..];
        }
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

/// Returns the SCN of one of the stream's own lines, or its error. Returns `None` for a line of the scan.
pub fn stream_line(line: &[u8]) -> Result<Option<Scn>, Refusal> {
    #[derive(Deserialize)]
    struct Note {
        scn: Scn,
        op: String,
        code: Option<ErrorCode>,
        text: Option<String>,
    }
    if !line.starts_with(b"{") {
        return Ok(None);
    }
    match serde_json::from_slice(line).map_err(|_| malformed())? {
        Note {
            op,
            code: Some(code),
            text: Some(text),
            ..
        } if op == "error" => Err(Refusal::new(code, text)),
        Note { scn, .. } => Ok(Some(scn)),
    }
}

/// Parses the JSON after a line's first byte.
pub fn tagged<'a, T: Deserialize<'a>>(line: &'a [u8]) -> Result<T, Refusal> {
    serde_json::from_slice(line.get(1..).unwrap_or_default()).map_err(|_| malformed())
}

pub(crate) fn put_tagged(out: &mut Vec<u8>, tag: u8, value: &impl Serialize) {
    out.push(tag);
    serde_json::to_writer(&mut *out, value).expect("it has only strings, numbers and lists");
    out.push(b'\n');
}

pub(crate) fn is_tool_table(table: &Table) -> bool {
    let columns = table.columns.iter().map(|column| &*column.name);
    tool_tables::contains(&(table.database.clone(), table.name.clone()), columns)
}

pub(crate) fn malformed() -> Refusal {
    Refusal::rejected(
        "The node's response is malformed. Use the same version of kingbus as the node.",
    )
}

pub(crate) fn shortened(text: &str) -> String {
    text[..text.floor_char_boundary(STATEMENT_BYTES_SHOWN)].to_owned()
}
