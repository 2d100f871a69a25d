//! Short events in packets that several clients are sent: put there once, and numbered for each of them.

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

/// The first so many packets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// Their bytes.
    pub bytes: usize,
    /// How many they are.
    pub packets: usize,
}

impl Extent {
    /// Bytes of their events.
    pub fn event_bytes(self) -> usize {
        self.bytes - self.packets * BEFORE_EVENT_LEN
    }
}

impl Packets {
    /// Takes, in place of what it had, as many of `events` as fit into `room` bytes, up to a long one or one
    /// that is cut. The first begins here; nothing is cut inside the 19-byte header of an event.
    pub fn fill(&mut self, events: &[u8], room: usize) {
        self.bytes.resize(room, 0);
        self.first = 0;
        self.all = Framer::new(self.first).whole_events(events, &mut self.bytes);
    }

    /// Whether whole short events of so many bytes begin here.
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

    /// All that there are.
    pub fn all(&self) -> Extent {
        self.all
    }

    /// Their bytes, with `first` as the first one's sequence number.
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

    /// The first ones, with `bytes` or just more.
    pub fn first_with(&self, bytes: usize) -> Extent {
        let mut first = Extent::default();
        while first.bytes < bytes.min(self.all.bytes) {
            first.bytes += packet_len(&self.bytes[first.bytes..]);
            first.packets += 1;
        }
        first
    }
}

/// Length of the packet that begins here, with its header.
fn packet_len(packet: &[u8]) -> usize {
    let payload = u32::from_le_bytes([packet[0], packet[1], packet[2], 0]);
    PACKET_HEADER_LEN + payload as usize
}
