//! Promise 3, at the source: whatever a sound source sends can be read.

use super::Violation;

/// A node cannot read what a source sends, or says what no source takes.
pub fn the_source_is_understood(error: String) -> Violation {
    Violation::new("the_source_is_understood", error)
}
