//! Checks the repair rate: a patch writes about 1 MiB, and a node repairs at most 20 MiB per second
//! (docs/internals/repair.md).

use kingbus_base::types::TICK_MS;

use crate::oracles::{Violation, number};

const PAUSE_TICKS: u64 = 50 / TICK_MS;

/// Checks a patch issued at `tick`. The previous one was issued at `before`.
pub fn repairs_are_paced(node: usize, tick: u64, before: Option<u64>) -> Result<(), Violation> {
    match before.filter(|before| tick < before + PAUSE_TICKS) {
        Some(before) => {
            let text = format!(
                "node {} patches at the ticks {before} and {tick}",
                number(node)
            );
            Err(Violation::new("repairs_are_paced", text))
        }
        None => Ok(()),
    }
}
