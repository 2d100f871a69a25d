//! What is in the client's packets: the events of a dump, and all that is compressed.

use kingbus_protocol::compression::Method;

use super::super::frame::Framed;
use super::super::packed::Packed;
use super::super::refusal;
use super::{Phase, Session};

impl Session {
    /// Puts `events` into packets in `room`, which has at least
    /// [`PACKETS_ROOM_MIN`](crate::PACKETS_ROOM_MIN) bytes: 4 bytes of header, status byte 0, the
    /// event (for a semi-synchronous replica two bytes are before it); split after 16 MiB - 1. Stops when
    /// there is no more room, and before a long piece of an event, which is not copied. To be called with
    /// what is left until it is done. The stream of events may be cut anywhere but inside the 19-byte header
    /// of one. When no dump runs (any more), nothing is filled, and nothing left.
    pub fn frame<'a>(&mut self, events: &'a [u8], room: &mut [u8]) -> Framed<'a> {
        // The client may have quit while these were on their way.
        match self.phase {
            Phase::Dumping => self.framer.frame(events, room),
            Phase::Greeted
            | Phase::Login(_)
            | Phase::Entering { .. }
            | Phase::Commands
            | Phase::Asking(_)
            | Phase::Closed => Framed {
                filled: 0,
                direct: &[],
                rest: &[],
            },
        }
    }

    /// How the client compresses. What [`frame`](Self::frame) makes goes to it through [`pack`](Self::pack).
    pub fn compression(&self) -> Option<Method> {
        self.packed.as_ref().map(Packed::method)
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

    /// Whether what was framed is to be packed before more is: the last event asks a semi-synchronous replica
    /// for its answer.
    pub fn ends_block(&self) -> bool {
        self.framer.ends_block()
    }

    /// Sequence number of the dump's next packet, if an event begins there and is put into it as for others:
    /// not for a semi-synchronous replica.
    pub fn next_event_seq(&self) -> Option<u8> {
        let dumps = matches!(self.phase, Phase::Dumping) && self.framer.between_events();
        (dumps && !self.framer.is_semi_sync()).then(|| self.framer.seq())
    }

    /// So many [`Packets`](crate::Packets) go to the client, the first with the number
    /// [`next_event_seq`](Self::next_event_seq).
    pub fn passed(&mut self, packets: usize) {
        self.framer.passed(packets);
    }

    /// Adds what is in the client's next compressed packet to the input; false when it is not all there.
    pub(super) fn unpack(&mut self) -> bool {
        if matches!(self.phase, Phase::Closed) {
            // Nobody would take it off the input again.
            return false;
        }
        let dumps = matches!(self.phase, Phase::Dumping);
        let unpacked = self.packed.as_mut().and_then(|packed| {
            let seq = packed.seq();
            let unpacked = packed.unpack(&mut self.input);
            if dumps {
                // Acknowledgements come whenever they do, and do not count.
                packed.number_from(seq);
            }
            unpacked
        });
        match unpacked {
            None => false,
            Some(Ok(())) => true,
            Some(Err(error)) => {
                if !matches!(self.phase, Phase::Dumping) {
                    self.write(|writer| writer.error(&refusal::not_uncompressed()));
                }
                self.close(error.to_string());
                false
            }
        }
    }
}
