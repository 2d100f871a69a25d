//! Keeps a stream within its consumer's share of the memory budget.
//!
//! Memory for an event and its lines is reserved before the event is buffered or decoded. If the
//! budget denies it, the stream stops in front of that event and reports a shortage, so that
//! consumers of large rows take turns.

use kingbus_base::budget::{Exhausted, Reservation, Share};

use crate::error::DecodeError;

/// Target size of one batch of output.
pub(crate) const OUT_BYTES: usize = 64 << 10;

/// Events up to this length need no reservation.
pub(super) const SMALL_EVENT_BYTES: usize = OUT_BYTES / 2;

/// An event and its lines usually take at most this many times the event's length.
pub(super) const EVENT_EXPANSION: usize = 3;

/// Memory that a stream may hold without counting against the budget: a batch, and an event of
/// ordinary size or a small compressed transaction.
const ALLOWANCE_BYTES: usize = 256 << 10;

/// A stream's reservation, and what it needs between calls besides its lines.
#[derive(Debug)]
pub(super) struct Memory {
    reservation: Reservation,
    pub(super) decompression_bytes: usize,
    /// For an event that is partly received or partly decoded.
    pub(super) event_bytes: usize,
    pub(super) shortage: Option<Exhausted>,
}

impl Memory {
    pub(super) fn new(share: &Share) -> Memory {
        Memory {
            reservation: share.reservation(ALLOWANCE_BYTES),
            decompression_bytes: 0,
            event_bytes: 0,
            shortage: None,
        }
    }

    /// Reserves `bytes` beyond what is held. Returns false if the stream must wait, and an error if
    /// that would be in vain.
    pub(super) fn reserve(&mut self, bytes: usize) -> Result<bool, DecodeError> {
        match self.reservation.resize(self.held_bytes() + bytes) {
            Ok(()) => Ok(true),
            Err(exhausted) if exhausted.is_permanent() => {
                Err(DecodeError::Memory(Box::new(exhausted)))
            }
            Err(exhausted) => {
                self.shortage = Some(exhausted);
                Ok(false)
            }
        }
    }

    /// Releases all but what is held and `out_bytes`.
    pub(super) fn release(&mut self, out_bytes: usize) {
        self.reservation.shrink_to(self.held_bytes() + out_bytes);
    }

    /// Whether it exceeds the allowance.
    pub(super) fn is_shared(&self) -> bool {
        self.reservation.is_counted()
    }

    fn held_bytes(&self) -> usize {
        self.decompression_bytes + self.event_bytes
    }
}
