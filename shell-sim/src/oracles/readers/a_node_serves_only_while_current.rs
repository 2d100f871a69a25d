//! Checks that a node serves only while it is up to date (docs/internals/readers.md, "When a node
//! serves"), because a replica never disconnects from a stale source on its own.

use kingbus_base::types::{Index, TICK_MS};

use crate::oracles::Violation;

/// An isolated leader steps down within 1 s and a leaderless node serves for another 2 s, both on a
/// clock that may run 10% slow.
const SILENCE_US_MAX: u64 = 3_600_000;

/// Checks a serving node whose last message from a peer arrived at `heard_us`.
pub fn check_serves_while_fresh(node: usize, now_us: u64, heard_us: u64) -> Result<(), Violation> {
    let silence_us = now_us.saturating_sub(heard_us);
    if silence_us <= SILENCE_US_MAX {
        return Ok(());
    }
    let ms = silence_us / 1_000;
    let text = format!("node {} serves after {ms} ms without a message", node + 1);
    Err(Violation::new("a_node_serves_only_while_current", text))
}

/// A follower stops serving after 10 s of lag. It may have heard from a deposed leader before that.
const LAG_TICKS_MAX: u64 = 17_000 / TICK_MS;

/// An entry that another node had applied, and the tick since which this node has been missing it.
#[derive(Debug, Default)]
pub struct Lag(Index, u64);

impl Lag {
    /// Checks a node's lag at `tick`. `applied` and `furthest` are its applied index and the highest one.
    pub fn check(
        &mut self,
        node: usize,
        tick: u64,
        (applied, furthest): (Index, Index),
        serves_as_follower: bool,
    ) -> Result<(), Violation> {
        if applied >= self.0 || !serves_as_follower {
            *self = Lag(furthest, tick);
        }
        if tick - self.1 <= LAG_TICKS_MAX {
            return Ok(());
        }
        let text = format!(
            "node {} serves, although it has long been missing entry {}",
            node + 1,
            self.0
        );
        Err(Violation::new("a_node_serves_only_while_current", text))
    }
}
