//! Frames dump events for a session, and handles protocol compression.

use kingbus_protocol::compression::Method;

use super::super::compressed::CompressedStream;
use super::super::errors;
use super::super::frame::Framed;
use super::{Phase, Session};

impl Session {
    /// Frames `events` as packets in `room`, which must have at least
    /// [`PACKETS_BUFFER_MIN`](crate::PACKETS_BUFFER_MIN) bytes. A packet is a 4-byte header, status
    /// byte 0, two more bytes for a semi-sync replica, and the event; it is split at 16 MiB - 1.
    ///
    /// Stops when the buffer is full, and before a long event fragment, which is not copied. Call
    /// it again with the rest until it is done. The stream may be split anywhere except inside a
    /// 19-byte event header. If no dump is running, the events are discarded.
    pub fn frame<'a>(&mut self, events: &'a [u8], room: &mut [u8]) -> Framed<'a> {
        // The client may have quit while these events were in flight.
        match self.phase {
            Phase::Dumping => self.framer.frame(events, room),
            Phase::Greeted
            | Phase::Routing(..)
            | Phase::Login(_)
            | Phase::Admitting { .. }
            | Phase::Commands
            | Phase::AwaitingReply(_)
            | Phase::Closed => Framed {
                filled: 0,
                direct: &[],
                rest: &[],
            },
        }
    }

    /// Returns the client's compression method. If set, the output of [`frame`](Self::frame) must
    /// go through [`pack`](Self::pack).
    pub fn compression(&self) -> Option<Method> {
        self.packed.as_ref().map(CompressedStream::method)
    }

    /// Appends these packets to `out`, compressed.
    ///
    /// # Panics
    /// When the client does not compress.
    pub fn pack(&mut self, packets: &[u8], out: &mut Vec<u8>) {
        let packed = self.packed.as_mut().expect("the client compresses");
        packed.pack(packets, self.framer.open_len(), out);
        if self.framer.ends_block() {
            packed.number_from(0);
            self.framer.block_ended();
        }
        if self.framer.between_events() {
            self.framer.number_from(packed.seq());
        }
    }

    /// Whether the framed packets must be compressed before more are framed, because the last event
    /// requests a semi-sync acknowledgement.
    pub fn ends_block(&self) -> bool {
        self.framer.ends_block()
    }

    /// Returns the sequence number of the dump's next packet if shared packets can be sent there:
    /// between events, and not to a semi-sync replica.
    pub fn next_event_seq(&self) -> Option<u8> {
        let dumps = matches!(self.phase, Phase::Dumping) && self.framer.between_events();
        (dumps && self.framer.is_plain()).then(|| self.framer.seq())
    }

    /// Records that this many [`Packets`](crate::Packets) were sent, numbered from
    /// [`next_event_seq`](Self::next_event_seq).
    pub fn passed(&mut self, packets: usize) {
        self.framer.passed(packets);
    }

    /// Decompresses the client's next packet into the input buffer; false if it is incomplete.
    pub(super) fn unpack(&mut self) -> bool {
        let next = self.packed.as_ref().and_then(CompressedStream::next_bytes);
        if let Err(exhausted) = self.reserve(next.unwrap_or(0)) {
            self.out_of_memory(&exhausted);
            return false;
        }
        let dumps = matches!(self.phase, Phase::Dumping);
        let unpacked = self.packed.as_mut().and_then(|packed| {
            let seq = packed.seq();
            let unpacked = packed.unpack(&mut self.input);
            if dumps {
                // Acknowledgements arrive asynchronously and do not advance the sequence number.
                packed.number_from(seq);
            }
            unpacked
        });
        match unpacked {
            None => false,
            Some(Ok(())) => true,
            Some(Err(error)) => {
                if !matches!(self.phase, Phase::Dumping) {
                    self.write(|writer| writer.error(&errors::decompression_failed()));
                }
                self.close(error.to_string());
                false
            }
        }
    }
}
