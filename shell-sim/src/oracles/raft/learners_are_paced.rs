//! Checks that a leader rate-limits catch-up of learners that lag far behind, measured on its own
//! clock (docs/internals/members.md).

use kingbus_base::types::TICK_MS;

use crate::oracles::{Violation, number};

/// The allowed burst, expressed as time at the configured rate.
const BURST_MS: u64 = 1_000;

/// The bytes that a leader has sent to such learners in excess of the rate.
#[derive(Debug, Default)]
pub struct Paced(u64);

impl Paced {
    /// Advances the leader's clock by one tick.
    pub fn tick(&mut self, bytes_s: u64) {
        self.0 = self.0.saturating_sub(bytes_s * TICK_MS / 1_000);
    }

    /// Checks a message with `bytes` bytes of entries.
    pub fn sends(&mut self, node: usize, bytes: u64, bytes_s: u64) -> Result<(), Violation> {
        if self.0 > bytes_s * BURST_MS / 1_000 {
            let text = format!(
                "node {} is {} bytes ahead of the rate, and sends more",
                number(node),
                self.0
            );
            return Err(Violation::new("learners_are_paced", text));
        }
        self.0 += bytes;
        Ok(())
    }
}
