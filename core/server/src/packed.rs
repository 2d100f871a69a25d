//! What a client sends and gets that has chosen compression, from the login's OK on.

use bytes::BytesMut;
use kingbus_protocol::compression::{
    BLOCK_BYTES_MAX, Method, PackedError, pack, pack_long, unpack,
};

use super::command::COMMAND_BYTES_MAX;

/// A long event goes in about so many compressed packets, of at most this length. MySQL's client copies all
/// that it has of an event for each of them.
const LONG_PACKETS: usize = 32;
const LONG_BYTES_MAX: usize = 8 << 20;

/// The compressed packets of a client, in both directions.
#[derive(Debug)]
pub(super) struct Packed {
    method: Method,
    /// Number of the next one. A MySQL server takes it for the next packet in it, too, once it has sent all
    /// that it had.
    seq: u8,
    /// What has come of the next one.
    input: BytesMut,
    /// What is gathered of a long event.
    long: Vec<u8>,
}

impl Packed {
    pub(super) fn new(method: Method) -> Packed {
        Packed {
            method,
            seq: 0,
            input: BytesMut::new(),
            long: Vec::new(),
        }
    }

    pub(super) fn method(&self) -> Method {
        self.method
    }

    pub(super) fn seq(&self) -> u8 {
        self.seq
    }

    /// The next one has this number, whatever the last one had.
    pub(super) fn number_from(&mut self, seq: u8) {
        self.seq = seq;
    }

    /// Takes bytes of the client.
    pub(super) fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Appends what is in the next one to `plain`; None when it is not all there.
    pub(super) fn unpack(&mut self, plain: &mut BytesMut) -> Option<Result<(), PackedError>> {
        let &[_, _, _, seq] = self.input.first_chunk()?;
        let unpacked = unpack(self.method, COMMAND_BYTES_MAX, &mut self.input, plain)?;
        self.seq = seq.wrapping_add(1);
        Some(unpacked)
    }

    /// Appends these packets to `out`, compressed. They end inside of an event of `open_len` bytes; if that
    /// is long, some of them may wait for the next call.
    pub(super) fn pack(&mut self, packets: &[u8], open_len: usize, out: &mut Vec<u8>) {
        let wanted = LONG_BYTES_MAX.min(open_len / LONG_PACKETS);
        if wanted <= BLOCK_BYTES_MAX {
            self.pack_gathered(out);
            return pack(self.method, &mut self.seq, packets, out);
        }
        for block in packets.chunks(BLOCK_BYTES_MAX) {
            self.long
                .reserve_exact((wanted + BLOCK_BYTES_MAX).saturating_sub(self.long.len()));
            self.long.extend_from_slice(block);
            if self.long.len() >= wanted {
                self.pack_gathered(out);
            }
        }
    }

    fn pack_gathered(&mut self, out: &mut Vec<u8>) {
        if !self.long.is_empty() {
            pack_long(
                self.method,
                &mut self.seq,
                &std::mem::take(&mut self.long),
                out,
            );
        }
    }
}
