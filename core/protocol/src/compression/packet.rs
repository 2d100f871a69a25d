//! Encodes and decodes compressed packets: a three-byte length, a sequence number, and the
//! three-byte uncompressed length (0 if the content is not compressed), followed by an arbitrary
//! slice of the packet stream.

use std::cell::RefCell;

use bytes::{Buf, BytesMut};
use libdeflater::{CompressionLvl, Compressor, Decompressor};
use zstd::bulk;
use zstd::zstd_safe::compress_bound;

use super::{Method, ZSTD_LEVEL_DEFAULT};

/// Length of a compressed packet's header.
pub const HEADER_LEN: usize = 7;

/// Shorter content is sent uncompressed (`MIN_COMPRESS_LENGTH`).
const COMPRESSED_BYTES_MIN: usize = 50;

/// Maximum input per compressed packet. Larger blocks barely compress better, and do not fit in the
/// CPU cache.
pub const BLOCK_BYTES_MAX: usize = 128 << 10;

/// Block size for high zstd levels, the same as MySQL's. Those levels are slow, and block other
/// clients on the same thread.
const SLOW_BLOCK_BYTES_MAX: usize = 16 << 10;
/// The lowest level that counts as slow.
const SLOW_LEVEL_MIN: u8 = 10;

/// Higher levels are for windows larger than any packet. Here they would only spend 200 ms
/// searching 16 KiB of repetitive data.
const ZSTD_LEVEL_MAX: u8 = 19;

/// Compresses about as well as zlib's level 6, which MySQL uses, in a third of the time.
const DEFLATE_LEVEL: i32 = 5;

// Scratch buffer and codec contexts. They keep no state between packets, so all connections of a
// thread share them.
thread_local! {
    static ROOM: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static DEFLATE: RefCell<Compressor> = {
        let level = CompressionLvl::new(DEFLATE_LEVEL).expect("a level of the library");
        RefCell::new(Compressor::new(level))
    };
    static INFLATE: RefCell<Decompressor> = RefCell::new(Decompressor::new());
    static ZSTD: RefCell<bulk::Compressor<'static>> = {
        let level = i32::from(ZSTD_LEVEL_DEFAULT);
        RefCell::new(bulk::Compressor::new(level).expect("a level of the library"))
    };
    static UNZSTD: RefCell<bulk::Decompressor<'static>> =
        RefCell::new(bulk::Decompressor::new().expect("no dictionary that could be wrong"));
}

impl Method {
    /// Returns the maximum input per compressed packet.
    pub fn block_bytes_max(self) -> usize {
        match self {
            Method::Zstd {
                level: SLOW_LEVEL_MIN..,
            } => SLOW_BLOCK_BYTES_MAX,
            Method::Zlib | Method::Zstd { .. } => BLOCK_BYTES_MAX,
        }
    }

    /// Compresses into `room` and returns the length; None if it does not fit.
    fn compress(self, plain: &[u8], room: &mut [u8]) -> Option<usize> {
        match self {
            Method::Zlib => DEFLATE.with_borrow_mut(|by| by.zlib_compress(plain, room).ok()),
            Method::Zstd { level } => ZSTD.with_borrow_mut(|by| {
                let set = by.set_compression_level(i32::from(level.min(ZSTD_LEVEL_MAX)));
                set.expect("levels are checked when they are agreed");
                let packed = by.compress_to_buffer(plain, room);
                Some(packed.expect("the buffer fits the longest"))
            }),
        }
    }

    /// Decompresses into `room`. Returns false if `packed` is malformed or does not fill it
    /// exactly.
    fn decompress(self, packed: &[u8], room: &mut [u8]) -> bool {
        let len = match self {
            Method::Zlib => INFLATE.with_borrow_mut(|by| by.zlib_decompress(packed, room).ok()),
            Method::Zstd { .. } => {
                UNZSTD.with_borrow_mut(|by| by.decompress_to_buffer(packed, room).ok())
            }
        };
        len == Some(room.len())
    }
}

/// Compresses `plain` into as many packets as needed and appends them to `out`. `seq` is the first
/// sequence number; it is incremented for each packet, and wraps.
pub fn pack(method: Method, seq: &mut u8, plain: &[u8], out: &mut Vec<u8>) {
    ROOM.with_borrow_mut(|room| {
        room.resize(compress_bound(BLOCK_BYTES_MAX), 0);
        for block in plain.chunks(method.block_bytes_max()) {
            pack_one(method, seq, block, room, out);
        }
    });
}

/// Like [`pack`], but writes a single packet, which may exceed the block size. Slow levels are not
/// used.
pub fn pack_long(method: Method, seq: &mut u8, plain: &[u8], out: &mut Vec<u8>) {
    let method = match method {
        Method::Zstd { level } => Method::Zstd {
            level: level.min(ZSTD_LEVEL_DEFAULT),
        },
        Method::Zlib => method,
    };
    pack_one(
        method,
        seq,
        plain,
        &mut vec![0; compress_bound(plain.len())],
        out,
    );
}

fn pack_one(method: Method, seq: &mut u8, block: &[u8], room: &mut [u8], out: &mut Vec<u8>) {
    assert!(block.len() < 1 << 24, "a length has three bytes");
    let packed = match block.len() {
        COMPRESSED_BYTES_MIN.. => method.compress(block, room),
        _ => None,
    };
    let (content, before) = match packed {
        Some(len) if len < block.len() => (&room[..len], block.len()),
        Some(_) | None => (block, 0),
    };
    let [len0, len1, len2, ..] = (content.len() as u32).to_le_bytes();
    let [before0, before1, before2, ..] = (before as u32).to_le_bytes();
    out.extend_from_slice(&[len0, len1, len2, *seq, before0, before1, before2]);
    out.extend_from_slice(content);
    *seq = seq.wrapping_add(1);
}

/// An invalid or unacceptable compressed stream. The error is fatal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecompressError {
    /// The compressed or the declared uncompressed length exceeds the limit.
    #[error("a compressed packet is longer than {limit} bytes")]
    TooLong {
        /// The limit in bytes.
        limit: usize,
    },
    /// The content does not decompress to the declared length.
    #[error("malformed compressed packet")]
    Malformed,
}

/// Consumes one compressed packet from `input` and appends its content to `plain`; None if it is
/// incomplete. Allocates nothing if either length exceeds `limit`.
pub fn unpack(
    method: Method,
    limit: usize,
    input: &mut BytesMut,
    plain: &mut BytesMut,
) -> Option<Result<(), DecompressError>> {
    let &[len0, len1, len2, _, before0, before1, before2] = input.first_chunk()?;
    let len = u32::from_le_bytes([len0, len1, len2, 0]) as usize;
    let before = u32::from_le_bytes([before0, before1, before2, 0]) as usize;
    if len.max(before) > limit {
        return Some(Err(DecompressError::TooLong { limit }));
    }
    let Some(content) = input.get(HEADER_LEN..HEADER_LEN + len) else {
        input.reserve(HEADER_LEN + len - input.len());
        return None;
    };
    if plain.is_empty() {
        // Do not keep a large allocation for small packets.
        *plain = BytesMut::with_capacity(len.max(before));
    }
    if before == 0 {
        plain.extend_from_slice(content);
    } else {
        let from = plain.len();
        plain.resize(from + before, 0);
        if !method.decompress(content, &mut plain[from..]) {
            plain.truncate(from);
            return Some(Err(DecompressError::Malformed));
        }
    }
    input.advance(HEADER_LEN + len);
    Some(Ok(()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const METHODS: [Method; 3] = [
        Method::Zlib,
        Method::Zstd { level: 1 },
        Method::Zstd { level: 22 },
    ];

    fn packed(method: Method, plain: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        pack(method, &mut 0, plain, &mut out);
        out
    }

    /// Decompresses a stream that arrives in fragments, cycling through these lengths.
    fn unpacked(method: Method, mut stream: &[u8], pieces: &[usize]) -> Vec<u8> {
        let (mut input, mut plain) = (BytesMut::new(), BytesMut::new());
        let mut all = Vec::new();
        for piece in pieces.iter().cycle() {
            while let Some(taken) = unpack(method, 1 << 20, &mut input, &mut plain) {
                taken.expect("well formed");
                all.extend_from_slice(&plain.split());
            }
            if stream.is_empty() {
                break;
            }
            let (now, later) = stream.split_at((*piece).min(stream.len()));
            input.extend_from_slice(now);
            stream = later;
        }
        assert!(input.is_empty(), "all is taken");
        all
    }

    #[test]
    fn short_and_random_content_is_sent_as_it_is() {
        let random: Vec<u8> = (0..200_u32)
            .flat_map(|n| n.wrapping_mul(0x9e37_79b9).rotate_left(n).to_le_bytes())
            .collect();
        for method in METHODS {
            for plain in [&[7; COMPRESSED_BYTES_MIN - 1][..], &random] {
                let len = plain.len() as u8;
                let expected = [&[len, (plain.len() >> 8) as u8, 0, 0, 0, 0, 0], plain].concat();
                assert_eq!(packed(method, plain), expected, "{method:?}");
            }
            let short = packed(method, &[7; COMPRESSED_BYTES_MIN]);
            assert!(short.len() < COMPRESSED_BYTES_MIN, "{method:?}");
            assert_eq!(short[4..7], [COMPRESSED_BYTES_MIN as u8, 0, 0]);
        }
    }

    #[test]
    fn long_content_is_split_into_consecutively_numbered_packets() {
        let plain: Vec<u8> = (0..3 * BLOCK_BYTES_MAX).map(|n| (n / 999) as u8).collect();
        for method in METHODS {
            let (mut seq, mut stream) = (254, Vec::new());
            pack(method, &mut seq, &plain, &mut stream);
            assert!(unpacked(method, &stream, &[5000]) == plain);
            let count = plain.len() / method.block_bytes_max();
            assert_eq!(seq, 254_u8.wrapping_add(count as u8));
            let second = HEADER_LEN + usize::from(stream[0]) + (usize::from(stream[1]) << 8);
            assert_eq!((stream[3], stream[second + 3]), (254, 255));
        }
    }

    #[test]
    fn what_is_too_long_is_refused_at_its_header() {
        for header in [
            [0xff, 0xff, 0xff, 0, 0, 0, 0],
            [9, 0, 0, 0, 0xff, 0xff, 0xff],
        ] {
            let (mut input, mut plain) = (BytesMut::from(&header[..]), BytesMut::new());
            let refused = unpack(Method::Zlib, 1000, &mut input, &mut plain);
            assert_eq!(refused, Some(Err(DecompressError::TooLong { limit: 1000 })));
            assert!(input.capacity() + plain.capacity() < 100);
        }
    }

    #[test]
    fn who_says_a_wrong_length_is_refused() {
        for method in METHODS {
            for wrong in [999_u16, 1001] {
                let mut stream = packed(method, &[0; 1000]);
                stream[4..6].copy_from_slice(&wrong.to_le_bytes());
                let (mut input, mut plain) = (BytesMut::from(&stream[..]), BytesMut::new());
                let refused = unpack(method, 1 << 20, &mut input, &mut plain);
                assert_eq!(refused, Some(Err(DecompressError::Malformed)), "{method:?}");
                assert!(plain.is_empty());
            }
        }
    }

    fn method() -> impl Strategy<Value = Method> {
        prop::sample::select(METHODS.to_vec())
    }

    proptest! {
        #[test]
        fn any_cut_of_the_stream_gives_the_same(
            method in method(),
            contents in prop::collection::vec((any::<u8>(), 0_usize..3000, any::<bool>()), 0..6),
            pieces in prop::collection::vec(1_usize..900, 1..20),
        ) {
            let (mut seq, mut stream, mut all) = (3, Vec::new(), Vec::new());
            for (byte, len, mixed) in contents {
                let step = usize::from(mixed);
                let plain: Vec<u8> = (0..len).map(|n| byte ^ (n * n * step) as u8).collect();
                pack(method, &mut seq, &plain, &mut stream);
                all.extend(plain);
            }
            prop_assert_eq!(unpacked(method, &stream, &pieces), all);
        }

        #[test]
        fn arbitrary_bytes_never_panic(
            method in method(),
            header in (0_u8..60, any::<u8>(), 0_u8..3),
            rest in prop::collection::vec(any::<u8>(), 0..80),
        ) {
            let (len, before, more) = header;
            let stream = [&[len, 0, 0, 1, before, more, 0], &rest[..]].concat();
            let (mut input, mut plain) = (BytesMut::from(&stream[..]), BytesMut::new());
            while let Some(Ok(())) = unpack(method, 1000, &mut input, &mut plain) {}
            prop_assert!(plain.len() <= 1000 * stream.len());
        }

        #[test]
        fn a_corrupt_packet_has_the_length_it_says_or_is_refused(
            method in method(),
            at in HEADER_LEN..300,
            byte: u8,
        ) {
            let text: String = (0..90).map(|n| format!("{n} {} ", n * n)).collect();
            let mut stream = packed(method, text.as_bytes());
            let at = at.min(stream.len() - 1);
            stream[at] = byte;
            let (mut input, mut plain) = (BytesMut::from(&stream[..]), BytesMut::new());
            let read = unpack(method, 1 << 20, &mut input, &mut plain);
            match read.expect("it is all there") {
                Ok(()) => prop_assert_eq!(plain.len(), text.len()),
                Err(error) => prop_assert_eq!(error, DecompressError::Malformed),
            }
        }
    }
}
