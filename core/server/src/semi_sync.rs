//! Implements the source side of semi-sync replication (MySQL's `plugin/semisync`). Each event has
//! a two-byte prefix whose second byte requests an acknowledgement, and the replica replies with
//! the position it has reached.

use kingbus_base::reader::Reader;
use kingbus_base::types::Coordinate;
use kingbus_binlog::event::boundary::{Boundary, Step};
use kingbus_binlog::event::{Checksum, FormatDescription, HEADER_LEN, Header, file_name, kind};

/// The first byte of an acknowledgement, and the byte after the status byte of an event.
pub(super) const MAGIC: u8 = 0xef;

/// Longest acknowledgement: the magic number, a position, and a name of MySQL's `FN_REFLEN`.
pub(super) const REPLY_BYTES_MAX: usize = 1 + 8 + 512;

/// Decides which events request an acknowledgement.
#[derive(Debug, Default)]
pub(super) struct AckRequests {
    boundary: Boundary,
    checksum: Checksum,
    /// Whether the most recently started event requests an acknowledgement.
    asked: bool,
    compresses: bool,
    /// Whether the last event that requested an acknowledgement has yet to be compressed.
    unpacked: bool,
}

impl AckRequests {
    pub(super) fn new(compresses: bool) -> AckRequests {
        AckRequests {
            compresses,
            ..AckRequests::default()
        }
    }

    /// Whether the client compresses.
    pub(super) fn compresses(&self) -> bool {
        self.compresses
    }

    /// Whether the current compressed packet must end with the last event. mysqld acknowledges
    /// before it reads further, and then restarts the compressed sequence numbers at 0.
    pub(super) fn ends_block(&self) -> bool {
        self.unpacked
    }

    /// Records that the compressed packet was ended.
    pub(super) fn block_ended(&mut self) {
        self.unpacked = false;
    }

    /// Whether the first event in `events` requests an acknowledgement: the last event of a
    /// transaction does, unless another transaction follows immediately. Acknowledgements are
    /// cumulative, and a MySQL source also skips those before the one it waits for.
    pub(super) fn asks(&mut self, events: &[u8]) -> bool {
        let head = Header::parse(events).expect("the stream is not cut inside an event header");
        let (event, behind) = events.split_at((head.len as usize).min(events.len()));
        if let Ok(format) = FormatDescription::parse(event) {
            self.checksum = format.checksum;
        }
        // A malformed event is still sent. Parsing resumes at the next transaction.
        let step = self.boundary.event(&head, event, self.checksum);
        let ends = matches!(step, Ok(Step::End));
        if step.is_err() {
            self.boundary = Boundary::new();
        }
        let next = behind.get(..HEADER_LEN).and_then(Header::parse);
        let goes_on = next.is_some_and(|next| {
            matches!(
                next.kind,
                kind::GTID | kind::GTID_TAGGED | kind::MARIADB_GTID
            )
        });
        self.asked = ends && !goes_on;
        self.unpacked = self.asked && self.compresses;
        self.asked
    }

    /// Whether the last event requested an acknowledgement. Sequence numbers then restart at 1,
    /// because the acknowledgement is number 0, whenever it arrives.
    pub(super) fn has_asked(&self) -> bool {
        self.asked
    }
}

/// Parses the acknowledged position; `None` if this is not an acknowledgement.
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
