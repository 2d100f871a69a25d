//! Semi-synchronous replicas: each event of their dump has two bytes more before it, of which one asks for an
//! acknowledgement, and they answer with the place up to which they have everything (`plugin/semisync` of
//! MySQL).

use kingbus_base::reader::Reader;
use kingbus_base::types::Coordinate;
use kingbus_binlog::event::boundary::{Boundary, Step};
use kingbus_binlog::event::{Checksum, FormatDescription, HEADER_LEN, Header, file_name, kind};

/// What an acknowledgement begins with, and what follows the status byte before an event.
pub(super) const MAGIC: u8 = 0xef;

/// Longest acknowledgement: the magic number, a position, and a name of MySQL's `FN_REFLEN`.
pub(super) const REPLY_BYTES_MAX: usize = 1 + 8 + 512;

/// Finds the events that are to be acknowledged.
#[derive(Debug, Default)]
pub(super) struct Asking {
    boundary: Boundary,
    checksum: Checksum,
    /// The event that began last asks.
    asked: bool,
    /// The client compresses.
    compresses: bool,
    /// The last event that asked is not in a compressed packet yet.
    unpacked: bool,
}

impl Asking {
    /// For a client that may compress.
    pub(super) fn new(compresses: bool) -> Asking {
        Asking {
            compresses,
            ..Asking::default()
        }
    }

    /// Whether the client compresses.
    pub(super) fn compresses(&self) -> bool {
        self.compresses
    }

    /// Whether the compressed packet that is being filled ends with the last event: mysqld answers before it
    /// reads on, and then counts compressed packets anew, from 0.
    pub(super) fn ends_block(&self) -> bool {
        self.unpacked
    }

    /// That compressed packet is made.
    pub(super) fn block_ended(&mut self) {
        self.unpacked = false;
    }

    /// Whether the event at the front of `events` is to be acknowledged: the last one of a transaction,
    /// unless another transaction is right behind it. An acknowledgement is for everything before it, too,
    /// and a source does not ask for earlier ones than it waits for either.
    pub(super) fn asks(&mut self, events: &[u8]) -> bool {
        let head = Header::parse(events).expect("the stream is not cut inside an event header");
        let (event, behind) = events.split_at((head.len as usize).min(events.len()));
        if let Ok(format) = FormatDescription::parse(event) {
            self.checksum = format.checksum;
        }
        // What cannot be read is sent all the same. The next transaction is found again.
        let step = self.boundary.event(&head, event, self.checksum);
        let ends = matches!(step, Ok(Step::End));
        if step.is_err() {
            self.boundary = Boundary::new();
        }
        let next = behind.get(..HEADER_LEN).and_then(Header::parse);
        let goes_on = next.is_some_and(|next| matches!(next.kind, kind::GTID | kind::GTID_TAGGED));
        self.asked = ends && !goes_on;
        self.unpacked = self.asked && self.compresses;
        self.asked
    }

    /// Whether the last event asked. Packets are numbered anew behind it, from 1: the acknowledgement is
    /// number 0, whenever it comes.
    pub(super) fn has_asked(&self) -> bool {
        self.asked
    }
}

/// Up to where a replica has everything, as it says. `None`: this is no acknowledgement.
pub(super) fn acknowledged(payload: &[u8]) -> Option<Coordinate> {
    let mut r = Reader::new(payload);
    if r.u8()? != MAGIC {
        return None;
    }
    let position = r.u64()?;
    let name = r.rest().split(|&byte| byte == 0).next()?;
    let file = file_name(name).ok()?;
    Some(Coordinate { file, position })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgement_of_a_real_replica_is_read() {
        let mut payload = vec![MAGIC];
        payload.extend_from_slice(&1403_u64.to_le_bytes());
        payload.extend_from_slice(b"binlog.000002");
        let at = acknowledged(&payload).expect("a place");
        assert_eq!((at.file.as_str(), at.position), ("binlog.000002", 1403));
        payload.push(0);
        assert_eq!(acknowledged(&payload), Some(at));
    }

    #[test]
    fn what_is_no_acknowledgement_is_none() {
        let long = [&[MAGIC; 9][..], &[b'x'; 500]].concat();
        for payload in [
            &[][..],
            &[1],
            &[MAGIC],
            &[MAGIC; 9],
            b"\xef\0\0\0\0\0\0\0\0a\nb",
            &long,
        ] {
            assert_eq!(acknowledged(payload), None, "{payload:?}");
        }
    }
}
