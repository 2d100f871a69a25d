//! Holds the rows of one `SELECT`.

use kingbus_base::budget::{Exhausted, Reservation, Share};
use kingbus_base::reader::Reader;
use kingbus_rows::image::Cell;

/// The size that chunks are steered toward. Live changes wait while one is delivered.
const TARGET_BYTES: usize = 2 << 20;

/// A chunk ends early at this size, if its rows are much longer than those before.
const BYTES_MAX: usize = 4 * TARGET_BYTES;

pub(super) const ROWS_FIRST: u64 = 64;
const ROWS_MAX: u64 = 16_384;

/// A row and its line usually take at most this many times the row's length.
const ROW_EXPANSION: usize = 3;

/// Rows in the text protocol.
#[derive(Debug)]
pub struct Chunk {
    pub(super) bytes: Vec<u8>,
    /// Where the last row starts.
    pub(super) last: usize,
    /// When it was read.
    pub(super) unix_us: u64,
    longest_bytes: usize,
    rows: u64,
    limit: u64,
    memory: Reservation,
}

impl Chunk {
    /// Creates a chunk for at most `limit` rows.
    pub fn new(limit: u64, unix_us: u64, share: &Share) -> Chunk {
        Chunk {
            bytes: Vec::new(),
            last: 0,
            unix_us,
            longest_bytes: 0,
            rows: 0,
            limit,
            memory: share.reservation(0),
        }
    }

    /// Adds a row, if the chunk [has room](Self::has_room).
    pub fn push(&mut self, row: &[u8]) {
        if self.has_room() {
            (self.last, self.rows) = (self.bytes.len(), self.rows + 1);
            self.longest_bytes = self.longest_bytes.max(row.len());
            self.bytes.extend_from_slice(row);
        }
    }

    /// Reserves the memory of the rows, and of an incomplete one.
    pub fn reserve(&mut self, incomplete_bytes: usize) -> Result<(), Exhausted> {
        self.memory.resize(
            self.bytes.len() + (ROW_EXPANSION - 1) * self.longest_bytes.max(incomplete_bytes),
        )
    }

    /// Whether it has ended early, because of its size.
    pub fn is_full(&self) -> bool {
        self.bytes.len() >= BYTES_MAX
    }

    pub fn rows(&self) -> u64 {
        self.rows
    }

    /// Whether the finished chunk has all remaining rows of its range.
    pub(super) fn is_last(&self) -> bool {
        self.has_room()
    }

    pub(super) fn is_sparse(&self) -> bool {
        self.is_last() && self.rows <= self.limit / 4
    }

    pub fn has_room(&self) -> bool {
        self.rows < self.limit && !self.is_full()
    }

    pub(super) fn next_limit(&self) -> u64 {
        let fitting = self.rows * TARGET_BYTES as u64 / self.bytes.len().max(1) as u64;
        fitting.clamp(1, ROWS_MAX.min(4 * self.limit))
    }
}

/// Reads the next row. Returns `None` if it is malformed.
pub fn read_row<'a>(r: &mut Reader<'a>, columns: usize, cells: &mut Vec<Cell<'a>>) -> Option<()> {
    cells.clear();
    for _ in 0..columns {
        cells.push(match r.rest().first()? {
            0xfb => r.u8().map(|_| Cell::Null)?,
            _ => Cell::Value(r.lenenc_bytes()?),
        });
    }
    Some(())
}
