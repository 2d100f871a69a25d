//! Reassembles whole events from pieces of a dump, also inside compressed transactions.

use kingbus_binlog::event::{Checksum, FormatDescription, HEADER_LEN, Header, kind};

use super::compressed::Decompressor;
use super::decoder::Decoder;
use super::memory::SMALL_EVENT_BYTES;
use crate::Unreadable;
use crate::error::DecodeError;

/// This much of an event tells what to do with the rest. It covers a table ID, and the headers of a
/// compressed transaction and of its zstd frame.
const PREFIX_BYTES: usize = 128;

/// The read position in one dump.
#[derive(Debug)]
pub(super) struct Input {
    events: Assembler,
    compressed: Option<Box<(Decompressor, Assembler)>>,
}

impl Input {
    pub(super) fn new(checksum: Checksum) -> Input {
        Input {
            events: Assembler::new(checksum),
            compressed: None,
        }
    }

    /// Whether a [`step`](Self::step) needs no more bytes.
    pub(super) fn has_more(&self) -> bool {
        self.compressed
            .as_ref()
            .is_some_and(|compressed| compressed.0.has_more())
    }

    /// Consumes some of `bytes`, and passes at most one event to the decoder.
    pub(super) fn step(
        &mut self,
        bytes: &mut &[u8],
        decoder: &mut Decoder,
        out: &mut Vec<u8>,
    ) -> Result<(), Unreadable> {
        let result = match self.compressed.as_deref_mut() {
            None => match self.events.step(bytes, decoder, out)? {
                Step::Done => return Ok(()),
                Step::Compressed(head, prefix) => {
                    decoder.note_position(&head);
                    self.open(&prefix)
                }
                Step::Malformed => {
                    unreachable!("event lengths are validated before they are stored")
                }
            },
            Some((payload, events)) if !payload.output().is_empty() => {
                let mut output = payload.output();
                let step = events.step(&mut output, decoder, out)?;
                payload.keep_output(output.len());
                match step {
                    Step::Done => Ok(()),
                    Step::Compressed(..) | Step::Malformed => Err(DecodeError::CorruptPayload),
                }
            }
            Some((payload, _)) if payload.is_finished() => match decoder.expects_events() {
                true => Err(DecodeError::CorruptPayload),
                false => {
                    self.skip_compressed(decoder);
                    Ok(())
                }
            },
            Some((payload, _)) => {
                decoder.memory.decompression_bytes = payload.memory_bytes();
                let len = bytes.len();
                let result = match decoder.memory.reserve(out.len()) {
                    Ok(true) => payload.decompress(bytes),
                    other => other.map(drop),
                };
                self.events.skipped_bytes -= len - bytes.len();
                result
            }
        };
        result.or_else(|error| {
            self.skip_compressed(decoder);
            decoder.memory.event_bytes = 0;
            decoder.abandon_transaction(error.to_string(), out)
        })
    }

    /// Skips the rest of a compressed transaction.
    pub(super) fn skip_compressed(&mut self, decoder: &mut Decoder) {
        self.compressed = None;
        decoder.memory.decompression_bytes = 0;
    }

    fn open(&mut self, prefix: &[u8]) -> Result<(), DecodeError> {
        let payload = Decompressor::new(prefix, self.events.checksum);
        let payload = payload.ok_or(DecodeError::UnknownCompression)?;
        self.compressed = Some(Box::new((payload, Assembler::new(Checksum::None))));
        Ok(())
    }
}

/// Splits a sequence of bytes into events.
#[derive(Debug)]
struct Assembler {
    checksum: Checksum,
    /// The received part of the current event.
    buffer: Vec<u8>,
    /// How much of it the decoder needs, once that is known.
    wanted_bytes: Option<usize>,
    /// The rest of the previous event.
    skipped_bytes: usize,
}

enum Step {
    Done,
    /// A compressed transaction starts with these bytes. The assembler skips its rest.
    Compressed(Header, Vec<u8>),
    Malformed,
}

impl Assembler {
    fn new(checksum: Checksum) -> Assembler {
        Assembler {
            checksum,
            buffer: Vec::new(),
            wanted_bytes: None,
            skipped_bytes: 0,
        }
    }

    #[inline]
    fn step(
        &mut self,
        bytes: &mut &[u8],
        decoder: &mut Decoder,
        out: &mut Vec<u8>,
    ) -> Result<Step, Unreadable> {
        self.skipped_bytes -= take(bytes, self.skipped_bytes).len();
        if self.buffer.is_empty()
            && let Some(head) = Header::parse(bytes)
            && head.len as usize <= bytes.len().min(SMALL_EVENT_BYTES)
            && head.kind != kind::TRANSACTION_PAYLOAD
        {
            return self.deliver(&head, take(bytes, head.len as usize), decoder, out);
        }
        self.collect(bytes, decoder, out)
    }

    fn collect(
        &mut self,
        bytes: &mut &[u8],
        decoder: &mut Decoder,
        out: &mut Vec<u8>,
    ) -> Result<Step, Unreadable> {
        if !self.fill(bytes, HEADER_LEN) {
            return Ok(Step::Done);
        }
        let Some(head) = Header::parse(&self.buffer) else {
            return Ok(Step::Malformed);
        };
        if !self.fill(bytes, PREFIX_BYTES.min(head.len as usize)) {
            return Ok(Step::Done);
        }
        if head.kind == kind::TRANSACTION_PAYLOAD {
            return Ok(Step::Compressed(head, self.finish(&head)));
        }
        if self.wanted_bytes.is_none() {
            self.wanted_bytes = decoder.admit(&head, &self.buffer, out)?;
        }
        let wanted_bytes = self.wanted_bytes;
        match wanted_bytes {
            Some(0) => drop(self.finish(&head)),
            Some(len) if self.fill(bytes, len) => {
                decoder.memory.event_bytes = 0;
                let event = self.finish(&head);
                return self.deliver(&head, &event, decoder, out);
            }
            Some(_) | None => {}
        }
        Ok(Step::Done)
    }

    /// Extends the buffer to `len`. Returns false if that needs more bytes.
    fn fill(&mut self, bytes: &mut &[u8], len: usize) -> bool {
        let missing = len.saturating_sub(self.buffer.len());
        self.buffer.reserve_exact(missing);
        self.buffer.extend_from_slice(take(bytes, missing));
        self.buffer.len() >= len
    }

    fn finish(&mut self, head: &Header) -> Vec<u8> {
        (self.skipped_bytes, self.wanted_bytes) = (head.len as usize - self.buffer.len(), None);
        std::mem::take(&mut self.buffer)
    }

    #[inline]
    fn deliver(
        &mut self,
        head: &Header,
        event: &[u8],
        decoder: &mut Decoder,
        out: &mut Vec<u8>,
    ) -> Result<Step, Unreadable> {
        if head.kind != kind::FORMAT_DESCRIPTION {
            decoder.event(head, event, self.checksum, out)?;
        } else if let Ok(format) = FormatDescription::parse(event) {
            self.checksum = format.checksum;
        }
        Ok(Step::Done)
    }
}

/// Removes up to `len` bytes from the front, and returns them.
fn take<'a>(bytes: &mut &'a [u8], len: usize) -> &'a [u8] {
    let taken;
    (taken, *bytes) = bytes.split_at(len.min(bytes.len()));
    taken
}
