//! Checks leader completeness (Raft, section 5.4): an entry committed in one term is in the log of
//! every leader of a later term.

use kingbus_base::types::Index;

use crate::oracles::logs::Logs;
use crate::oracles::{Violation, number};

/// Checks that the leader of `term` has the last committed entry, `index` from term `committed`. By
/// log matching it then has all earlier ones.
pub(crate) fn leader_completeness(
    node: usize,
    term: u64,
    (index, committed): (Index, u64),
    logs: &Logs,
) -> Result<(), Violation> {
    let has = logs.of(node).written.term_at(index.0);
    if has == Some(committed) || term < committed {
        return Ok(());
    }
    let text = format!(
        "node {} leads term {term} with {has:?} at index {index}, committed there is term {committed}",
        number(node)
    );
    Err(Violation::new("leader_completeness", text))
}
