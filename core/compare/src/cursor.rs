//! Reads all rows of a table from one server.

use bytes::{Buf as _, BufMut as _, BytesMut};

use crate::definition::Definition;
use crate::error::Error;
use crate::servers::Servers;
use crate::values::Selected;
use crate::world::Side;

/// A statement holds off DDL, and the writes that queue behind that, so chunks are kept near this size.
const TARGET_BYTES: usize = 2 << 20;

/// The rest of a chunk is discarded at this size, if its rows are much longer than those before.
const BYTES_MAX: usize = 4 * TARGET_BYTES;

const ROWS_FIRST: u64 = 256;
const ROWS_MAX: u64 = 16_384;

const LENGTH_BYTES: usize = size_of::<u32>();

pub(crate) struct Cursor<'a> {
    side: Side,
    definition: &'a Definition,
    /// Each row follows its length.
    buffer: BytesMut,
    /// The key of the last row that has arrived.
    after: Vec<Vec<u8>>,
    limit: u64,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Idle,
    Selected,
    Finished,
}

impl<'a> Cursor<'a> {
    pub(crate) fn new(side: Side, definition: &'a Definition) -> Cursor<'a> {
        Cursor {
            side,
            definition,
            buffer: BytesMut::new(),
            after: Vec::new(),
            limit: ROWS_FIRST,
            state: State::Idle,
        }
    }

    /// Returns `None` at the end of the table, or if it [needs rows](Self::needs_rows).
    pub(crate) fn row(&self) -> Option<&[u8]> {
        let (len, rest) = self.buffer.split_first_chunk()?;
        Some(&rest[..u32::from_be_bytes(*len) as usize])
    }

    pub(crate) fn advance(&mut self) {
        let len = self.buffer.get_u32();
        self.buffer.advance(len as usize);
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state == State::Selected
    }

    pub(crate) fn needs_rows(&self) -> bool {
        self.buffer.is_empty() && self.state != State::Finished
    }

    /// Asks for more rows if there is room, so that both servers can work at once.
    pub(crate) fn request(&mut self, servers: &mut Servers<'_>) -> Result<(), Error> {
        if self.state != State::Idle || self.buffer.len() >= TARGET_BYTES {
            return Ok(());
        }
        let layout = &self.definition.layout;
        self.limit = self.limit.min(
            servers
                .rows_per_s_max
                .map_or(ROWS_MAX, |rate| rate.div_ceil(4)),
        );
        let select = if layout.needs_scan() {
            layout.scan(self.limit)
        } else {
            layout.chunk(&self.after, None, self.limit)?
        };
        self.state = State::Selected;
        servers.world.select(self.side, &select.sql)
    }

    /// Receives what it has asked for, and returns the number of rows.
    pub(crate) fn receive(&mut self, servers: &mut Servers<'_>) -> Result<u64, Error> {
        if self.state != State::Selected {
            Ok(0)
        } else if self.definition.layout.needs_scan() {
            self.continue_scan(servers)
        } else {
            self.receive_chunk(servers)
        }
    }

    fn continue_scan(&mut self, servers: &mut Servers<'_>) -> Result<u64, Error> {
        let mut rows = 0;
        while self.buffer.is_empty() && self.state == State::Selected {
            let is_last = servers.fetch(self.side, &mut |row| {
                push(&mut self.buffer, row);
                rows += 1;
            })?;
            if is_last {
                self.state = State::Finished;
            }
        }
        Ok(rows)
    }

    fn receive_chunk(&mut self, servers: &mut Servers<'_>) -> Result<u64, Error> {
        let start = self.buffer.len();
        let mut last = start;
        let mut rows = 0;
        servers.fetch_all(self.side, &mut |row| {
            if self.buffer.len() - start < BYTES_MAX {
                last = self.buffer.len();
                push(&mut self.buffer, row);
                rows += 1;
            }
        })?;
        let bytes = self.buffer.len() - start;
        if rows < self.limit && bytes < BYTES_MAX {
            self.state = State::Finished;
            return Ok(rows);
        }
        self.after =
            Selected::parse(self.definition, &self.buffer[last + LENGTH_BYTES..])?.key()?;
        self.limit =
            (rows * TARGET_BYTES as u64 / bytes as u64).clamp(1, ROWS_MAX.min(4 * self.limit));
        self.state = State::Idle;
        Ok(rows)
    }
}

fn push(buffer: &mut BytesMut, row: &[u8]) {
    buffer.put_u32(row.len() as u32);
    buffer.put_slice(row);
}
