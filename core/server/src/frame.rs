//! Frames events as MySQL packets (header, status byte, event), splitting those that exceed the
//! maximum packet size.

use kingbus_binlog::event::{Header, downgrade, event_len, kind};

use super::packets::Extent;
use super::semi_sync::{self, AckRequests};

/// Longest payload of one packet; a payload of this length is followed by another packet.
const PACKET_PAYLOAD_MAX: usize = 0xff_ffff;
/// Length of a packet's own header: 3 bytes of length, 1 of sequence number.
pub(super) const PACKET_HEADER_LEN: usize = 4;
/// Bytes before the event in a packet: the header and the status byte.
pub(super) const BEFORE_EVENT_LEN: usize = PACKET_HEADER_LEN + 1;
/// Status byte before each event of a dump: OK.
const STATUS_OK: u8 = 0;

/// Minimum free space in the output buffer: enough for the headers of one more packet.
pub const PACKETS_BUFFER_MIN: usize = 64;

/// Event fragments of at least this length are not copied.
pub const DIRECT_BYTES_MIN: usize = 16 << 10;

/// The result of framing events.
#[derive(Clone, Copy, Debug)]
pub struct Framed<'a> {
    /// Bytes written to the output buffer, to be sent first.
    pub filled: usize,
    /// To be sent unchanged right after the buffer, before anything else.
    pub direct: &'a [u8],
    /// Input for the next call. Framing is done when this and `direct` are empty.
    pub rest: &'a [u8],
}

impl Framed<'_> {
    /// Whether there is nothing left to do.
    pub fn is_done(&self) -> bool {
        self.direct.is_empty() && self.rest.is_empty()
    }
}

/// Frames a stream of events as packets. The stream may be split anywhere except inside a 19-byte
/// event header.
#[derive(Debug, Default)]
pub(super) struct Framer {
    /// Sequence number of the next packet.
    seq: u8,
    /// Remaining bytes of the current event.
    event_left: u64,
    /// Total length of the current event.
    event_len: usize,
    /// Remaining bytes of the current packet; 0 between events.
    packet_left: usize,
    /// The current packet is of full length, so another one has to follow it.
    packet_full: bool,
    /// Set for a semi-sync replica.
    asking: Option<AckRequests>,
    /// Set for a MariaDB client that has not asked for ANNOTATE_ROWS.
    pub(super) omits_annotations: bool,
    /// Remaining bytes of an omitted event.
    omitted_left: usize,
    /// Set for a MariaDB client that does not understand GTIDs.
    pub(super) downgrades: bool,
    /// What is sent in place of the current event.
    replacement: Option<Vec<u8>>,
}

impl Framer {
    /// Creates a framer whose first packet has sequence number `seq`.
    pub(super) fn new(seq: u8) -> Framer {
        Framer {
            seq,
            ..Framer::default()
        }
    }

    /// Creates a framer for a semi-sync replica, which may use compression.
    pub(super) fn semi_sync(seq: u8, compresses: bool) -> Framer {
        Framer {
            asking: Some(AckRequests::new(compresses)),
            ..Framer::new(seq)
        }
    }

    /// Whether the client acknowledges transactions.
    pub(super) fn is_semi_sync(&self) -> bool {
        self.asking.is_some()
    }

    /// Whether the client gets each event in a packet that is the same for all clients.
    pub(super) fn is_plain(&self) -> bool {
        !self.is_semi_sync() && !self.omits_annotations && !self.downgrades
    }

    /// Whether the last event is complete, so that something else may be sent.
    pub(super) fn between_events(&self) -> bool {
        self.event_left == 0 && !self.packet_full
    }

    /// Returns the length of the incomplete event, or 0 if there is none.
    pub(super) fn open_len(&self) -> usize {
        if self.event_left > 0 {
            self.event_len
        } else {
            0
        }
    }

    /// Returns the sequence number of the next packet. Valid between events.
    pub(super) fn seq(&self) -> u8 {
        match &self.asking {
            Some(asking) if asking.has_asked() => 1,
            Some(_) | None => self.seq,
        }
    }

    /// Sets the sequence number of the next packet.
    pub(super) fn number_from(&mut self, seq: u8) {
        assert!(
            self.between_events(),
            "an event's packets have consecutive sequence numbers"
        );
        self.seq = seq;
    }

    /// Whether the current compressed packet must end here for a semi-sync replica.
    pub(super) fn ends_block(&self) -> bool {
        let ends = self.asking.as_ref().is_some_and(AckRequests::ends_block);
        ends && self.between_events()
    }

    /// Records that the compressed packet was ended as [`ends_block`](Self::ends_block) required.
    pub(super) fn block_ended(&mut self) {
        if let Some(asking) = &mut self.asking {
            asking.block_ended();
        }
    }

    /// Whether all event bytes are copied to the output buffer, so that the last event of a
    /// compressed packet is known.
    fn copies_all(&self) -> bool {
        self.asking.as_ref().is_some_and(AckRequests::compresses)
    }

    /// Frames `events` into `room` until it is full or the next fragment is long enough to send
    /// directly.
    pub(super) fn frame<'a>(&mut self, mut events: &'a [u8], room: &mut [u8]) -> Framed<'a> {
        assert!(
            room.len() >= PACKETS_BUFFER_MIN,
            "the buffer has space for headers"
        );
        // Finish an event whose last fragment was sent directly.
        let mut filled = self.end(room);
        loop {
            if self.omits_annotations && self.event_left == 0 {
                events = self.skip_annotations(events);
            }
            let whole = self.whole_events(events, &mut room[filled..]);
            filled += whole.bytes;
            events = &events[whole.event_bytes()..];
            let left = &mut room[filled..];
            if events.is_empty() || left.len() < PACKETS_BUFFER_MIN || self.ends_block() {
                break;
            }
            if self.event_left == 0 {
                filled += self.begin(events, left);
            } else if self.packet_left == 0 {
                filled += self.open(self.event_left as usize, left);
            }
            let (piece, rest) = events.split_at(events.len().min(self.packet_left));
            if piece.len() >= DIRECT_BYTES_MIN && !self.copies_all() && self.replacement.is_none() {
                self.took(piece);
                return Framed {
                    filled,
                    direct: piece,
                    rest,
                };
            }
            let left = &mut room[filled..];
            // Leave space for an empty packet, which may have to follow an event that ends here.
            let piece = &piece[..piece.len().min(left.len() - PACKET_HEADER_LEN)];
            left[..piece.len()].copy_from_slice(match &self.replacement {
                Some(event) => &event[self.event_len - self.event_left as usize..][..piece.len()],
                None => piece,
            });
            self.took(piece);
            filled += piece.len();
            filled += self.end(&mut room[filled..]);
            events = &events[piece.len()..];
        }
        Framed {
            filled,
            direct: &[],
            rest: events,
        }
    }

    fn skip_annotations<'a>(&mut self, mut events: &'a [u8]) -> &'a [u8] {
        loop {
            let len = self.omitted_left.min(events.len());
            (events, self.omitted_left) = (&events[len..], self.omitted_left - len);
            match Header::parse(events) {
                Some(head) if head.kind == kind::ANNOTATE_ROWS => {
                    self.omitted_left = head.len as usize
                }
                Some(_) | None => return events,
            }
        }
    }

    /// Frames complete short events, one packet each. This is the common case, so it has its own
    /// loop.
    pub(super) fn whole_events(&mut self, mut events: &[u8], room: &mut [u8]) -> Extent {
        let mut filled = Extent::default();
        let between = self.between_events() && self.is_plain();
        while between && !events.is_empty() {
            let len = event_len(events);
            let packet = room.get_mut(filled.bytes..filled.bytes + BEFORE_EVENT_LEN + len);
            let (Some(packet), Some(event)) = (packet, events.get(..len)) else {
                break;
            };
            if len >= DIRECT_BYTES_MIN {
                break;
            }
            let head = ((len + 1) as u32 | u32::from(self.seq) << 24).to_le_bytes();
            packet[..PACKET_HEADER_LEN].copy_from_slice(&head);
            packet[PACKET_HEADER_LEN] = STATUS_OK;
            packet[BEFORE_EVENT_LEN..].copy_from_slice(event);
            self.seq = self.seq.wrapping_add(1);
            filled.bytes += BEFORE_EVENT_LEN + len;
            filled.packets += 1;
            events = &events[len..];
        }
        filled
    }

    /// Writes the prefix of the first event in `events` and returns its length.
    fn begin(&mut self, events: &[u8], room: &mut [u8]) -> usize {
        self.seq = self.seq();
        if self.downgrades {
            self.replacement = downgrade(events);
        }
        let before = match &mut self.asking {
            None => &[STATUS_OK][..],
            Some(asking) => &[STATUS_OK, semi_sync::MAGIC, u8::from(asking.asks(events))],
        };
        let len = event_len(events);
        let at = self.open(before.len() + len, room);
        room[at..at + before.len()].copy_from_slice(before);
        self.packet_left -= before.len();
        (self.event_len, self.event_left) = (len, len as u64);
        at + before.len()
    }

    /// Advances the sequence number past packets of whole events that were sent without this
    /// framer.
    pub(super) fn passed(&mut self, packets: usize) {
        assert!(self.between_events(), "no packet interrupts an event");
        self.seq = self.seq.wrapping_add(packets as u8);
    }

    /// Writes the empty packet that must follow an event ending exactly with a full packet. Returns
    /// the bytes written.
    fn end(&mut self, room: &mut [u8]) -> usize {
        if self.event_left > 0 || !self.packet_full {
            return 0;
        }
        assert!(self.packet_left == 0, "a full packet ends with its event");
        self.open(0, room)
    }

    /// Records that this fragment of the event was consumed.
    fn took(&mut self, piece: &[u8]) {
        self.packet_left -= piece.len();
        self.event_left -= piece.len() as u64;
    }

    /// Writes the header of a packet for the first part of `payload` bytes; returns its length.
    fn open(&mut self, payload: usize, room: &mut [u8]) -> usize {
        let len = payload.min(PACKET_PAYLOAD_MAX);
        let head = (len as u32 | u32::from(self.seq) << 24).to_le_bytes();
        room[..PACKET_HEADER_LEN].copy_from_slice(&head);
        self.seq = self.seq.wrapping_add(1);
        self.packet_left = len;
        self.packet_full = len == PACKET_PAYLOAD_MAX;
        PACKET_HEADER_LEN
    }
}
