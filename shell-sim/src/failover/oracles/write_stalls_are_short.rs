//! Guarantee 4: a switchover stops writes only briefly, and no statement makes them queue for long.

use super::{Quirk, World, name};

const ORACLE: &str = "write_stalls_are_short";

/// The longest stall without a fault. A candidate may lag by a few seconds when writes stop.
const STALL_MS_MAX: u64 = 4_500;

/// The longest time for which writes may queue behind statements that set `read_only`.
const QUEUED_MS_MAX: u64 = 2_500;

/// A fault can prolong a stall that begins within this time after it.
const AFTERMATH_MS: u64 = 12_000;

/// When the primary last took writes, and when they last did not queue.
#[derive(Default)]
pub(super) struct Stalls {
    writable_ms: u64,
    unqueued_ms: u64,
}

impl World {
    pub(super) fn watch_stalls(&mut self) {
        let (primary, now_ms) = (self.oracles.primary, self.now_ms);
        let (machine, stalls) = (&self.machines[primary], &mut self.oracles.stalls);
        if !machine.is_running() || !machine.server.is_becoming_read_only() {
            stalls.unqueued_ms = now_ms;
        }
        if machine.server.is_writable() {
            stalls.writable_ms = stalls.unqueued_ms;
        }
        let is_undisturbed =
            self.faults.until_ms == 0 || self.faults.until_ms + AFTERMATH_MS < stalls.writable_ms;
        // No check reveals that a server will refuse the dump.
        let has_trap = || {
            self.plan
                .servers
                .iter()
                .any(|one| one.quirk == Quirk::RefusesDumps)
        };
        if now_ms - stalls.unqueued_ms > QUEUED_MS_MAX {
            self.fail(
                ORACLE,
                format!(
                    "writes queue on {} waiting for a statement that makes it read-only",
                    name(primary)
                ),
            );
        } else if now_ms - stalls.writable_ms > STALL_MS_MAX && is_undisturbed && !has_trap() {
            self.fail(
                ORACLE,
                format!(
                    "{} has accepted no writes for {STALL_MS_MAX} ms",
                    name(primary)
                ),
            );
        }
    }
}
