//! Promise 8: the scrub finds any damage in its time, and a restart forgets none (docs/internals/repair.md).

use super::{Violation, number};

/// A simulated scrub is so fast that the ticks between its chores, and a slow clock, count.
const SLACK_US: u64 = 4_000_000;

/// A node has been well for so long, and has said nothing of damage.
pub fn damage_is_found_in_time(
    node: usize,
    for_us: u64,
    scrub_s: u64,
    flaw: impl FnOnce() -> Option<String>,
) -> Result<(), Violation> {
    match (for_us > scrub_s * 1_000_000 + SLACK_US)
        .then(flaw)
        .flatten()
    {
        Some(flaw) => wrong(format!("node {} does not find that {flaw}", number(node))),
        None => Ok(()),
    }
}

/// A node starts, whose notes have so many flaws.
pub fn damage_is_remembered(node: usize, noted: usize, known: usize) -> Result<(), Violation> {
    match noted == known {
        true => Ok(()),
        false => wrong(format!(
            "node {} knew of {noted} flaws, and starts with {known}",
            number(node)
        )),
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("damage_is_found_in_time", text))
}
