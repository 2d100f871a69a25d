//! Keeps the last record of each key of a topic in a hash table on temporary storage.
//!
//! A key is in the bucket that the low bits of its digest select. When one is full, each bucket is split in
//! two, so the table grows in place. It takes 45 to 90 bytes for each key, and no memory.

use std::io;

use sha2::{Digest as _, Sha256};

use super::writer::Writer;

const SLOT_BYTES: usize = 32;
const BUCKET_BYTES: usize = 4_096;
/// Enough for about 20 billion keys.
const BUCKETS_MAX: u64 = 1 << 28;

pub(super) const SENT: i64 = i64::MAX;

/// Temporary storage. Only what has been written is read.
pub trait Scratch: Send {
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()>;
    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()>;
}

pub(super) struct Index {
    scratch: Box<dyn Scratch>,
    /// A power of two, or 0 until it is first used.
    buckets: u64,
}

/// Identifies a key in a partition.
#[derive(Clone, Copy)]
pub(super) struct Digest([u8; 14]);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// [`SENT`] if a record with its key has passed the filter.
    pub(super) offset: i64,
    /// The hash of its row. `None` if the record is no row of the table.
    pub(super) row: Option<u64>,
    pub(super) writer: Writer,
    /// Whether it holds a row that the table is not known to have.
    pub(super) is_leftover: bool,
}

/// Where a key's entry is, or would be.
pub(super) struct Slot {
    digest: Digest,
    offset: u64,
    pub(super) entry: Option<Entry>,
}

impl Index {
    pub(super) fn new(scratch: Box<dyn Scratch>) -> Index {
        Index {
            scratch,
            buckets: 0,
        }
    }

    /// The slot is valid until the next call.
    pub(super) fn find(&mut self, digest: Digest) -> io::Result<Slot> {
        let mut bucket = [0; BUCKET_BYTES];
        if self.buckets == 0 {
            self.scratch.write_at(0, &bucket)?;
            self.buckets = 1;
        }
        loop {
            let start = (low_bits(&digest.0) & (self.buckets - 1)) * BUCKET_BYTES as u64;
            self.scratch.read_at(start, &mut bucket)?;
            let (slots, _) = bucket.as_chunks::<SLOT_BYTES>();
            if let Some(at) = slots
                .iter()
                .position(|slot| is_free(slot) || slot.starts_with(&digest.0))
            {
                return Ok(Slot {
                    digest,
                    offset: start + (at * SLOT_BYTES) as u64,
                    entry: Entry::decode(&slots[at]),
                });
            }
            self.grow()?;
        }
    }

    pub(super) fn put(&mut self, slot: &Slot, entry: Entry) -> io::Result<()> {
        self.scratch
            .write_at(slot.offset, &entry.encode(slot.digest))
    }

    fn grow(&mut self) -> io::Result<()> {
        if self.buckets >= BUCKETS_MAX {
            return Err(io::Error::other("there are too many keys"));
        }
        let mut bucket = [0; BUCKET_BYTES];
        for number in 0..self.buckets {
            self.scratch
                .read_at(number * BUCKET_BYTES as u64, &mut bucket)?;
            let mut halves = [Vec::new(), Vec::new()];
            for slot in bucket
                .as_chunks::<SLOT_BYTES>()
                .0
                .iter()
                .filter(|slot| !is_free(slot))
            {
                halves[usize::from(low_bits(slot) & self.buckets != 0)].extend_from_slice(slot);
            }
            for (mut half, number) in halves.into_iter().zip([number, number + self.buckets]) {
                half.resize(BUCKET_BYTES, 0);
                self.scratch.write_at(number * BUCKET_BYTES as u64, &half)?;
            }
        }
        self.buckets *= 2;
        Ok(())
    }
}

impl Digest {
    /// With a secret `salt`, nobody can choose keys that fill one bucket.
    pub(super) fn of(salt: u64, partition: i32, key: &[u8]) -> Digest {
        let hash = Sha256::new()
            .chain_update(salt.to_le_bytes())
            .chain_update(partition.to_le_bytes())
            .chain_update(key)
            .finalize();
        Digest(*hash.first_chunk().expect("it has 32 bytes"))
    }
}

impl Entry {
    /// The layout is the digest, the writer, two flags, the offset and the row's hash.
    fn encode(self, digest: Digest) -> [u8; SLOT_BYTES] {
        let mut slot = [0; SLOT_BYTES];
        slot[..14].copy_from_slice(&digest.0);
        slot[14] = self.writer as u8;
        slot[15] = u8::from(self.row.is_some()) | u8::from(self.is_leftover) << 1;
        slot[16..24].copy_from_slice(&self.offset.to_le_bytes());
        slot[24..].copy_from_slice(&self.row.unwrap_or(0).to_le_bytes());
        slot
    }

    fn decode(slot: &[u8; SLOT_BYTES]) -> Option<Entry> {
        let writers = [Writer::ThisSink, Writer::OtherSink, Writer::Unknown];
        Some(Entry {
            writer: writers
                .into_iter()
                .find(|writer| *writer as u8 == slot[14])?,
            offset: low_bits(&slot[16..]).cast_signed(),
            row: (slot[15] & 1 != 0).then(|| low_bits(&slot[24..])),
            is_leftover: slot[15] & 2 != 0,
        })
    }
}

/// For simulations and tests.
impl Scratch for Vec<u8> {
    fn read_at(&mut self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        bytes.copy_from_slice(&self[offset as usize..][..bytes.len()]);
        Ok(())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = offset as usize..offset as usize + bytes.len();
        self.resize(self.len().max(range.end), 0);
        self[range].copy_from_slice(bytes);
        Ok(())
    }
}

fn is_free(slot: &[u8; SLOT_BYTES]) -> bool {
    slot[14] == 0
}

fn low_bits(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(*bytes.first_chunk().expect("it has eight bytes"))
}

#[test]
fn entries_survive_growth() {
    let mut index = Index::new(Box::new(Vec::new()));
    let entry = |number: i64| Entry {
        offset: number,
        row: (number % 2 == 0).then_some(number as u64),
        writer: Writer::OtherSink,
        is_leftover: number % 3 == 0,
    };
    for is_filled in [false, true] {
        for number in 0..2_000_i64 {
            let slot = index
                .find(Digest::of(1, 0, &number.to_le_bytes()))
                .expect("in memory");
            assert_eq!(slot.entry, is_filled.then(|| entry(number)));
            index.put(&slot, entry(number)).expect("in memory");
        }
    }
    assert!((16..=32).contains(&index.buckets));
}
