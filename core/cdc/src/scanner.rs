//! Lets other features take a stream's decoded changes in place of its JSON lines.

use std::fmt::Debug;

use kingbus_rows::image::Cell;
use kingbus_schema::Name;

use crate::line::{Op, Transaction};
use crate::table_cache::SelectedTable;

/// A statement is cut at this length.
pub const STATEMENT_BYTES_SHOWN: usize = 1_024;

/// Describes a scan. A stream's options can be cloned, so each stream gets its own scanner.
pub trait NewScanner: Debug + Send + Sync {
    fn new_scanner(&self) -> Box<dyn Scanner>;
}

/// Receives a stream's changes.
pub trait Scanner: Debug + Send + Sync {
    fn begin(&mut self, _: &Transaction) {}

    /// Whether the current transaction's rows need to be decoded.
    fn wants_rows(&self) -> bool {
        true
    }

    /// Takes the SQL text of the following rows.
    fn statement(&mut self, _: &[u8]) {}

    /// Takes the event flags of the following rows.
    fn flags(&mut self, _: u16) {}

    fn row(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        table: &SelectedTable,
        before: &[Cell<'_>],
        after: &[Cell<'_>],
    );

    /// Takes an event without rows, with its database and table.
    fn other(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        op: Op,
        name: (&str, Option<&str>),
        text: Option<&str>,
    );

    /// Takes the only table that the following statement-format write names as its target.
    fn statement_target(&mut self, _: &Name) {}

    /// Takes a statement-format write to a tool's table, or to a database of which nothing is selected.
    fn unrelated_statement(
        &mut self,
        out: &mut Vec<u8>,
        of: &Transaction,
        _table: &Name,
        _is_tool: bool,
    ) {
        self.other(out, of, Op::Statement, ("", None), None);
    }

    /// May be called again before the next transaction.
    fn end(&mut self, _out: &mut Vec<u8>, _: &Transaction) {}

    fn finish(&mut self, _out: &mut Vec<u8>) {}
}
