//! Promise 1, where another server takes the source's place: it has all that was ever acknowledged, and the
//! one before gets no more acknowledgements from then on.

use kingbus_core::binlog::gtid::GtidSet;

use super::{Violation, number};

/// A server is made writable that was not the source; it lacks these of the store's.
pub fn a_successor_has_everything(server: u64, lacks: &GtidSet) -> Result<(), Violation> {
    if lacks.is_empty() {
        return Ok(());
    }
    let text = format!("server {server} becomes the source without {lacks}, which the store has");
    Err(Violation::new("a_successor_has_everything", text))
}

/// A node connects to a source that the store has left, as the log says.
pub fn a_left_source_is_left(node: usize, left: bool) -> Result<(), Violation> {
    if !left {
        return Ok(());
    }
    let text = format!(
        "node {} connects to a source whose place another one takes",
        number(node)
    );
    Err(Violation::new("a_successor_has_everything", text))
}
