//! Promise 3, at the source: checks that a node can parse everything that a healthy source sends.

use crate::oracles::Violation;

/// Reports that a node could not parse the source's data, or sent something that a source would
/// reject.
pub fn the_source_is_understood(error: String) -> Violation {
    Violation::new("the_source_is_understood", error)
}
