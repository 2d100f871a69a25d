//! Promise 2: checks that replicas receive only committed transactions.

use kingbus_base::types::Index;

use crate::oracles::{OneHistory, Violation, number};

/// Checks a transaction that a replica received.
pub(crate) fn only_what_is_committed_is_served(
    replica: usize,
    transaction: usize,
    history: &OneHistory,
) -> Result<(), Violation> {
    if transaction < history.transactions().len() {
        return Ok(());
    }
    let text = format!("replica {} has transaction {transaction}", replica + 1);
    Err(Violation::new("only_what_is_committed_is_served", text))
}

/// Checks that a node sends bytes of `entry` to a client. `next` is the first entry that it has not applied.
pub fn check_sent_entry(node: usize, entry: Index, next: Index) -> Result<(), Violation> {
    if entry < next {
        return Ok(());
    }
    let text = format!(
        "node {} serves entry {entry} before it has applied it",
        number(node)
    );
    Err(Violation::new("only_what_is_committed_is_served", text))
}
