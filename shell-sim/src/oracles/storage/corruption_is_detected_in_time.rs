//! Promise 8: checks that the scrub finds all corruption within its period, and known corruption is
//! remembered across restarts (docs/internals/repair.md).

use kingbus_api::status::Status;
use kingbus_base::types::TICK_MS;

use crate::oracles::{Violation, number};

/// A simulated scrub is so short that the ticks between its jobs and a slow clock are significant.
const SLACK_US: u64 = 4_000_000;

/// Checks a node that has been healthy for `for_us` without reporting corruption.
pub fn corruption_is_detected_in_time(
    node: usize,
    for_us: u64,
    scrub_s: u64,
    corrupt_range: impl FnOnce() -> Option<String>,
) -> Result<(), Violation> {
    match (for_us > scrub_s * 1_000_000 + SLACK_US)
        .then(corrupt_range)
        .flatten()
    {
        Some(corrupt_range) => wrong(format!(
            "node {} does not detect that {corrupt_range}",
            number(node)
        )),
        None => Ok(()),
    }
}

/// Checks that a starting node knows as many corrupt ranges as it had recorded.
pub fn corruption_is_remembered(node: usize, noted: usize, known: usize) -> Result<(), Violation> {
    match noted == known {
        true => Ok(()),
        false => wrong(format!(
            "node {} had recorded {noted} corrupt ranges, but starts with {known}",
            number(node)
        )),
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("corruption_is_detected_in_time", text))
}

/// Tracks what a node has yet to persist in its notes for its next startup.
#[derive(Debug, Default)]
pub struct UnsavedNotes {
    /// The scrub progress at the last check, and whether the node knew of corruption.
    last: Option<((u64, u64), bool)>,
    /// The tick by which the node must write its notes.
    due: Option<u64>,
}

impl UnsavedNotes {
    /// The deadlines for persisting new corruption and the scrub position.
    const CORRUPTION_TICKS: u64 = 3_000 / TICK_MS;
    const SCRUB_TICKS: u64 = 65_000 / TICK_MS;

    /// Records that the node wrote its notes.
    pub fn noted(&mut self) {
        *self = UnsavedNotes::default();
    }

    /// Checks a node's status at `tick`. The deadline applies only while the disk has no other work
    /// (`is_free`).
    pub fn watch(&mut self, tick: u64, status: &Status, is_free: bool) -> Result<(), Violation> {
        let (scrub, has_corruption) = (&status.disk.scrub, !status.disk.corruption.is_empty());
        let now = ((scrub.passes, scrub.percent), has_corruption);
        let ticks = match self.last.replace(now) {
            Some((_, false)) if has_corruption => Some(Self::CORRUPTION_TICKS),
            Some((place, _)) if place < now.0 => Some(Self::SCRUB_TICKS),
            Some(_) | None => None,
        };
        let due = ticks.map(|ticks| tick + ticks).into_iter().chain(self.due);
        self.due = due.min().filter(|_| is_free);
        if self.due.is_none_or(|due| tick <= due) {
            return Ok(());
        }
        let text = format!("node {} has not persisted {now:?}", status.node);
        Err(Violation::new("corruption_is_detected_in_time", text))
    }
}
