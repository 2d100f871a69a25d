//! Promise 4: nothing is sent behind the error or the end of a dump, so nothing is served across a hole.

use super::{Violation, number};

/// A node sends to a client, whose dump it `has_ended` or not.
pub fn a_dump_ends_once(node: usize, has_ended: bool) -> Result<(), Violation> {
    match has_ended {
        true => {
            let text = format!(
                "node {} goes on with a dump that it has ended",
                number(node)
            );
            Err(Violation::new("a_dump_ends_once", text))
        }
        false => Ok(()),
    }
}
