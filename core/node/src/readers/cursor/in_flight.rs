//! Tracks the entries in flight to a replica. They must be retained, because the replica may
//! request them again.

use std::collections::VecDeque;

use kingbus_base::types::Index;
use serde::Serialize;

use crate::config::REPLICA_DRAINED_BYTES;

/// Minimum number of bytes between two tracked entries.
const STEP_BYTES: u64 = 256 << 10;

/// Maximum number of tracked entries. A replica's credit keeps the actual number lower.
const ENTRIES_MAX: usize = 32;

/// The bytes in flight to a replica.
#[derive(Debug, Default, Serialize)]
pub(super) struct InFlight {
    sent: u64,
    drained: u64,
    /// A sample of the entries in flight, each with the number of bytes sent before it.
    entries: VecDeque<(Index, u64)>,
}

impl InFlight {
    /// Records that the next bytes sent belong to this entry.
    pub(super) fn at(&mut self, entry: Index) {
        let is_far = |last: &(Index, u64)| self.sent - last.1 >= STEP_BYTES;
        if self.entries.len() < ENTRIES_MAX && self.entries.back().is_none_or(is_far) {
            self.entries.push_back((entry, self.sent));
        }
    }

    pub(super) fn sent(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    pub(super) fn drained(&mut self, bytes: u64) {
        self.drained += bytes;
        let drained = self.drained;
        while self
            .entries
            .get(1)
            .is_some_and(|(_, before)| *before <= drained)
        {
            self.entries.pop_front();
        }
        if drained >= self.sent {
            self.entries.clear();
        }
    }

    /// Returns the first entry that may still be in flight. `at_end` means that nothing more is
    /// waiting to be sent, so the shell will not report the last drained bytes.
    pub(super) fn first(&self, at_end: bool) -> Option<Index> {
        let bytes = self.sent.saturating_sub(self.drained);
        let threshold = if at_end { REPLICA_DRAINED_BYTES } else { 1 };
        let (entry, _) = self.entries.front()?;
        (bytes >= threshold).then_some(*entry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_is_needed_until_its_bytes_have_left() {
        let mut in_flight = InFlight::default();
        for entry in 1..=12 {
            in_flight.at(Index(entry));
            in_flight.sent(STEP_BYTES / 2);
        }
        assert_eq!(in_flight.first(true), Some(Index(1)));
        in_flight.drained(STEP_BYTES);
        assert_eq!(in_flight.first(true), Some(Index(3)));
        in_flight.drained(4 * STEP_BYTES);
        // The shell does not report so few bytes when nothing follows them.
        assert_eq!(
            (in_flight.first(false), in_flight.first(true)),
            (Some(Index(11)), None)
        );
        in_flight.drained(STEP_BYTES);
        assert_eq!(in_flight.first(false), None);
        in_flight.at(Index(13));
        in_flight.sent(1);
        assert_eq!(in_flight.first(false), Some(Index(13)));
    }
}
