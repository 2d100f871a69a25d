//! Promise 4: checks that nothing is sent after a dump has failed or ended, so no client reads
//! across a gap.

use crate::oracles::{Violation, number};

/// Fails if a node sends to a client whose dump it has ended.
pub fn a_dump_ends_once(node: usize, has_ended: bool) -> Result<(), Violation> {
    match has_ended {
        true => {
            let text = format!("node {} continues a dump that it has ended", number(node));
            Err(Violation::new("a_dump_ends_once", text))
        }
        false => Ok(()),
    }
}
