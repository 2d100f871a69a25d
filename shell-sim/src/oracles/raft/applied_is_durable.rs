//! Checks that a node applies an entry only once its own disk has it, because the index and the readers
//! refer to positions in its log (docs/internals/ingest.md, "Acknowledgements").

use kingbus_log::state::index::Row;

use crate::oracles::{Logs, Violation, number};

/// Checks an entry that a running node applies.
pub fn applied_is_durable(node: usize, row: &Row, logs: &Logs) -> Result<(), Violation> {
    if logs.of(node).durable.term_at(row.index.0) == Some(row.term.0) {
        return Ok(());
    }
    let text = format!(
        "node {} applies entry {} before it is durable",
        number(node),
        row.index
    );
    Err(Violation::new("applied_is_durable", text))
}
