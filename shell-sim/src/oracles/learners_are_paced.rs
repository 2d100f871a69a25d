//! Learners that lack much are sent it at a limited rate (docs/internals/members.md), by the leader's clock.

use kingbus_core::base::types::TICK_MS;

use super::{Violation, number};

/// So much may go at once, as the time in which it would have gone.
const BURST_MS: u64 = 1_000;

/// Bytes that a leader has sent to such learners ahead of its time.
#[derive(Debug, Default)]
pub struct Paced(u64);

impl Paced {
    /// The leader's clock ticks.
    pub fn tick(&mut self, bytes_s: u64) {
        self.0 = self.0.saturating_sub(bytes_s * TICK_MS / 1_000);
    }

    /// It sends a message with so many bytes of entries.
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
