//! A node's connection to the source, as the shell holds it: events go into an [`Assembler`], its
//! chunks to the node, acknowledgements back. A [`Wire`] does the same with whole conversations, more slowly.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_core::api::facts::SourceFacts;
use kingbus_core::base::types::Epoch;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::source::{Assembler, Failure, History, StoredFile};

use super::{Piece, Source, Stream, Wire};

/// After so many bytes a read ends.
const PUMP_BYTES_MAX: usize = 64 << 10;

/// A connection.
pub struct Link {
    /// Its number.
    pub epoch: Epoch,
    /// The source, by number from 1.
    pub number: u64,
    /// The history that is read.
    pub history: usize,
    /// What the source said of itself.
    pub facts: Option<SourceFacts>,
    /// The source's end is gone; the node does not know yet.
    pub broken: bool,
    /// The node knows that the source has begun to send.
    pub begun: bool,
    /// The source has refused the dump.
    pub refused: bool,
    /// The node has some parts of a transaction and not all.
    pub in_parts: bool,
    /// Takes the place of `dump`.
    pub wire: Option<Box<Wire>>,
    dump: Option<Dump>,
}

struct Dump {
    stream: Stream,
    assembler: Assembler,
    /// Ends of transactions that were not acknowledged: chunk, transaction.
    ends: VecDeque<(u64, usize)>,
}

/// What came of reading on.
#[derive(Debug, Default)]
pub struct Pumped {
    /// The node has had enough.
    pub full: bool,
    /// Whether there may be more to read at once.
    pub more: bool,
    /// All transactions before this one are on the other side, so the dump's request said.
    pub known_before: Option<usize>,
}

impl Link {
    /// Whether the source sends binlog on it that is not played byte by byte.
    pub fn has_dump(&self) -> bool {
        self.dump.is_some()
    }

    /// A connection that has just been made.
    pub fn new(epoch: Epoch, number: u64) -> Link {
        Link {
            epoch,
            number,
            history: 0,
            facts: None,
            broken: false,
            begun: false,
            refused: false,
            in_parts: false,
            wire: None,
            dump: None,
        }
    }

    /// Begins the dump: the first transaction of it, and how many the source takes for acknowledged.
    pub fn dump(
        &mut self,
        source: &Source,
        (executed, doubtful): (GtidSet, GtidSet),
        stored: Option<StoredFile>,
    ) -> (usize, usize) {
        let last = stored.as_ref().and_then(|stored| stored.last);
        let history = History::new(source.uuid(), executed.clone(), doubtful, last);
        let stream = Stream::new(source, executed);
        let first = (stream.next_transaction(source), stream.files_before(source));
        let assembler = Assembler::new(self.epoch, stored, history);
        self.dump = self.wire.is_none().then_some(Dump {
            stream,
            assembler,
            ends: VecDeque::new(),
        });
        first
    }

    /// Reads up to so many events.
    pub fn pump(&mut self, source: &Source, events_max: u64) -> Result<Pumped, Failure> {
        if let Some(wire) = &mut self.wire {
            return Ok(wire.pump(source, events_max)?);
        }
        let mut pumped = Pumped::default();
        let Some(dump) = &mut self.dump else {
            return Ok(pumped);
        };
        let mut bytes = 0;
        for _ in 0..events_max {
            if bytes > PUMP_BYTES_MAX {
                break;
            }
            if !dump.assembler.wants_input() {
                pumped.full = true;
                return Ok(pumped);
            }
            match dump.stream.next(source) {
                None => return Ok(pumped),
                Some(Piece::Skipped(ordinal)) => pumped.known_before = Some(ordinal + 1),
                Some(Piece::Event(event)) => {
                    bytes += event.len();
                    dump.assembler.event(&event)?;
                }
                Some(Piece::End(event, ordinal)) => {
                    bytes += event.len();
                    dump.assembler.event(&event)?;
                    if dump.assembler.settled() {
                        // The store has it.
                        pumped.known_before = Some(ordinal + 1);
                    } else {
                        dump.ends.push_back((dump.assembler.last_seq(), ordinal));
                    }
                }
            }
        }
        pumped.more = true;
        Ok(pumped)
    }

    /// The next chunk for the node.
    pub fn chunk(&mut self) -> Option<(u64, Bytes)> {
        self.dump.as_mut()?.assembler.poll()
    }

    /// The first file that it still needs, by number from 0.
    pub fn needs_file(&self) -> Option<usize> {
        match &self.wire {
            Some(wire) => wire.stream.as_ref().map(Stream::file),
            None => self.dump.as_ref().map(|dump| dump.stream.file()),
        }
    }

    /// Whether transactions were read that are not acknowledged.
    pub fn owes(&self) -> bool {
        let owed = |dump: &Dump| !dump.ends.is_empty();
        self.dump.as_ref().is_some_and(owed)
    }

    /// Whether a transaction has begun and not ended.
    pub fn inside(&self) -> bool {
        self.dump
            .as_ref()
            .is_some_and(|dump| dump.assembler.in_transaction())
    }

    /// The node has committed all chunks up to `seq`: the source may be told that it has all
    /// transactions before the one returned.
    pub fn committed(&mut self, seq: u64) -> Option<usize> {
        let dump = self.dump.as_mut()?;
        dump.assembler.committed(seq);
        self.acknowledge(seq)
    }

    /// The same without a word to the assembler: used by a planted defect, which acknowledges what
    /// was only handed over.
    pub fn acknowledge(&mut self, seq: u64) -> Option<usize> {
        let dump = self.dump.as_mut()?;
        let mut before = None;
        while let Some((_, ordinal)) = dump.ends.pop_front_if(|(needed, _)| *needed <= seq) {
            before = Some(ordinal + 1);
        }
        before
    }
}
