//! Frames short events once for several clients, and renumbers the packets for each client.

use kingbus_binlog::event::event_len;

use super::frame::{BEFORE_EVENT_LEN, DIRECT_BYTES_MIN, Framer, PACKET_HEADER_LEN};

/// Whole short events, each in a packet of its own.
#[derive(Debug, Default)]
pub struct Packets {
    bytes: Vec<u8>,
    all: Extent,
    /// Sequence number of the first one.
    first: u8,
}

/// The size of a prefix of the packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    pub bytes: usize,
    pub packets: usize,
}

impl Extent {
    /// Returns the bytes of the events, without framing.
    pub fn event_bytes(self) -> usize {
        self.bytes - self.packets * BEFORE_EVENT_LEN
    }
}

impl Packets {
    /// Replaces the contents with as many `events` as fit into `room` bytes, stopping at a long or
    /// incomplete one. `events` must start at an event boundary and must not end inside a 19-byte
    /// header.
    pub fn fill(&mut self, events: &[u8], room: usize) {
        self.bytes.resize(room, 0);
        self.first = 0;
        self.all = Framer::new(self.first).whole_events(events, &mut self.bytes);
    }

    /// Whether `events` starts with at least `bytes` of complete short events.
    pub fn are_in(events: &[u8], bytes: usize) -> bool {
        let mut at = 0;
        while at < bytes.min(events.len()) {
            let len = event_len(&events[at..]);
            if len >= DIRECT_BYTES_MIN || at + len > events.len() {
                return false;
            }
            at += len;
        }
        at >= bytes
    }

    /// Returns the size of all packets.
    pub fn all(&self) -> Extent {
        self.all
    }

    /// Returns the packets, renumbered to start at sequence number `first`.
    pub fn numbered_from(&mut self, first: u8) -> &[u8] {
        let by = first.wrapping_sub(self.first);
        let mut at = 0;
        while by != 0 && at < self.all.bytes {
            let header = &mut self.bytes[at..at + PACKET_HEADER_LEN];
            header[3] = header[3].wrapping_add(by);
            at += packet_len(header);
        }
        self.first = first;
        &self.bytes[..self.all.bytes]
    }

    /// Returns the shortest prefix of at least `bytes`, or all packets if they are shorter.
    pub fn prefix_of(&self, bytes: usize) -> Extent {
        let mut first = Extent::default();
        while first.bytes < bytes.min(self.all.bytes) {
            first.bytes += packet_len(&self.bytes[first.bytes..]);
            first.packets += 1;
        }
        first
    }
}

/// Returns the length of the first packet, including its header.
fn packet_len(packet: &[u8]) -> usize {
    let payload = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]);
    PACKET_HEADER_LEN + payload as usize
}
