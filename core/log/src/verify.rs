//! Verifies a record that a running node reads back for a replica or a peer.

use kingbus_base::types::Span;

use super::record::{RECORD_HEADER_LEN, RecordHeader};
use crate::error::LogError;

/// Checks that `head` and `body`, as read from disk, are the record whose body was written to
/// `span`.
pub fn check_body(span: Span, head: &[u8], body: &[u8]) -> Result<(), LogError> {
    let header = RecordHeader::parse(head).ok_or(LogError::HeaderChecksum)?;
    let is_here = header.segment == span.segment
        && header.offset + RECORD_HEADER_LEN == span.offset
        && header.len == span.len;
    if !is_here {
        return Err(LogError::WrongSpan);
    }
    if !header.body_is(body) {
        return Err(LogError::BodyChecksum);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::record::Kind;
    use super::*;
    use kingbus_base::types::{Index, SegmentId, Term};

    const BODY: &[u8] = b"a body";

    fn header(segment: u64, offset: u64) -> RecordHeader {
        RecordHeader {
            len: BODY.len() as u32,
            kind: Kind::Entry,
            entry_type: 0,
            segment: SegmentId(segment),
            term: Term(1),
            index: Index(1),
            commit: Index(0),
            durable: 0,
            opening: 0,
            body_crc: crc32c::crc32c(BODY),
            previous: 0,
            offset,
        }
    }

    #[test]
    fn only_the_record_that_was_written_there_is_believed() {
        let span = Span {
            segment: SegmentId(3),
            offset: 1024 + RECORD_HEADER_LEN,
            len: BODY.len() as u32,
        };
        let check = |header: RecordHeader, body: &[u8]| check_body(span, &header.encode(), body);
        check(header(3, 1024), BODY).expect("intact");
        assert!(check(header(3, 1024), b"a bodx").is_err(), "rotten");
        assert!(check(header(3, 512), BODY).is_err(), "of another place");
        assert!(check(header(2, 1024), BODY).is_err(), "of another segment");
        assert!(check_body(span, &[0; 64], BODY).is_err(), "zeroed");
    }
}
