//! Promise 1, across a failover: checks that the new source has every transaction that was ever
//! acknowledged, and the old source receives no further acknowledgements.

use kingbus_core::binlog::gtid::GtidSet;

use super::{Violation, number};

/// Checks a server that is being promoted. `lacks` contains the stored GTIDs that it is missing.
pub fn a_successor_has_everything(server: u64, lacks: &GtidSet) -> Result<(), Violation> {
    if lacks.is_empty() {
        return Ok(());
    }
    let text = format!("server {server} becomes the source without {lacks}, which the store has");
    Err(Violation::new("a_successor_has_everything", text))
}

/// Fails if a node connects to a source that, according to the log, has been failed over.
pub fn check_old_source_not_used(node: usize, left: bool) -> Result<(), Violation> {
    if !left {
        return Ok(());
    }
    let text = format!(
        "node {} connects to a source whose place another one takes",
        number(node)
    );
    Err(Violation::new("a_successor_has_everything", text))
}
