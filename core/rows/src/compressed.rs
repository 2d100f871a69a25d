//! Decompresses a transaction one event at a time, since one megabyte may expand to gigabytes of
//! rows.

use std::fmt;
use std::io::{Cursor, Read};

use kingbus_binlog::event::{Checksum, HEADER_LEN, Header, PayloadCompression, PayloadHeader};

use super::stream::EVENT_BYTES_MAX;

/// Log2 of the largest zstd window: 128 MiB.
const WINDOW_LOG_MAX: u32 = 27;

/// The unread part of a compressed transaction.
pub(super) struct CompressedTransaction {
    events: Box<dyn Read + Send>,
    event: Vec<u8>,
}

impl CompressedTransaction {
    /// Opens a complete TRANSACTION_PAYLOAD event.
    pub(super) fn new(event: &[u8], checksum: Checksum) -> Result<CompressedTransaction, String> {
        let events = CompressedTransaction::open(event, checksum);
        let events =
            events.ok_or("a transaction that is compressed in a way that is not known here")?;
        Ok(CompressedTransaction {
            events,
            event: Vec::new(),
        })
    }

    fn open(event: &[u8], checksum: Checksum) -> Option<Box<dyn Read + Send>> {
        let head = PayloadHeader::parse(event, checksum).ok()?;
        let len = usize::try_from(head.payload_size).ok()?;
        let bytes = Cursor::new(event.get(head.payload_offset..)?.get(..len)?.to_vec());
        match head.compression {
            PayloadCompression::None => Some(Box::new(bytes)),
            PayloadCompression::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(bytes).ok()?;
                decoder.window_log_max(WINDOW_LOG_MAX).ok()?;
                Some(Box::new(decoder))
            }
            PayloadCompression::Other(_) => None,
        }
    }

    /// Returns the next event, or None at the end.
    pub(super) fn next_event(&mut self) -> Result<Option<&[u8]>, &'static str> {
        const CORRUPT: &str = "a compressed transaction that is cut or damaged";
        self.event.clear();
        if self.read(HEADER_LEN).ok_or(CORRUPT)? == 0 {
            return Ok(None);
        }
        let len = Header::parse(&self.event).ok_or(CORRUPT)?.len as usize;
        if len > EVENT_BYTES_MAX {
            return Err("a compressed transaction with an event that is too long to be read");
        }
        self.read(len - HEADER_LEN);
        (self.event.len() == len)
            .then_some(Some(&self.event[..]))
            .ok_or(CORRUPT)
    }

    fn read(&mut self, len: usize) -> Option<usize> {
        self.events
            .by_ref()
            .take(len as u64)
            .read_to_end(&mut self.event)
            .ok()
    }
}

impl fmt::Debug for CompressedTransaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Packed")
    }
}
