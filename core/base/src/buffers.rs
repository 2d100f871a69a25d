//! Pools chunk-sized buffers. A buffer is reused as soon as its last reference is dropped: fresh
//! memory of this size costs as much as copying its contents twice, because the kernel zeroes each
//! page.

use std::ops::{Deref, DerefMut};
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;

/// Maximum bytes of events in one chunk.
pub const CHUNK_BYTES_MAX: usize = 1 << 20;

/// Alignment of long bodies in the file and in memory, since direct I/O writes whole blocks. No
/// supported file system requires more (`statx(2)`, `STATX_DIOALIGN`).
pub const BLOCK_BYTES: u64 = 4096;

/// Capacity of a buffer: a full chunk of small transactions with its table, or a message containing
/// one.
const BUFFER_BYTES: usize = CHUNK_BYTES_MAX + 64 * 1024;

/// Allocation size, including the padding for alignment.
const MEMORY_BYTES: usize = BUFFER_BYTES + BLOCK_BYTES as usize;

/// Maximum number of idle buffers.
const SPARE_MAX: usize = 16;

/// A buffer pool, shared by all its clones.
#[derive(Clone, Debug, Default)]
pub struct Buffers {
    spare: Arc<Mutex<Vec<Vec<u8>>>>,
}

impl Buffers {
    /// Returns an empty buffer for about `len` bytes. In a large buffer, the byte at offset
    /// `placed` is block-aligned, so that what follows can be written to disk without copying.
    pub fn take(&self, len: usize, placed: usize) -> Buffer {
        if !fills(len) {
            return Buffer::from(Vec::with_capacity(len));
        }
        let spare = self.spare().pop();
        let mut memory = spare.unwrap_or_else(|| Vec::with_capacity(MEMORY_BYTES));
        let block = BLOCK_BYTES as usize;
        let from = (memory.as_ptr().align_offset(block) + block - placed % block) % block;
        memory.resize(from, 0);
        Buffer { memory, from }
    }

    /// Freezes a buffer. Short contents are copied, so that they do not pin a whole pooled buffer.
    pub fn share(&self, buffer: Buffer) -> Bytes {
        if buffer.memory.capacity() != MEMORY_BYTES {
            return Bytes::from(buffer);
        }
        let buffers = self.clone();
        let used = Used { buffer, buffers };
        match fills(used.buffer.len()) {
            true => Bytes::from_owner(used),
            false => Bytes::copy_from_slice(&used.buffer),
        }
    }

    fn spare(&self) -> std::sync::MutexGuard<'_, Vec<Vec<u8>>> {
        self.spare.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this length justifies a pooled buffer.
#[inline]
fn fills(len: usize) -> bool {
    (BUFFER_BYTES / 2..=BUFFER_BYTES).contains(&len)
}

/// A buffer that is being filled.
#[derive(Debug, Default)]
pub struct Buffer {
    memory: Vec<u8>,
    /// Offset of the contents in `memory`.
    from: usize,
}

impl Buffer {
    /// Returns the underlying vector, for appending.
    #[inline]
    pub fn memory(&mut self) -> &mut Vec<u8> {
        &mut self.memory
    }

    /// Keeps the first `len` bytes.
    pub fn truncate(&mut self, len: usize) {
        self.memory.truncate(self.from + len);
    }
}

impl From<Vec<u8>> for Buffer {
    fn from(memory: Vec<u8>) -> Buffer {
        Buffer { memory, from: 0 }
    }
}

impl From<Buffer> for Bytes {
    fn from(buffer: Buffer) -> Bytes {
        Bytes::from(buffer.memory).split_off(buffer.from)
    }
}

impl Deref for Buffer {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.memory[self.from..]
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.from..]
    }
}

/// A frozen buffer, which returns to the pool when dropped.
struct Used {
    buffer: Buffer,
    buffers: Buffers,
}

impl AsRef<[u8]> for Used {
    #[inline]
    fn as_ref(&self) -> &[u8] {
        &self.buffer
    }
}

impl Drop for Used {
    fn drop(&mut self) {
        let mut spare = self.buffers.spare();
        if spare.len() < SPARE_MAX {
            let mut memory = std::mem::take(&mut self.buffer.memory);
            memory.clear();
            spare.push(memory);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_used_again_when_nobody_holds_what_was_in_it() {
        let buffers = Buffers::default();
        let mut first = buffers.take(CHUNK_BYTES_MAX, 0);
        first.memory().extend(vec![7; CHUNK_BYTES_MAX]);
        let place = first.as_ptr();
        let shared = buffers.share(first);
        let part = shared.slice(10..20);
        assert_eq!((shared.as_ptr(), &part[..]), (place, &[7; 10][..]));
        drop(shared);
        let other = buffers.take(CHUNK_BYTES_MAX, 0);
        assert_ne!(other.as_ptr(), place, "still held");
        drop(part);
        let again = buffers.take(CHUNK_BYTES_MAX, 0);
        assert_eq!((again.as_ptr(), again.len()), (place, 0));
    }

    #[test]
    fn the_placed_byte_begins_a_block_of_memory() {
        let buffers = Buffers::default();
        // The second round reuses the first round's memory, with stale contents.
        for round in 0..2 {
            let full = [0, 1, 77, 4095, 4096, 70_000].map(|placed| {
                let mut buffer = buffers.take(BUFFER_BYTES, placed);
                buffer
                    .memory()
                    .extend((0..BUFFER_BYTES).map(|n| (n + round) as u8));
                let bytes = buffers.share(buffer);
                let from = bytes[placed..].as_ptr();
                assert_eq!(from.align_offset(BLOCK_BYTES as usize), 0, "{placed}");
                let mut expected = (0..BUFFER_BYTES).map(|n| (n + round) as u8);
                assert!(bytes.iter().all(|byte| Some(*byte) == expected.next()));
                bytes
            });
            assert_eq!(full.map(|bytes| bytes.len()), [BUFFER_BYTES; 6]);
        }
    }

    #[test]
    fn a_short_piece_does_not_keep_a_whole_buffer() {
        let buffers = Buffers::default();
        let mut long = buffers.take(CHUNK_BYTES_MAX, 5);
        long.memory().extend([1; 600]);
        long.memory().extend([2; 600]);
        long.truncate(600);
        let place = long.as_ptr();
        let shared = buffers.share(long);
        assert_eq!(shared, vec![1; 600]);
        let again = buffers.take(CHUNK_BYTES_MAX, 5);
        assert_eq!(again.as_ptr(), place);
        assert!(buffers.take(600, 0).memory().capacity() < BUFFER_BYTES);
    }

    #[test]
    fn what_outgrew_its_buffer_is_not_kept() {
        let buffers = Buffers::default();
        let mut bytes = buffers.take(CHUNK_BYTES_MAX, 0);
        bytes.memory().extend(vec![2; MEMORY_BYTES + 1]);
        assert_eq!(buffers.share(bytes), vec![2; MEMORY_BYTES + 1]);
        assert!(buffers.spare().is_empty());
    }

    #[test]
    fn few_are_kept() {
        let buffers = Buffers::default();
        let full = |_| {
            let mut buffer = buffers.take(CHUNK_BYTES_MAX, 0);
            buffer.memory().extend(vec![0; CHUNK_BYTES_MAX]);
            buffers.share(buffer)
        };
        let held: Vec<Bytes> = (0..SPARE_MAX + 5).map(full).collect();
        drop(held);
        assert_eq!(buffers.spare().len(), SPARE_MAX);
    }
}
