//! Checks that a leader with a spare connection does not keep trying to log in to a full source
//! (docs/internals/ingest.md).

use crate::oracles::{Verdict, Violation};

/// The answer to a check can miss the pause between two attempts.
const FUTILE_LOGINS_MAX: u32 = 5;

pub fn a_leader_gets_in(node: usize, futile_logins: u32) -> Verdict {
    if futile_logins <= FUTILE_LOGINS_MAX {
        return Ok(());
    }
    let text = format!(
        "node {} has tried {futile_logins} logins to a full source, although it has a spare",
        node + 1
    );
    Err(Violation::new("a_leader_gets_in", text))
}
