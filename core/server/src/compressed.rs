//! Compresses and decompresses a client's traffic, starting after the OK of the login.

use bytes::BytesMut;
use kingbus_base::budget::{Reservation, Share};
use kingbus_protocol::compression::{
    BLOCK_BYTES_MAX, DecompressError, Method, pack, pack_long, unpack,
};

use super::command::COMMAND_BYTES_MAX;

/// A long event is sent in about this many compressed packets, each limited to `LONG_BYTES_MAX`.
/// MySQL's client copies the partial event again for each packet.
const LONG_PACKETS: usize = 32;
const LONG_BYTES_MAX: usize = 8 << 20;

/// After a longer packet, the input buffer is replaced so that its memory is freed.
const INPUT_BYTES_KEPT: usize = 16 << 10;

/// The compressed packets of a client, in both directions.
#[derive(Debug)]
pub(super) struct CompressedStream {
    method: Method,
    /// Sequence number of the next compressed packet. After a flush, MySQL also uses it for the
    /// next inner packet.
    seq: u8,
    /// The received part of the next compressed packet.
    input: BytesMut,
    /// The buffered part of a long event.
    long: Vec<u8>,
    /// Covers `long` and the packet that is made of it.
    long_memory: Reservation,
}

impl CompressedStream {
    pub(super) fn new(method: Method, share: &Share) -> CompressedStream {
        CompressedStream {
            method,
            seq: 0,
            input: BytesMut::new(),
            long: Vec::new(),
            long_memory: share.reservation(0),
        }
    }

    pub(super) fn method(&self) -> Method {
        self.method
    }

    pub(super) fn seq(&self) -> u8 {
        self.seq
    }

    /// Sets the sequence number of the next compressed packet.
    pub(super) fn number_from(&mut self, seq: u8) {
        self.seq = seq;
    }

    /// Buffers bytes received from the client.
    pub(super) fn received(&mut self, bytes: &[u8]) {
        self.input.extend_from_slice(bytes);
    }

    /// Returns the received bytes that are not decompressed yet.
    pub(super) fn buffered_bytes(&self) -> usize {
        self.input.len()
    }

    /// Returns the decompressed length of the next packet, once its header has arrived.
    pub(super) fn next_bytes(&self) -> Option<usize> {
        let &[len0, len1, len2, _, plain0, plain1, plain2] = self.input.first_chunk()?;
        let len = u32::from_le_bytes([len0, len1, len2, 0]);
        Some(len.max(u32::from_le_bytes([plain0, plain1, plain2, 0])) as usize)
    }

    /// Decompresses the next packet into `plain`; None if it is incomplete.
    pub(super) fn unpack(&mut self, plain: &mut BytesMut) -> Option<Result<(), DecompressError>> {
        let &[_, _, _, seq] = self.input.first_chunk()?;
        let buffered = self.input.len();
        let unpacked = unpack(self.method, COMMAND_BYTES_MAX, &mut self.input, plain)?;
        if buffered - self.input.len() > INPUT_BYTES_KEPT {
            self.input = BytesMut::from(&self.input[..]);
        }
        self.seq = seq.wrapping_add(1);
        Some(unpacked)
    }

    /// Compresses these packets and appends them to `out`. They end inside an event of `open_len`
    /// bytes; if that event is long, some may be buffered until the next call.
    pub(super) fn pack(&mut self, packets: &[u8], open_len: usize, out: &mut Vec<u8>) {
        let wanted = LONG_BYTES_MAX.min(open_len / LONG_PACKETS);
        let memory_bytes = 2 * (wanted + BLOCK_BYTES_MAX);
        if wanted <= BLOCK_BYTES_MAX || !self.long_memory.resize_optional(memory_bytes) {
            if self.long.is_empty() {
                self.long_memory.shrink_to(0);
            }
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
