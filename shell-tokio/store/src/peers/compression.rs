//! Compresses frames between nodes.
//!
//! A compressed frame has one part: `tag u8 | length u32 | zstd`. It holds a whole frame of that length,
//! checksums included. All those of a connection are pieces of one zstd stream, so that a small transaction
//! can refer to those before it.

use std::io::{self, Write as _};

use bytes::{Buf as _, Bytes};
use zstd::stream::raw::{CParameter, DParameter, Decoder, InBuffer, Operation as _, OutBuffer};
use zstd::stream::write::Encoder;

use super::frame::{FRAME_BYTES_MAX, Outgoing};
use super::tag;

/// Commits wait for it, so speed comes first.
const LEVEL: i32 = 1;

/// Both ends keep a history of 512 KiB.
const WINDOW_LOG: u32 = 19;

/// A longer frame is sent as it is, because compression might make it exceed the limit.
pub(super) const BYTES_MAX: usize = FRAME_BYTES_MAX / 2;

/// It allocates nothing until it is used.
#[derive(Default)]
pub(super) struct Compressor(Option<Encoder<'static, Vec<u8>>>);

#[derive(Default)]
pub(super) struct Decompressor(Option<Decoder<'static>>);

impl Compressor {
    /// Returns the part of a compressed frame.
    pub(super) fn compress(&mut self, frame: &Outgoing) -> io::Result<Bytes> {
        let encoder = match &mut self.0 {
            Some(encoder) => encoder,
            None => {
                let mut encoder = Encoder::new(Vec::new(), LEVEL)?;
                encoder.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
                self.0.insert(encoder)
            }
        };
        let len: usize = frame.parts().map(Bytes::len).sum();
        encoder.get_mut().push(tag::COMPRESSED);
        encoder.get_mut().extend((len as u32).to_le_bytes());
        for part in frame.parts() {
            encoder.write_all(part)?;
        }
        encoder.flush()?;
        Ok(std::mem::take(encoder.get_mut()).into())
    }
}

impl Decompressor {
    /// Returns the frame inside a compressed one.
    pub(super) fn decompress(&mut self, mut part: &[u8]) -> io::Result<Vec<u8>> {
        let decoder = match &mut self.0 {
            Some(decoder) => decoder,
            None => {
                let mut decoder = Decoder::new()?;
                decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
                self.0.insert(decoder)
            }
        };
        let _tag = part.try_get_u8()?;
        let len = part.try_get_u32_le()? as usize;
        // The extra byte reveals a frame that is longer than it claims.
        let mut frame = Vec::with_capacity(len.min(FRAME_BYTES_MAX) + 1);
        let mut input = InBuffer::around(part);
        decoder.run(&mut input, &mut OutBuffer::around(&mut frame))?;
        if input.pos() != part.len() || frame.len() != len {
            let text = "a compressed frame has the wrong length";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        Ok(frame)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a frame that does not repeat itself.
    fn frame(words: u32) -> Outgoing {
        let noise = (0..words).flat_map(|n| crc32c::crc32c(n.to_string().as_bytes()).to_le_bytes());
        let mut frame = Outgoing::default();
        frame.frame(noise.collect(), Vec::new());
        frame
    }

    #[test]
    fn frames_read_back_and_refer_to_earlier_ones() {
        let mut compressor = Compressor::default();
        let mut decompressor = Decompressor::default();
        let lengths = [100, 100, 1 << 20, 0].map(|words| {
            let frame = frame(words);
            let part = compressor.compress(&frame).expect("compressed");
            let read = decompressor.decompress(&part).expect("decompressed");
            assert!(read.iter().eq(frame.parts().flatten()));
            part.len()
        });
        assert!(lengths[0] > 400 && lengths[1] < 40, "{lengths:?}");
    }

    #[test]
    fn wrong_length_is_refused() {
        let part = Compressor::default().compress(&frame(100));
        let mut part = part.expect("compressed").to_vec();
        for (len, is_right) in [(0, false), (419, false), (420, true), (u32::MAX, false)] {
            part[1..5].copy_from_slice(&len.to_le_bytes());
            assert_eq!(Decompressor::default().decompress(&part).is_ok(), is_right);
        }
    }
}
