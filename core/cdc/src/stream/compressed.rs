//! Decompresses a transaction block by block as it arrives, so that its size does not matter.

use std::fmt;

use kingbus_base::reader::Reader;
use kingbus_binlog::event::{Checksum, PayloadCompression, PayloadHeader};
use zstd::stream::raw::{DParameter, Decoder, InBuffer, Operation, OutBuffer};

use crate::error::DecodeError;

/// Log2 of the largest zstd window: 128 MiB.
const WINDOW_LOG_MAX: u32 = 27;

/// Memory of a zstd decoder besides its window.
const DECODER_BYTES: usize = 96 << 10;

/// Size of a block of output.
const OUTPUT_BYTES: usize = 16 << 10;

/// The unread part of a TRANSACTION_PAYLOAD event.
pub(super) struct Decompressor {
    /// None if the payload is not compressed.
    zstd: Option<Decoder<'static>>,
    /// The start of the payload, which arrived with the header.
    start: Vec<u8>,
    /// The length of the payload after that.
    unread_bytes: usize,
    /// The last block, which has been consumed up to `output_at`.
    output: Vec<u8>,
    output_at: usize,
    window_bytes: usize,
    /// The declared length of all events, and the length of the output so far.
    declared_bytes: usize,
    produced_bytes: usize,
}

impl Decompressor {
    /// Opens the event that starts with `prefix`.
    pub(super) fn new(prefix: &[u8], checksum: Checksum) -> Option<Decompressor> {
        let head = PayloadHeader::parse(prefix, checksum).ok()?;
        let payload_bytes = usize::try_from(head.payload_size).ok()?;
        let mut start = prefix.get(head.payload_offset..)?.to_vec();
        start.truncate(payload_bytes);
        let zstd = match head.compression {
            PayloadCompression::None => None,
            PayloadCompression::Zstd => {
                let mut decoder = Decoder::new().ok()?;
                decoder
                    .set_parameter(DParameter::WindowLogMax(WINDOW_LOG_MAX))
                    .ok()?;
                Some(decoder)
            }
            PayloadCompression::Other(_) => return None,
        };
        Some(Decompressor {
            window_bytes: zstd.as_ref().map_or(0, |_| window_bytes(&start)),
            zstd,
            unread_bytes: payload_bytes - start.len(),
            start,
            output: Vec::with_capacity(OUTPUT_BYTES),
            output_at: 0,
            declared_bytes: usize::try_from(head.uncompressed_size).ok()?,
            produced_bytes: 0,
        })
    }

    /// The decoder touches only as much of its window as it has output for.
    pub(super) fn memory_bytes(&self) -> usize {
        DECODER_BYTES
            + OUTPUT_BYTES
            + self
                .window_bytes
                .min(self.declared_bytes.max(self.produced_bytes))
    }

    /// Whether it can continue or finish without more of the payload.
    pub(super) fn has_more(&self) -> bool {
        self.unread_bytes == 0 || !self.output().is_empty() || !self.is_drained()
    }

    pub(super) fn is_finished(&self) -> bool {
        self.unread_bytes == 0 && self.is_drained()
    }

    pub(super) fn output(&self) -> &[u8] {
        &self.output[self.output_at..]
    }

    /// Discards all output but the last `len` bytes.
    pub(super) fn keep_output(&mut self, len: usize) {
        self.output_at = self.output.len() - len;
    }

    /// Replaces the output with the next block, consuming as much of `bytes` as that takes.
    pub(super) fn decompress(&mut self, bytes: &mut &[u8]) -> Result<(), DecodeError> {
        let input = match self.start.is_empty() {
            true => &bytes[..self.unread_bytes.min(bytes.len())],
            false => &self.start[..],
        };
        self.output.clear();
        self.output_at = 0;
        let consumed = match &mut self.zstd {
            Some(zstd) => {
                let mut input = InBuffer::around(input);
                zstd.run(&mut input, &mut OutBuffer::around(&mut self.output))
                    .map_err(|_| DecodeError::CorruptPayload)?;
                input.pos()
            }
            None => {
                self.output
                    .extend_from_slice(&input[..OUTPUT_BYTES.min(input.len())]);
                self.output.len()
            }
        };
        self.produced_bytes += self.output.len();
        if self.start.is_empty() {
            self.unread_bytes -= consumed;
            *bytes = &bytes[consumed..];
        } else {
            self.start.drain(..consumed);
        }
        Ok(())
    }

    /// After a full block, zstd may have more output for the input that it has already consumed.
    fn is_drained(&self) -> bool {
        self.start.is_empty() && self.output.len() < OUTPUT_BYTES
    }
}

/// Returns the window size in a zstd frame header (RFC 8878, 3.1.1.1), or the maximum if it has none.
fn window_bytes(frame: &[u8]) -> usize {
    const SINGLE_SEGMENT: u8 = 0x20;
    let max = 1 << WINDOW_LOG_MAX;
    match Reader::new(frame).array() {
        Some([0x28, 0xb5, 0x2f, 0xfd, flags, window]) if flags & SINGLE_SEGMENT == 0 => {
            let base = 1 << WINDOW_LOG_MAX.min(10 + u32::from(window >> 3));
            usize::min(max, base + base / 8 * usize::from(window & 7))
        }
        Some(_) | None => max,
    }
}

impl fmt::Debug for Decompressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Decompressor")
    }
}
