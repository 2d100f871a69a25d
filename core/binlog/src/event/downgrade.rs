//! Replaces MariaDB's own events for a client that does not understand them, as MariaDB does. A
//! replacement has the same length, so that positions stay valid.

use super::mariadb::Begin;
use super::{Checksum, Header, crc, flags, kind, make, split};

/// The bytes of a QUERY body without status variables, database and statement.
const QUERY_LEN_MIN: usize = 14;
/// The status variable for an empty time zone.
const NO_TIME_ZONE: [u8; 2] = [5, 0];
/// Clients stop reading status variables at an unknown one.
const UNKNOWN_STATUS: u8 = 0xff;

/// Returns the replacement of the first event in `events`, if it needs one. Such events are never split.
pub fn downgrade(events: &[u8]) -> Option<Vec<u8>> {
    let head = Header::parse(events)?;
    if !matches!(
        head.kind,
        kind::MARIADB_GTID | kind::GTID_LIST | kind::BINLOG_CHECKPOINT
    ) {
        return None;
    }
    let event = events.get(..head.len as usize)?;
    let checksum = crc::of_artificial(event);
    let len = split(event, checksum).ok()?.1.len();
    let (kind, body) = if Begin::parse(event, checksum).is_ok_and(|begin| !begin.is_standalone) {
        (kind::QUERY, begin(len)?)
    } else if len > QUERY_LEN_MIN {
        let text = format!(
            "# Dummy event replacing event type {} that slave cannot handle.",
            head.kind
        );
        let mut body = query(&[], &text);
        body.resize(len, b' ');
        (kind::QUERY, body)
    } else {
        (kind::USER_VAR, null_variable(len)?)
    };
    let flags = head.flags & !flags::THREAD_SPECIFIC | flags::SUPPRESS_USE;
    Some(make(
        Header {
            kind,
            flags,
            ..head
        },
        &body,
        checksum == Checksum::Crc32,
    ))
}

fn begin(len: usize) -> Option<Vec<u8>> {
    let padding = match len.checked_sub(QUERY_LEN_MIN + "BEGIN".len())? {
        2 => NO_TIME_ZONE.to_vec(),
        len => vec![UNKNOWN_STATUS; len],
    };
    Some(query(&padding, "BEGIN"))
}

fn query(status: &[u8], statement: &str) -> Vec<u8> {
    let status_len = (status.len() as u16).to_le_bytes();
    [
        &[0; 11][..],
        &status_len,
        status,
        &[0],
        statement.as_bytes(),
    ]
    .concat()
}

fn null_variable(len: usize) -> Option<Vec<u8>> {
    let name = b"!dummyvar".get(..len.checked_sub(5)?)?;
    Some([&(name.len() as u32).to_le_bytes(), name, &[1]].concat())
}
