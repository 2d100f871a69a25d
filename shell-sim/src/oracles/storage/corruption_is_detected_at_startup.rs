//! Promise 8: checks that a node does not start from a corrupt disk.

use crate::oracles::{Violation, number};

/// Fails if a node starts although the data that it read contains `flaw`.
pub fn corruption_is_detected_at_startup(
    node: usize,
    corrupt_range: Option<String>,
) -> Result<(), Violation> {
    let Some(corrupt_range) = corrupt_range else {
        return Ok(());
    };
    let text = format!("node {} starts in spite of {corrupt_range}", number(node));
    Err(Violation::new("corruption_is_detected_at_startup", text))
}
