//! Checks that a snapshot covers only committed entries (Raft, section 7).

use crate::oracles::logs::Logs;
use crate::oracles::{Violation, number};

/// Checks a node that restarts its log after this entry.
pub(crate) fn snapshots_are_committed(
    node: usize,
    (index, term): (u64, u64),
    logs: &Logs,
) -> Result<(), Violation> {
    let due = logs.committed_term(index);
    if due == Some(term) {
        return Ok(());
    }
    let text = format!(
        "node {} starts its log after entry {index} of term {term}, but the committed term is {due:?}",
        number(node)
    );
    Err(Violation::new("snapshots_are_committed", text))
}
