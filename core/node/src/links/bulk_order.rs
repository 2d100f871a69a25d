//! Keeps a stream's short appends from overtaking those on the bulk connection. The follower would
//! reject them, and everything in flight would be sent again.

use kingbus_base::types::Index;

use crate::envelope::Envelope;

/// Tracks one stream's appends on the bulk connection to one follower. A heartbeat's commit index
/// never exceeds what its receiver has acknowledged, so the outgoing messages tell what has
/// arrived.
#[derive(Debug, Default)]
pub struct BulkOrder {
    term: u64,
    arrived: Index,
    /// The last entry of the last long append.
    long: Index,
    /// The last entry sent on the bulk connection: by now, and by each of the last three
    /// heartbeats.
    sent: [Index; 4],
}

impl BulkOrder {
    /// Takes note of any outgoing message.
    pub fn observe(&mut self, envelope: &Envelope) {
        if envelope.term() > self.term && envelope.has_leader_message() {
            *self = BulkOrder {
                term: envelope.term(),
                ..BulkOrder::default()
            };
        }
        if let Some(commit) = envelope.heartbeat_commit() {
            self.arrived = commit;
            self.sent.copy_within(..3, 1);
        }
    }

    /// Records an append on the bulk connection that ends with the entry `last`.
    pub fn sent(&mut self, last: Index, is_long: bool) {
        self.sent[0] = last;
        if is_long {
            self.long = last;
        }
    }

    /// Whether the long appends have arrived, and the short ones after them are not queueing.
    pub fn is_clear(&self) -> bool {
        self.long.max(self.sent[3]) <= self.arrived
    }
}
