//! Checks that a follower acknowledges only entries that are durable on its disk (Raft, section 5.3
//! and figure 2).

use kingbus_core::base::types::Index;

use super::logs::Logs;
use super::{Violation, number};

/// Checks a node's acknowledgement of entries up to `index` to the leader of `term`. If the node's
/// durable term is higher, the acknowledgement may cover entries that a later leader has since
/// replaced. That leader was elected without them, so they cannot be considered committed.
pub(super) fn answers_are_durable(
    node: usize,
    index: Index,
    term: u64,
    logs: &Logs,
) -> Result<(), Violation> {
    let disk = &logs.of(node).durable;
    let durable = disk.terms.len() as u64;
    if index.0 <= durable || term < disk.term {
        return Ok(());
    }
    let text = format!(
        "node {} answers for entry {index}, and has {durable} on its disk",
        number(node)
    );
    Err(Violation::new("answers_are_durable", text))
}
