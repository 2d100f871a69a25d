//! Guarantee 4 of docs/internals/failover.md: a switchover stops writes only briefly, and no statement makes
//! them queue for long.

use super::{Facts, count_while};
use crate::engine::Env;
use crate::models::fleet::Quirk;
use crate::oracles::Verdict;

const ORACLE: &str = "write_stalls_are_short";

/// The longest stall without a fault. A candidate may lag by a few seconds when writes stop.
const STALL_MS_MAX: u64 = 4_500;

/// The longest time for which writes may queue behind statements that set `read_only`.
const QUEUED_MS_MAX: u64 = 2_500;

/// A fault can prolong a stall that begins within this time after it.
const AFTERMATH_US: u64 = 12_000_000;

#[derive(Default)]
pub(crate) struct Stalls {
    queued_ms: u64,
    stalled_ms: u64,
    /// Whether a fault may have prolonged the current stall.
    is_excused: bool,
}

impl Stalls {
    pub(crate) fn tick(&mut self, env: &Env<'_>, facts: &Facts) -> Verdict {
        let primary = env.servers.primary;
        let host = &env.servers[primary];
        let is_queuing = host.is_running() && host.mysql.is_becoming_read_only();
        let is_stalled = is_queuing || !host.mysql.is_writable();
        count_while(&mut self.queued_ms, is_queuing);
        count_while(&mut self.stalled_ms, is_stalled);
        self.is_excused |= facts.disturbed_us > 0 && env.now_us < facts.disturbed_us + AFTERMATH_US;
        // No check reveals that a server will refuse the dump.
        self.is_excused |= env.servers[facts.source].has(Quirk::RefusesDumps);
        self.is_excused &= is_stalled;
        require!(self.queued_ms <= QUEUED_MS_MAX, "writes queue on {primary}");
        let is_short = self.stalled_ms <= STALL_MS_MAX || self.is_excused;
        require!(is_short, "{primary} takes no writes for {STALL_MS_MAX} ms");
        Ok(())
    }
}
