//! Decompresses a transaction one event at a time, since one megabyte may expand to gigabytes of
//! rows.

use std::fmt;
use std::io::{Cursor, Read};

use kingbus_base::reader::Reader;
use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, PayloadCompression, PayloadHeader};

use super::stream::EVENT_BYTES_MAX;

/// Log2 of the largest zstd window: 128 MiB.
const WINDOW_LOG_MAX: u32 = 27;

/// Memory of a zstd decoder besides its window.
const DECODER_BYTES: usize = 96 << 10;

/// The event buffer is freed after a longer event.
const EVENT_BYTES_KEPT: usize = 32 << 10;

const CORRUPT: &str = "the compressed transaction is truncated or corrupt";

/// The unread part of a compressed transaction.
pub(super) struct CompressedTransaction {
    events: Box<dyn Read + Send>,
    /// The header of the next event, or all of the last one.
    event: Vec<u8>,
    /// The length of the next event, once its header has been read.
    next_len: Option<usize>,
    payload_bytes: usize,
    window_bytes: usize,
    /// The declared length of all events, and the length of those read so far.
    declared_bytes: usize,
    read_bytes: usize,
}

impl CompressedTransaction {
    /// Opens a complete TRANSACTION_PAYLOAD event.
    pub(super) fn new(event: &[u8], checksum: Checksum) -> Result<CompressedTransaction, String> {
        let text = "the transaction uses an unknown compression algorithm";
        CompressedTransaction::open(event, checksum).ok_or_else(|| text.to_owned())
    }

    fn open(event: &[u8], checksum: Checksum) -> Option<CompressedTransaction> {
        let head = PayloadHeader::parse(event, checksum).ok()?;
        let payload_bytes = usize::try_from(head.payload_size).ok()?;
        let payload = event.get(head.payload_offset..)?.get(..payload_bytes)?;
        let bytes = Cursor::new(payload.to_vec());
        let (events, window_bytes): (Box<dyn Read + Send>, _) = match head.compression {
            PayloadCompression::None => (Box::new(bytes), 0),
            PayloadCompression::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(bytes).ok()?;
                decoder.window_log_max(WINDOW_LOG_MAX).ok()?;
                (Box::new(decoder), window_bytes(payload))
            }
            PayloadCompression::Other(_) => return None,
        };
        Some(CompressedTransaction {
            events,
            event: Vec::new(),
            next_len: None,
            payload_bytes,
            window_bytes,
            declared_bytes: usize::try_from(head.uncompressed_size).ok()?,
            read_bytes: 0,
        })
    }

    /// Returns the memory that decompression takes, without the current event. The decoder touches
    /// only as much of its window as it has output for.
    pub(super) fn memory_bytes(&self) -> usize {
        let output = self.declared_bytes.max(self.read_bytes);
        self.payload_bytes + DECODER_BYTES + self.window_bytes.min(output)
    }

    /// Returns the length of the next event without reading its body, or None at the end.
    pub(super) fn peek_len(&mut self) -> Result<Option<usize>, &'static str> {
        if self.next_len.is_some() {
            return Ok(self.next_len);
        }
        if self.read(HEADER_LEN).ok_or(CORRUPT)? == 0 {
            return Ok(None);
        }
        let len = Header::parse(&self.event).ok_or(CORRUPT)?.len as usize;
        if len > EVENT_BYTES_MAX {
            return Err("an event in the compressed transaction is too large to decode");
        }
        self.read_bytes += len;
        self.next_len = Some(len);
        Ok(self.next_len)
    }

    /// Returns the event whose length [`peek_len`](Self::peek_len) has returned.
    pub(super) fn next_event(&mut self) -> Result<&[u8], &'static str> {
        let len = self.next_len.take().expect("the header has been read");
        self.read(len - HEADER_LEN);
        let is_whole = self.event.len() == len;
        is_whole.then_some(&self.event[..]).ok_or(CORRUPT)
    }

    /// Discards the last event, which must be done before the next one is read.
    pub(super) fn release_event(&mut self) {
        self.event.clear();
        self.event.shrink_to(EVENT_BYTES_KEPT);
    }

    fn read(&mut self, len: usize) -> Option<usize> {
        self.events
            .by_ref()
            .take(len as u64)
            .read_to_end(&mut self.event)
            .ok()
    }
}

/// Returns the window size in a zstd frame header (RFC 8878, 3.1.1.1), or the maximum if it has none.
fn window_bytes(frame: &[u8]) -> usize {
    const SINGLE_SEGMENT: u8 = 0x20;
    let max = 1 << WINDOW_LOG_MAX;
    match Reader::new(frame).array() {
        Some([0x28, 0xb5, 0x2f, 0xfd, flags, window]) if flags & SINGLE_SEGMENT == 0 => {
            let base = 1 << WINDOW_LOG_MAX.min(10 + u32::from(window >> 3));
            usize::min(max, base + base / 8 * usize::from(window & 7))
        }
        Some(_) | None => max,
    }
}

impl fmt::Debug for CompressedTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Packed")
    }
}
