//! Promise 8: the scrub finds any damage in its time, and a restart forgets none (docs/internals/repair.md).

use kingbus_core::api::status::Status;
use kingbus_core::base::types::TICK_MS;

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

/// What a node has to write into its notes, so that its next start knows it.
#[derive(Debug, Default)]
pub struct Unnoted {
    /// How far its scrub was at the last look, and whether it knew of damage.
    last: Option<((u64, u64), bool)>,
    /// The tick by which it has to.
    due: Option<u64>,
}

impl Unnoted {
    /// New damage is noted within so many ticks, and the place of the scrub within so many.
    const DAMAGE_TICKS: u64 = 3_000 / TICK_MS;
    const SCRUB_TICKS: u64 = 65_000 / TICK_MS;

    /// The node writes its notes.
    pub fn noted(&mut self) {
        *self = Unnoted::default();
    }

    /// It says how it is at this tick. Unless it `is_free`, its disk has other work.
    pub fn watch(&mut self, tick: u64, status: &Status, is_free: bool) -> Result<(), Violation> {
        let (scrub, has_damage) = (&status.disk.scrub, !status.disk.damage.is_empty());
        let now = ((scrub.passes, scrub.percent), has_damage);
        let ticks = match self.last.replace(now) {
            Some((_, false)) if has_damage => Some(Self::DAMAGE_TICKS),
            Some((place, _)) if place < now.0 => Some(Self::SCRUB_TICKS),
            Some(_) | None => None,
        };
        let due = ticks.map(|ticks| tick + ticks).into_iter().chain(self.due);
        self.due = due.min().filter(|_| is_free);
        if self.due.is_none_or(|due| tick <= due) {
            return Ok(());
        }
        let text = format!("node {} has not noted {now:?}", status.node);
        Err(Violation::new("damage_is_found_in_time", text))
    }
}
