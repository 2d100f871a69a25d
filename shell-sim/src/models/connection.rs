//! Models the connection on which one node sends to another. Once it breaks, nothing sent on it
//! arrives, including a partial frame. The sender notices immediately or after a delay. Until it
//! notices, its messages are lost silently; after that they are dropped with an error until it
//! reconnects.

use crate::rng::Rng;

/// Minimum size of a frame in the middle of which a connection can break.
pub const LARGE_FRAME_BYTES: u64 = 1_000;

/// Maximum time for which a receiver still reads buffered data from a broken connection.
pub const BUFFERED_US_MAX: u64 = 5_000;

/// Minimum time a sender takes to reconnect.
const RECONNECT_US_MIN: u64 = 50_000;
/// Maximum time a sender takes to reconnect.
pub const RECONNECT_US_MAX: u64 = 1_000_000;

/// A one-way connection, across reconnects.
#[derive(Debug, Default)]
pub struct Connection {
    /// The number of earlier connections.
    number: u64,
    /// The time from which frames in flight on the previous connection are lost.
    dead_from_us: u64,
    /// When the sender notices that the connection is broken, and when it has reconnected.
    noticed_us: u64,
    again_us: u64,
    /// If set, the connection breaks in the middle of the next large frame, and the sender notices
    /// after this delay.
    break_mid_frame: Option<u64>,
}

/// The result of sending a frame on a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendResult {
    /// The frame is in flight.
    Sent,
    /// The connection is down.
    Lost {
        /// Whether the sender knows that the connection is down.
        noticed: bool,
    },
    /// The connection breaks in the middle of the frame.
    BreaksMidFrame,
}

impl Connection {
    /// Returns the number of earlier connections.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Breaks the connection. The sender notices after `unnoticed_us`.
    pub fn die(&mut self, rng: &mut Rng, now_us: u64, unnoticed_us: u64) {
        self.number += 1;
        self.dead_from_us = now_us + rng.below(BUFFERED_US_MAX);
        self.noticed_us = now_us + unnoticed_us;
        self.again_us = self.noticed_us + rng.range(RECONNECT_US_MIN, RECONNECT_US_MAX);
    }

    /// Makes the connection break in the middle of the next large frame.
    pub fn arm_break_mid_frame(&mut self, unnoticed_us: u64) {
        self.break_mid_frame = Some(unnoticed_us);
    }

    /// Whether the connection is set to break in the next large frame.
    pub fn is_armed_to_break(&self) -> bool {
        self.break_mid_frame.is_some()
    }

    /// Restores the connection and cancels any pending break.
    pub fn heal(&mut self) {
        self.break_mid_frame = None;
        (self.noticed_us, self.again_us) = (0, 0);
    }

    /// Sends a frame of `len` bytes.
    pub fn take(&mut self, rng: &mut Rng, now_us: u64, len: u64) -> SendResult {
        if now_us < self.again_us {
            return SendResult::Lost {
                noticed: now_us >= self.noticed_us,
            };
        }
        match self.break_mid_frame.take_if(|_| len >= LARGE_FRAME_BYTES) {
            Some(unnoticed_us) => {
                self.die(rng, now_us, unnoticed_us);
                SendResult::BreaksMidFrame
            }
            None => SendResult::Sent,
        }
    }

    /// Whether a frame sent on connection `number` is still delivered.
    pub fn delivers(&self, now_us: u64, number: u64) -> bool {
        self.number == number || (self.number == number + 1 && now_us < self.dead_from_us)
    }
}
