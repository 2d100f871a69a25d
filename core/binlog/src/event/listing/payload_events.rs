//! Lists the events inside a compressed transaction.

use std::io::Read;

use zstd::stream::read::Decoder;

use super::{FIRST_BYTES, ListingRow, describe};
use crate::event::{Checksum, HEADER_LEN, Header, PayloadCompression, PayloadHeader};

/// Log2 of the largest zstd window, which bounds the memory for decompression: 8 MiB. With
/// `binlog_transaction_compression_level_zstd` at 20 or above, MySQL uses a larger window for
/// longer transactions.
const WINDOW_LOG_MAX: u32 = 23;

/// Iterates over the events of a compressed transaction and describes them. Stops early if they are
/// truncated or corrupt, or need too much memory.
pub struct PayloadEvents<'a> {
    payload: Payload<'a>,
    /// The first bytes of the event that is being read.
    event: Vec<u8>,
}

/// The contents of a compressed transaction.
enum Payload<'a> {
    Nothing,
    Plain(&'a [u8]),
    Zstd(Box<Decoder<'static, &'a [u8]>>),
}

impl<'a> PayloadEvents<'a> {
    pub(super) fn new(event: &'a [u8], checksum: Checksum) -> PayloadEvents<'a> {
        PayloadEvents {
            payload: Payload::new(event, checksum).unwrap_or(Payload::Nothing),
            event: Vec::new(),
        }
    }

    fn read(&mut self) -> Option<ListingRow> {
        self.event.clear();
        self.payload.take(HEADER_LEN, &mut self.event)?;
        let head = Header::parse(&self.event)?;
        let body = head.len as usize - HEADER_LEN;
        let described = body.min(FIRST_BYTES - HEADER_LEN);
        self.payload.take(described, &mut self.event)?;
        let listed = describe(&self.event, Checksum::None);
        if self.payload.pass(body - described).is_none() {
            self.payload = Payload::Nothing;
        }
        Some(listed)
    }
}

impl Iterator for PayloadEvents<'_> {
    type Item = ListingRow;

    fn next(&mut self) -> Option<ListingRow> {
        let listed = self.read();
        if listed.is_none() {
            self.payload = Payload::Nothing;
        }
        listed
    }
}

impl<'a> Payload<'a> {
    fn new(event: &'a [u8], checksum: Checksum) -> Option<Payload<'a>> {
        let head = PayloadHeader::parse(event, checksum).ok()?;
        let end = head.payload_offset as u64 + head.payload_size;
        let end = usize::try_from(end).ok()?.min(event.len());
        let bytes = event.get(head.payload_offset..end)?;
        match head.compression {
            PayloadCompression::None => Some(Payload::Plain(bytes)),
            PayloadCompression::Zstd => {
                let mut decoder = Decoder::with_buffer(bytes).ok()?;
                decoder.window_log_max(WINDOW_LOG_MAX).ok()?;
                Some(Payload::Zstd(Box::new(decoder)))
            }
            PayloadCompression::Other(_) => None,
        }
    }

    /// Appends the next `len` bytes; `None` if fewer remain.
    fn take(&mut self, len: usize, out: &mut Vec<u8>) -> Option<()> {
        let read = match self {
            Payload::Nothing => return None,
            Payload::Plain(bytes) => bytes.take(len as u64).read_to_end(out),
            Payload::Zstd(decoder) => decoder.take(len as u64).read_to_end(out),
        };
        (read.ok()? == len).then_some(())
    }

    fn pass(&mut self, len: usize) -> Option<()> {
        let mut sink = std::io::sink();
        let passed = match self {
            Payload::Nothing => return None,
            Payload::Plain(bytes) => std::io::copy(&mut bytes.take(len as u64), &mut sink),
            Payload::Zstd(decoder) => std::io::copy(&mut decoder.take(len as u64), &mut sink),
        };
        (passed.ok()? == len as u64).then_some(())
    }
}
