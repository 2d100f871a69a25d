//! Models a node's connection to the source as the shell manages it: events go into an
//! [`Assembler`], chunks go to the node, and acknowledgements go back. A [`Wire`] does the same
//! with the full protocol, more slowly.

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::types::Epoch;
use kingbus_binlog::event::{HEADER_LEN, Header, flags, kind};
use kingbus_binlog::gtid::GtidSet;
use kingbus_source::{Assembler, Failure, History, StoredFile};

use super::{Piece, Source, Stream, Wire};

/// The maximum number of bytes per read.
const PUMP_BYTES_MAX: usize = 64 << 10;

/// A node's connection to a source.
pub struct Link {
    /// Identifies the connection.
    pub epoch: Epoch,
    /// The one-based source number.
    pub number: u64,
    /// The source history being read.
    pub history: usize,
    /// The facts that the source reported on connect.
    pub facts: Option<SourceFacts>,
    /// The source has closed its end, but the node has not noticed yet.
    pub broken: bool,
    /// The node knows that the source has started sending.
    pub begun: bool,
    /// The source has refused the dump.
    pub refused: bool,
    /// The node has received only part of a transaction.
    pub in_parts: bool,
    /// An event was omitted or altered.
    pub is_garbled: bool,
    /// Whether a read is scheduled.
    pub is_reading: bool,
    /// Whether its bytes have been held up since the last read, so that it may time out.
    pub is_held: bool,
    /// Replaces `dump` when the full protocol is simulated.
    pub wire: Option<Box<Wire>>,
    dump: Option<Dump>,
}

struct Dump {
    stream: Stream,
    assembler: Assembler,
    /// The unacknowledged transaction ends, as pairs of chunk and transaction.
    ends: VecDeque<(u64, usize)>,
    /// The random value that decides how the next event is garbled.
    garble: Option<u64>,
}

impl Dump {
    /// Returns a detectably wrong version of the event if one is due, which is empty if it is omitted.
    fn garbled(&mut self, event: &[u8]) -> Option<Vec<u8>> {
        // Some wait for an event that is checked piece by piece.
        let draw = self
            .garble
            .take_if(|draw| *draw % 6 != 1 || event.len() > PUMP_BYTES_MAX)?
            as usize;
        let head = Header::parse(event)?;
        let is_logged = !matches!(
            head.kind,
            kind::ROTATE | kind::FORMAT_DESCRIPTION | kind::HEARTBEAT_V2
        ) && head.flags & flags::ARTIFICIAL == 0;
        if draw.is_multiple_of(2) && self.assembler.in_transaction() {
            return Some(Vec::new());
        }
        (is_logged && self.stream.has_checksums()).then(|| {
            let mut event = event.to_vec();
            let at = HEADER_LEN + draw / 16 % (event.len() - HEADER_LEN);
            event[at] ^= 1 << (draw / 2 % 8);
            event
        })
    }
}

/// The result of one read from the source.
#[derive(Debug, Default)]
pub struct Pumped {
    /// The node cannot accept more input.
    pub full: bool,
    /// Whether more may be readable immediately.
    pub more: bool,
    /// A second connection has to read the header of the file.
    pub needs_header: bool,
    /// According to the dump request, the node already has all transactions before this one.
    pub known_before: Option<usize>,
}

impl Link {
    /// Whether an event-level dump, as opposed to a byte-level one, is running.
    pub fn has_dump(&self) -> bool {
        self.dump.is_some()
    }

    /// Creates a newly established connection.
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
            is_garbled: false,
            is_reading: false,
            is_held: false,
            wire: None,
            dump: None,
        }
    }

    /// Starts the dump. Returns its first transaction and the number of transactions that the
    /// source treats as acknowledged.
    pub fn dump(
        &mut self,
        source: &Source,
        (executed, doubtful): (GtidSet, GtidSet),
        stored: Option<StoredFile>,
    ) -> (usize, usize) {
        let last = stored.as_ref().and_then(|stored| stored.last);
        let history = History::new(source.uuid(), executed.clone(), doubtful, last);
        let mut stream = Stream::new(source, executed.position());
        let next = stream.next_transaction(source);
        let mut known = stream.files_before(source);
        // MariaDB's index is sparse.
        if source.is_mariadb() && next.is_multiple_of(2) {
            stream.seek(source);
            known = next;
        }
        let assembler = Assembler::new(self.epoch, stored, history);
        self.dump = self.wire.is_none().then_some(Dump {
            stream,
            assembler,
            ends: VecDeque::new(),
            garble: None,
        });
        (next, known)
    }

    /// Reads up to `events_max` events.
    pub fn pump(&mut self, source: &Source, events_max: u64) -> Result<Pumped, Failure> {
        if let Some(wire) = &mut self.wire {
            return Ok(wire.pump(source, events_max)?);
        }
        let mut pumped = Pumped::default();
        let Some(dump) = &mut self.dump else {
            return Ok(pumped);
        };
        if let Some(name) = dump.assembler.missing_header() {
            let file = source.file_named(name).expect("it was announced");
            let (format, gtids) = source.file_header(file);
            dump.assembler
                .supply_header(&[format.to_vec(), gtids.to_vec()])?;
        }
        let mut bytes = 0;
        for _ in 0..events_max {
            pumped.needs_header = dump.assembler.missing_header().is_some();
            if pumped.needs_header || bytes > PUMP_BYTES_MAX {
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
                    let garbled = dump.garbled(&event);
                    self.is_garbled |= garbled.is_some();
                    match garbled.as_deref().unwrap_or(&event) {
                        [] => {}
                        event => dump.assembler.event(event)?,
                    }
                }
                Some(Piece::End(event, ordinal)) => {
                    bytes += event.len();
                    dump.assembler.event(&event)?;
                    if dump.assembler.settled() {
                        // The store already has this transaction.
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

    /// Makes an event-level dump omit or alter its next event.
    pub fn garble(&mut self, draw: u64) {
        if let Some(dump) = &mut self.dump {
            dump.garble = Some(draw);
        }
    }

    /// Moves an idle event-level dump to the first file of a history that has replaced its own. Returns
    /// false if the dump is busy.
    pub fn continue_in(&mut self, history: usize, source: &Source) -> bool {
        let is_idle = |dump: &&mut Dump| {
            dump.assembler.settled()
                && !dump.assembler.in_transaction()
                && dump.stream.is_between_transactions()
        };
        let Some(dump) = self.dump.as_mut().filter(is_idle).filter(|_| self.begun) else {
            return false;
        };
        dump.stream.restart_in(source);
        self.history = history;
        true
    }

    /// Returns the next chunk for the node.
    pub fn chunk(&mut self) -> Option<(u64, Bytes)> {
        self.dump.as_mut()?.assembler.poll()
    }

    /// Returns the zero-based index of the first file that the dump still needs.
    pub fn needs_file(&self) -> Option<usize> {
        match &self.wire {
            Some(wire) => wire.stream.as_ref().map(Stream::file),
            None => self.dump.as_ref().map(|dump| dump.stream.file()),
        }
    }

    /// Whether any transactions were read but not yet acknowledged.
    pub fn owes(&self) -> bool {
        let owed = |dump: &Dump| !dump.ends.is_empty();
        self.dump.as_ref().is_some_and(owed)
    }

    /// Whether a transaction is in progress.
    pub fn inside(&self) -> bool {
        self.dump
            .as_ref()
            .is_some_and(|dump| dump.assembler.in_transaction())
    }

    /// Records that the node has committed all chunks up to `seq`. All transactions before the
    /// returned one may be acknowledged to the source.
    pub fn committed(&mut self, seq: u64) -> Option<usize> {
        let dump = self.dump.as_mut()?;
        dump.assembler.committed(seq);
        self.acknowledge(seq)
    }

    /// Like `committed`, but does not notify the assembler. An injected bug uses it to acknowledge
    /// chunks that are not yet committed.
    pub fn acknowledge(&mut self, seq: u64) -> Option<usize> {
        let dump = self.dump.as_mut()?;
        let mut before = None;
        while let Some((_, ordinal)) = dump.ends.pop_front_if(|(needed, _)| *needed <= seq) {
            before = Some(ordinal + 1);
        }
        before
    }
}
