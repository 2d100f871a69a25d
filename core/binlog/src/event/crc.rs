//! Verifies the CRC32 of an event, whole or incrementally.

use super::{CHECKSUM_LEN, Checksum, checksum_ok};

/// Whether the last 4 bytes of an event are the CRC32 of the rest.
#[inline]
pub fn matches(event: &[u8]) -> bool {
    let Some((covered, stored)) = event.split_last_chunk::<CHECKSUM_LEN>() else {
        return false;
    };
    crc32fast::hash(covered) == u32::from_le_bytes(*stored)
}

/// Detects whether an artificial event has a checksum. Sources are inconsistent: between a file
/// with checksums and one without, ROTATE may or may not have one.
pub fn of_artificial(event: &[u8]) -> Checksum {
    if checksum_ok(event) {
        Checksum::Crc32
    } else {
        Checksum::None
    }
}

/// Computes the CRC32 of an event incrementally.
#[derive(Debug)]
pub struct Crc {
    hasher: crc32fast::Hasher,
    covered_left: usize,
    stored: Vec<u8>,
}

impl Crc {
    /// `len` is the length of the event, including header and checksum.
    #[inline]
    pub fn new(len: usize) -> Crc {
        assert!(len > CHECKSUM_LEN, "an event has a header");
        Crc {
            hasher: crc32fast::Hasher::new(),
            covered_left: len - CHECKSUM_LEN,
            stored: Vec::with_capacity(CHECKSUM_LEN),
        }
    }

    #[inline]
    pub fn update(&mut self, bytes: &[u8]) {
        let (covered, stored) = bytes.split_at(bytes.len().min(self.covered_left));
        self.hasher.update(covered);
        self.covered_left -= covered.len();
        self.stored.extend_from_slice(stored);
        assert!(
            self.stored.len() <= CHECKSUM_LEN,
            "no more bytes than the event has"
        );
    }

    /// Whether the CRC32 matches. All bytes of the event must have been passed to `update`.
    #[inline]
    pub fn finish(self) -> bool {
        assert_eq!(
            self.stored.len(),
            CHECKSUM_LEN,
            "all bytes of the event are here"
        );
        self.hasher.finalize().to_le_bytes()[..] == self.stored[..]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_have_the_checksum_of_the_whole() {
        let mut event: Vec<u8> = (0..200u8).collect();
        event.extend_from_slice(&crc32fast::hash(&event).to_le_bytes());
        for flipped in [false, true] {
            event[100] ^= u8::from(flipped);
            assert_ne!(matches(&event), flipped);
            for step in 1..event.len() {
                let mut crc = Crc::new(event.len());
                event.chunks(step).for_each(|piece| crc.update(piece));
                assert_ne!(crc.finish(), flipped);
            }
        }
    }
}
