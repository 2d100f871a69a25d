//! Defines the on-disk format of segment files and their records.
//!
//! ```text
//! segment header, 64 bytes, little endian            record header, 64 bytes, little endian
//!   0  magic "KINGBUS", LF                             0  body length   u32  bytes
//!   8  version      u32  2                             4  kind          u8   1 entry, 2 hard state,
//!  12  reserved     u32                                                      3 beginning, 4 seal,
//!                                                                            5 padding
//!  16  cluster      16 bytes, its UUID                 5  entry type    u8   Raft's
//!  32  stream       u64  0                             6  reserved      u16
//!  40  segment      u64                                8  segment       u64
//!  48  first index  u64                               16  term          u64  (hard state: the term)
//!  56  disk         u32                               24  index         u64  (hard state: the vote)
//!  60  CRC32C of bytes 0..60                          32  commit        u64  known when written
//!                                                     40  durable / 8   u32  offset in this segment
//!                                                     44  opening       u32  the writer's nonce
//!                                                     48  CRC32C of the body
//!                                                     52  header CRC of the previous record
//!                                                     56  offset / 8    u32  of the record, in its file
//!                                                     60  CRC32C of bytes 0..60
//! ```
//!
//! Records start at multiples of 8 bytes. Each stores its segment and offset, so that stale data in
//! a recycled file and misdirected reads or writes are never accepted as records. Each also stores
//! the checksum of the previous header (the segment's, for the first record), so that data left
//! after a torn record never chains to the record written in its place. That holds even if the new
//! record is otherwise identical, because of `opening`, a random nonce that each process picks when
//! it opens the log. `durable` is the end of what was known to be on disk when the record was
//! created: a bad record before that offset is corruption, never a torn tail.
//!
//! ```text
//! .. short | padding | header | long body              | padding | next ..
//!          ^ any multiple of 8  ^ block boundary                   ^ block boundary
//! ```
//!
//! The body of padding is zeros. Segments of version 1 have no padding.

use bytes::{BufMut, Bytes, BytesMut};
use kingbus_base::checksum::crc32c;
use kingbus_base::reader::Reader;
use kingbus_base::types::{DiskId, Index, SegmentId, Term};
use kingbus_base::version::Unreadable;
use kingbus_binlog::gtid::Uuid;

use crate::chunk::BODY_BYTES_MAX;

/// Length of a segment's header, and the offset of its first record.
pub const SEGMENT_HEADER_LEN: u64 = 64;

/// Length of a record's header, in bytes.
pub const RECORD_HEADER_LEN: u64 = 64;

/// Records start at multiples of this.
pub const ALIGNMENT: u64 = 8;

const MAGIC: &[u8; 8] = b"KINGBUS\n";
const SEGMENT_VERSION: u32 = 2;

/// The oldest supported version, which had no padding.
const SEGMENT_VERSION_MIN: u32 = 1;

/// [`Kind::LogStart`].
const KIND_OF_ANY_LENGTH: u8 = 3;

/// The entry type that marks padding or a seal written by a repair over other records.
pub(super) const PATCHED: u8 = 1;

/// CRC-32C's polynomial, with its bits reversed.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// The type of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A Raft entry; the body is its data.
    Entry,
    /// Term (in `term`) and vote (in `index`); no body.
    HardState,
    /// The start of the log; the body is a [`LogStart`](super::LogStart).
    LogStart,
    /// The end of a segment; no body.
    Seal,
    /// Filler up to a block boundary; the body is zeros.
    Padding,
}

/// A record's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordHeader {
    /// Length of the body, in bytes.
    pub len: u32,
    pub kind: Kind,
    /// Raft's entry type. In other records: 1 if a repair wrote them, otherwise 0.
    pub entry_type: u8,
    /// The segment it was written to.
    pub segment: SegmentId,
    pub term: Term,
    /// The entry's index, or the vote in a hard state.
    pub index: Index,
    /// Commit index known when it was written.
    pub commit: Index,
    /// End of the durable part of this segment when the record was created.
    pub durable: u64,
    /// A random nonce that the writing process picked when it opened the log.
    pub opening: u32,
    /// CRC32C of the body.
    pub body_crc: u32,
    /// The checksum of the previous header.
    pub previous: u32,
    /// The record's offset in its segment.
    pub offset: u64,
}

impl RecordHeader {
    pub fn encode(&self) -> [u8; RECORD_HEADER_LEN as usize] {
        let mut bytes = [0; RECORD_HEADER_LEN as usize];
        let mut out = &mut bytes[..];
        out.put_u32_le(self.len);
        out.put_u8(match self.kind {
            Kind::Entry => 1,
            Kind::HardState => 2,
            Kind::LogStart => 3,
            Kind::Seal => 4,
            Kind::Padding => 5,
        });
        out.put_u8(self.entry_type);
        out.put_u16_le(0);
        out.put_u64_le(self.segment.0);
        out.put_u64_le(self.term.0);
        out.put_u64_le(self.index.0);
        out.put_u64_le(self.commit.0);
        out.put_u32_le(place(self.durable));
        out.put_u32_le(self.opening);
        out.put_u32_le(self.body_crc);
        out.put_u32_le(self.previous);
        out.put_u32_le(place(self.offset));
        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Parses a header; None if its checksum or values are invalid.
    pub fn parse(bytes: &[u8]) -> Option<RecordHeader> {
        let bytes = bytes.get(..RECORD_HEADER_LEN as usize)?;
        let mut reader = Reader::new(bytes);
        let len = reader.u32()?;
        let kind = match reader.u8()? {
            1 => Kind::Entry,
            2 => Kind::HardState,
            3 => Kind::LogStart,
            4 => Kind::Seal,
            5 => Kind::Padding,
            _ => return None,
        };
        let entry_type = reader.u8()?;
        reader.u16()?;
        let header = RecordHeader {
            len,
            kind,
            entry_type,
            segment: SegmentId(reader.u64()?),
            term: Term(reader.u64()?),
            index: Index(reader.u64()?),
            commit: Index(reader.u64()?),
            durable: u64::from(reader.u32()?) * ALIGNMENT,
            opening: reader.u32()?,
            body_crc: reader.u32()?,
            previous: reader.u32()?,
            offset: u64::from(reader.u32()?) * ALIGNMENT,
        };
        let crc_right = header_crc(bytes) == crc32c::crc32c(&bytes[..60]);
        let len_possible = kind == Kind::LogStart || len as usize <= BODY_BYTES_MAX;
        (crc_right && len_possible).then_some(header)
    }

    /// Returns the header's checksum.
    pub(super) fn crc(&self) -> u32 {
        header_crc(&self.encode())
    }

    /// Returns the header with the unique `opening` that gives it this checksum. A CRC is linear,
    /// so running the difference backwards over the 16 bytes from `opening` onward yields the
    /// required change.
    pub(super) fn with_crc(mut self, crc: u32) -> RecordHeader {
        self.opening ^= (0..16 * 8).fold(self.crc() ^ crc, |bits, _| match bits >> 31 {
            0 => bits << 1,
            _ => (bits ^ POLYNOMIAL) << 1 | 1,
        });
        assert_eq!(self.crc(), crc, "32 free bits give any checksum");
        self
    }

    /// Returns the record's length, including header and alignment.
    pub fn record_len(&self) -> u64 {
        record_len(self.len as usize)
    }

    /// Whether `body` matches the header's length and checksum.
    pub fn body_is(&self, body: &[u8]) -> bool {
        body.len() == self.len as usize && crc32c(body) == self.body_crc
    }
}

/// Detects a valid, correctly chained header of a kind that only a newer binary supports. Returns
/// None for anything else.
pub(super) fn unknown_kind(bytes: &[u8], place: (SegmentId, u64, u32)) -> Option<Unreadable> {
    let mut bytes: [u8; RECORD_HEADER_LEN as usize] = bytes.try_into().ok()?;
    if header_crc(&bytes) != crc32c::crc32c(&bytes[..60]) {
        return None;
    }
    // The fields are the same for all kinds.
    let kind = std::mem::replace(&mut bytes[4], KIND_OF_ANY_LENGTH);
    let crc = crc32c::crc32c(&bytes[..60]);
    bytes[60..].copy_from_slice(&crc.to_le_bytes());
    let header = RecordHeader::parse(&bytes)?;
    let is_here = (header.segment, header.offset, header.previous) == place;
    let what = format!("unknown record type {kind}");
    is_here.then_some(Unreadable::Later(what))
}

/// An offset in a segment, where a record begins or ends.
fn place(offset: u64) -> u32 {
    assert!(offset.is_multiple_of(ALIGNMENT), "records are aligned");
    u32::try_from(offset / ALIGNMENT).expect("a segment is at most 32 GiB long")
}

/// Returns the checksum stored at the end of a 64-byte segment or record header.
pub(crate) fn header_crc(header: &[u8]) -> u32 {
    u32::from_le_bytes([header[60], header[61], header[62], header[63]])
}

/// Length of a record with a body of `len` bytes, padding included.
pub fn record_len(len: usize) -> u64 {
    (RECORD_HEADER_LEN + len as u64).next_multiple_of(ALIGNMENT)
}

/// A segment's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentHeader {
    pub cluster: Uuid,
    pub segment: SegmentId,
    /// The first index that may be in it.
    pub first_index: Index,
    /// The disk ID, the same in all segments of a log.
    pub disk: DiskId,
}

impl SegmentHeader {
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(SEGMENT_HEADER_LEN as usize);
        out.extend_from_slice(MAGIC);
        out.put_u32_le(SEGMENT_VERSION);
        out.put_u32_le(0);
        out.extend_from_slice(&self.cluster.0);
        out.put_u64_le(0);
        out.put_u64_le(self.segment.0);
        out.put_u64_le(self.first_index.0);
        out.put_u32_le(DiskId::number(Some(self.disk)));
        let crc = crc32c::crc32c(&out);
        out.put_u32_le(crc);
        out.freeze()
    }

    /// Parses a header. The magic number and the checksum are the same in every version.
    pub fn parse(bytes: &[u8]) -> Result<SegmentHeader, Unreadable> {
        let Some(bytes) = bytes.get(..SEGMENT_HEADER_LEN as usize) else {
            return Err("truncated segment header".into());
        };
        if &bytes[..8] != MAGIC {
            return Err("not a kingbus segment".into());
        }
        let mut reader = Reader::new(&bytes[8..]);
        let mut word = || reader.u32().unwrap_or_default();
        let (version, _) = (word(), word());
        if header_crc(bytes) != crc32c::crc32c(&bytes[..60]) {
            return Err("segment header checksum mismatch".into());
        }
        if !(SEGMENT_VERSION_MIN..=SEGMENT_VERSION).contains(&version) {
            return Err(Unreadable::later("a segment", version, SEGMENT_VERSION));
        }
        let mut cluster = [0; 16];
        cluster.copy_from_slice(&bytes[16..32]);
        let mut reader = Reader::new(&bytes[40..]);
        let mut word = || reader.u64().unwrap_or_default();
        let (segment, first_index) = (SegmentId(word()), Index(word()));
        let disk = reader.u32().and_then(DiskId::new);
        Ok(SegmentHeader {
            cluster: Uuid(cluster),
            segment,
            first_index,
            disk: disk.ok_or("segment header has no disk ID")?,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn header() -> RecordHeader {
        RecordHeader {
            len: 3,
            kind: Kind::Entry,
            entry_type: 0,
            segment: SegmentId(7),
            term: Term(2),
            index: Index(9),
            commit: Index(8),
            durable: 4096,
            opening: 11,
            body_crc: crc32c::crc32c(b"abc"),
            previous: 5,
            offset: 8192,
        }
    }

    #[test]
    fn record_header_reads_back() {
        let header = header();
        assert_eq!(RecordHeader::parse(&header.encode()), Some(header));
        assert!(header.body_is(b"abc"));
        assert!(!header.body_is(b"abd"));
        assert_eq!(header.record_len(), 72);
    }

    #[test]
    fn segment_header_reads_back() {
        let (cluster, segment) = (Uuid([3; 16]), SegmentId(5));
        let header = SegmentHeader {
            cluster,
            segment,
            first_index: Index(17),
            disk: DiskId::of_random(4),
        };
        assert_eq!(SegmentHeader::parse(&header.encode()), Ok(header));
    }

    proptest! {
        #[test]
        fn no_flipped_bit_of_a_record_header_goes_unseen(bit in 0usize..64 * 8) {
            let mut bytes = header().encode();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert_eq!(RecordHeader::parse(&bytes), None);
        }

        #[test]
        fn no_flipped_bit_of_a_segment_header_goes_unseen(bit in 0usize..64 * 8) {
            let header = SegmentHeader {
                cluster: Uuid([1; 16]),
                segment: SegmentId(1),
                first_index: Index(1),
                disk: DiskId::of_random(9),
            };
            let mut bytes = header.encode().to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            prop_assert!(SegmentHeader::parse(&bytes).is_err());
        }
    }
}
