//! Fills chunks with events, emits them, and tracks what is not yet committed.
//!
//! ```text
//!             |<-- complete ----->|<- open transaction -->|
//!  filling    |  T1  |  T2  |  T3 |  GTID  BEGIN  ROWS .. |       at most 1 MiB
//! ```
//!
//! The complete part is emitted as one chunk when the chunk is full, or when this connection has
//! little in flight. A transaction that fills a whole chunk is emitted in parts.

use std::collections::VecDeque;

use bytes::buf::Limit;
use bytes::{BufMut, Bytes};
use kingbus_base::buffers::{Buffer, Buffers, CHUNK_BYTES_MAX};
use kingbus_base::types::Epoch;
use kingbus_binlog::event::HEADER_LEN;
use kingbus_binlog::gtid::Gtid;
use kingbus_log::chunk::{ChunkBuilder, Part, Transaction};

/// No more events are accepted while more than this many bytes are uncommitted. One half can arrive
/// while the other is being written, so the disk stays busy.
pub const UNCOMMITTED_BYTES_MAX: usize = 16 << 20;

/// A chunk with this many bytes of complete transactions is closed immediately: the remaining space
/// is not worth moving a partial transaction to the next chunk.
const NEARLY_FULL_BYTES: usize = CHUNK_BYTES_MAX - 64 * 1024;

/// With fewer chunks and bytes than this in flight, complete transactions are emitted immediately
/// instead of waiting for a commit. With more in flight, waiting yields fewer, larger chunks, which
/// are cheaper.
pub const FEW_CHUNKS: usize = 4;
/// See [`FEW_CHUNKS`].
pub const FEW_BYTES: usize = 32 * 1024;

/// A chunk's buffer grows incrementally up to this size, and then moves to a full-size buffer.
const GROWN_BYTES_MAX: usize = 64 * 1024;

/// The chunks of one connection.
#[derive(Debug)]
pub(super) struct Chunks {
    epoch: Epoch,
    file: String,
    ordinal: u64,
    checksum: bool,
    /// Position of the next byte, in the file.
    end: u64,
    open: Option<Open>,
    filling: Option<Filling>,
    next_seq: u64,
    ready: VecDeque<(u64, Bytes)>,
    in_flight: VecDeque<(u64, usize)>,
    buffers: Buffers,
    /// Bytes in `ready` and `in_flight`.
    uncommitted: usize,
    uncommitted_max: usize,
}

/// The open transaction.
#[derive(Clone, Copy, Debug)]
struct Open {
    gtid: Gtid,
    commit_timestamp: u64,
    /// Whether a part of it has been emitted.
    parted: bool,
}

/// The chunk being filled.
#[derive(Debug)]
struct Filling {
    builder: ChunkBuilder,
    /// Position of its first byte.
    start: u64,
    /// Bytes of control events and complete transactions. The rest belongs to the open transaction
    /// or to the event being added.
    complete: usize,
}

impl Filling {
    fn room(&self) -> usize {
        CHUNK_BYTES_MAX - self.builder.events_len()
    }
}

impl Chunks {
    pub(super) fn new(epoch: Epoch) -> Chunks {
        Chunks {
            epoch,
            file: String::new(),
            ordinal: 0,
            checksum: false,
            end: 0,
            open: None,
            filling: None,
            next_seq: 0,
            ready: VecDeque::new(),
            in_flight: VecDeque::new(),
            buffers: Buffers::default(),
            uncommitted: 0,
            uncommitted_max: UNCOMMITTED_BYTES_MAX,
        }
    }

    pub(super) fn share_memory(&mut self, buffers: &Buffers, uncommitted_max: usize) {
        (self.buffers, self.uncommitted_max) = (buffers.clone(), uncommitted_max);
    }

    /// Sets the file of the following events. No transaction may be open.
    pub(super) fn file(&mut self, name: &str, ordinal: u64, checksum: bool) {
        assert!(self.open.is_none(), "a transaction lies in one file");
        self.close_complete();
        self.file = name.to_owned();
        self.ordinal = ordinal;
        self.checksum = checksum;
    }

    /// Marks the current chunk as the start of its file, whose number is offset by `raise`.
    pub(super) fn begins_file(&mut self, raise: u64) {
        self.filling().builder.begins_file(raise);
    }

    /// Starts an event. Its first piece must include the whole header. `begins` is the transaction
    /// that it starts, if any.
    pub(super) fn begin_event(&mut self, start: u64, begins: Option<(Gtid, u64)>) {
        if self.end != start {
            self.close_complete();
            assert!(
                self.filling.is_none() && self.open.is_none(),
                "a transaction has no holes"
            );
            self.end = start;
        }
        if let Some((gtid, commit_timestamp)) = begins {
            assert!(self.open.is_none(), "transactions do not nest");
            self.open = Some(Open {
                gtid,
                commit_timestamp,
                parted: false,
            });
        }
        while self
            .filling
            .as_ref()
            .is_some_and(|filling| filling.room() < HEADER_LEN)
        {
            self.make_room();
        }
    }

    pub(super) fn append(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (now, later) = bytes.split_at(self.room(bytes.len()));
            self.filling().builder.push(now);
            self.end += now.len() as u64;
            bytes = later;
        }
    }

    /// Returns a buffer for up to `len` more bytes of the event. Call
    /// [`keep_arrived`](Self::keep_arrived) afterwards.
    pub(super) fn memory(&mut self, len: usize) -> Limit<&mut Vec<u8>> {
        let room = self.room(len);
        self.filling().builder.memory().limit(room)
    }

    /// Returns the bytes written to that buffer.
    pub(super) fn arrived(&self) -> &[u8] {
        self.filling.as_ref().map_or(&[], |filling| {
            let known = self.end - filling.start;
            filling.builder.events_from(known as usize)
        })
    }

    /// Accepts those bytes as if they had been appended.
    pub(super) fn keep_arrived(&mut self) {
        self.end += self.arrived().len() as u64;
    }

    /// Ends the event. With `ends`, it also ends the open transaction.
    pub(super) fn end_event(&mut self, ends: bool) {
        let Some(open) = self.open else {
            assert!(!ends, "only an open transaction ends");
            return self.complete();
        };
        if !ends {
            return;
        }
        if open.parted {
            self.close_part(Part::Last);
            self.open = None;
            return;
        }
        self.open = None;
        let filling = self.filling();
        let (from, to) = (filling.complete as u32, filling.builder.events_len() as u32);
        filling.builder.transaction(open.entry(from, to));
        self.complete();
    }

    pub(super) fn in_transaction(&self) -> bool {
        self.open.is_some()
    }

    /// Whether more bytes are accepted. If not, more chunks must be committed first.
    pub(super) fn wants_input(&self) -> bool {
        self.uncommitted <= self.uncommitted_max || self.has_single_part_in_flight()
    }

    /// Whatever the limit, a part must arrive while the one before it is being replicated. The link
    /// from the source and those to the followers would otherwise take turns.
    fn has_single_part_in_flight(&self) -> bool {
        self.open.is_some_and(|open| open.parted) && self.ready.len() + self.in_flight.len() == 1
    }

    /// Returns the sequence number of the chunk with the last event. No transaction may be open.
    pub(super) fn last_seq(&self) -> u64 {
        match &self.filling {
            Some(_) => self.next_seq,
            None => self.next_seq.saturating_sub(1),
        }
    }

    /// Whether every event so far is in a committed chunk.
    pub(super) fn settled(&self) -> bool {
        self.filling.is_none() && self.ready.is_empty() && self.in_flight.is_empty()
    }

    /// Returns the next chunk. A partly filled one is emitted only if little is in flight and
    /// `hold_back` is false.
    pub(super) fn poll(&mut self, hold_back: bool) -> Option<(u64, Bytes)> {
        if self.is_pipeline_short() && !hold_back {
            self.close_complete();
        }
        let (seq, body) = self.ready.pop_front()?;
        self.in_flight.push_back((seq, body.len()));
        Some((seq, body))
    }

    /// Records that all chunks up to and including `seq` are committed.
    pub(super) fn committed(&mut self, seq: u64) {
        while let Some((_, len)) = self.in_flight.pop_front_if(|(first, _)| *first <= seq) {
            self.uncommitted -= len;
        }
    }

    fn is_pipeline_short(&self) -> bool {
        let chunks = self.ready.len() + self.in_flight.len();
        chunks < FEW_CHUNKS && self.uncommitted < FEW_BYTES
    }

    /// Returns how many of the event's next `len` bytes fit in the chunk, and reserves memory for
    /// them.
    fn room(&mut self, len: usize) -> usize {
        let full = |filling: &Filling| filling.room() == 0;
        if self.filling.as_ref().is_some_and(full) {
            self.make_room();
        }
        let filling = self.filling();
        let room = filling.room().min(len);
        let memory = filling.builder.memory();
        if memory.len() + room <= GROWN_BYTES_MAX {
            memory.reserve(room);
        } else if memory.capacity() - memory.len() < room {
            let buffer = self.buffers.take(CHUNK_BYTES_MAX, 0);
            self.filling().builder.continue_in(buffer);
        }
        room
    }

    fn filling(&mut self) -> &mut Filling {
        self.filling.get_or_insert_with(|| {
            let (epoch, ordinal, start) = (self.epoch, self.ordinal, self.end);
            Filling {
                builder: ChunkBuilder::new(epoch, &self.file, ordinal, start, self.checksum),
                start,
                complete: 0,
            }
        })
    }

    fn complete(&mut self) {
        let filling = self.filling();
        filling.complete = filling.builder.events_len();
        if filling.complete >= NEARLY_FULL_BYTES {
            self.close_complete();
        }
    }

    /// Closes the full chunk: its complete transactions, or otherwise a part of the open
    /// transaction.
    fn make_room(&mut self) {
        if !self.close_complete() {
            let open = self
                .open
                .as_mut()
                .expect("only a transaction fills a chunk alone");
            let part = if open.parted {
                Part::Middle
            } else {
                Part::First
            };
            open.parted = true;
            self.close_part(part);
        }
    }

    /// Closes the complete part, if any, as a chunk. The rest starts the next one.
    fn close_complete(&mut self) -> bool {
        let Some(mut filling) = self.filling.take_if(|filling| filling.complete > 0) else {
            return false;
        };
        let start = filling.start + filling.complete as u64;
        if filling.complete < filling.builder.events_len() {
            let builder = filling.builder.split_off(filling.complete);
            self.filling = Some(Filling {
                builder,
                start,
                complete: 0,
            });
        }
        self.emit(filling.builder.finish(Part::Whole, start));
        true
    }

    fn close_part(&mut self, part: Part) {
        let open = self.open.expect("a part is of an open transaction");
        let mut filling = self.filling.take().expect("a part has bytes");
        assert_eq!(filling.complete, 0, "a part is alone in its chunk");
        let len = filling.builder.events_len();
        filling.builder.transaction(open.entry(0, len as u32));
        self.emit(filling.builder.finish(part, filling.start + len as u64));
    }

    fn emit(&mut self, body: Buffer) {
        let body = self.buffers.share(body);
        self.uncommitted += body.len();
        self.ready.push_back((self.next_seq, body));
        self.next_seq += 1;
    }
}

impl Open {
    fn entry(&self, from: u32, to: u32) -> Transaction {
        let Open {
            gtid,
            commit_timestamp,
            ..
        } = *self;
        Transaction {
            gtid,
            offset: from,
            len: to - from,
            commit_timestamp,
        }
    }
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::gtid::{Tsid, Uuid};

    use super::*;

    #[test]
    fn two_parts_fit_into_the_smallest_window() {
        let mut chunks = Chunks::new(Epoch(1));
        chunks.share_memory(&Buffers::default(), FEW_BYTES);
        chunks.file("binlog.000001", 1, true);
        let tsid = Tsid::untagged(Uuid([1; 16]));
        chunks.begin_event(4, Some((Gtid { tsid, gno: 1 }, 0)));
        for wants_more in [true, false] {
            chunks.append(&vec![0; CHUNK_BYTES_MAX + 1]);
            assert_eq!(chunks.wants_input(), wants_more);
        }
    }
}
