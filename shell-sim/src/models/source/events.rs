//! Encodes binlog events as a MySQL 9.7 or MariaDB 11.8 source writes them, with checksums.

use kingbus_binlog::event::{HEADER_LEN, Header, flags, kind};
use kingbus_binlog::gtid::GtidSet;

/// The start time of every run, in seconds since the Unix epoch.
pub const FIRST_SECOND: u32 = 1_700_000_000;

/// The server properties that determine how events are encoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EventContext {
    pub server_id: u32,
    pub is_mariadb: bool,
    /// Whether events have checksums.
    pub checksum: bool,
    /// Its release series, such as 9.7, and its patch level.
    pub series: &'static str,
    pub patch: u32,
    /// The index of this source history. It offsets commit timestamps by microseconds, so that
    /// transactions with the same GTID differ between histories.
    pub life: u64,
    /// The creation time of its new files, in seconds.
    pub second: u32,
}

impl EventContext {
    /// Returns the properties of a new server.
    pub fn new(server_id: u32) -> EventContext {
        EventContext {
            server_id,
            is_mariadb: false,
            checksum: true,
            series: "9.7",
            patch: 4,
            life: 0,
            second: FIRST_SECOND,
        }
    }

    /// `VERSION()`.
    pub fn version(self) -> String {
        if self.is_mariadb {
            format!("11.8.{}-MariaDB-log", self.patch)
        } else {
            format!("{}.{}", self.series, self.patch)
        }
    }
}

pub(super) const VERSION_NUMBER: u32 = 90_704;
const CHECKSUM_LEN: usize = 4;

/// Lengths of the fixed parts of events, by kind.
const FIXED_LENGTHS: [u8; 42] = [
    0, 13, 0, 8, 0, 0, 0, 0, 4, 0, 4, 0, 0, 0, 99, 0, 4, 26, 8, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 10,
    10, 10, 42, 42, 0, 18, 52, 0, 10, 40, 0, 0,
];

/// Appends an event that starts at file position `start`.
pub(super) fn put(
    out: &mut Vec<u8>,
    context: EventContext,
    kind: u8,
    start: u64,
    head_flags: u16,
    body: &[u8],
) {
    // A format description always has a checksum.
    let checksum = context.checksum || kind == kind::FORMAT_DESCRIPTION;
    let len = HEADER_LEN + body.len() + if checksum { CHECKSUM_LEN } else { 0 };
    let head = Header {
        timestamp: context.second,
        kind,
        server_id: context.server_id,
        len: len as u32,
        next_position: (start + len as u64) as u32,
        flags: head_flags,
    };
    let at = out.len();
    out.extend_from_slice(&head.encode());
    out.extend_from_slice(body);
    if checksum {
        let crc = crc32fast::hash(&out[at..]);
        out.extend_from_slice(&crc.to_le_bytes());
    }
}

fn event(context: EventContext, kind: u8, start: u64, head_flags: u16, body: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    put(&mut out, context, kind, start, head_flags, body);
    out
}

/// Builds the FORMAT_DESCRIPTION at the start of a file. `created` is the server's start time, or
/// 0.
pub fn format_description(context: EventContext, created: u32) -> Vec<u8> {
    let mut body = vec![4, 0];
    body.extend_from_slice(context.version().as_bytes());
    body.resize(2 + 50, 0);
    body.extend_from_slice(&created.to_le_bytes());
    body.push(HEADER_LEN as u8);
    body.extend_from_slice(&FIXED_LENGTHS);
    body.push(u8::from(context.checksum));
    event(context, kind::FORMAT_DESCRIPTION, 4, 0, &body)
}

/// PREVIOUS_GTIDS, or GTID_LIST.
pub fn previous_gtids(context: EventContext, start: u64, executed: &GtidSet) -> Vec<u8> {
    if context.is_mariadb {
        return event(context, kind::GTID_LIST, start, 0, &gtid_list(executed));
    }
    event(
        context,
        kind::PREVIOUS_GTIDS,
        start,
        flags::IGNORABLE,
        &executed.encode(),
    )
}

/// The artificial GTID_LIST after skipped transactions, which end at position `end`.
pub(super) fn skip_marker(context: EventContext, end: u64, skipped: &GtidSet) -> Vec<u8> {
    let body = gtid_list(skipped);
    let marker = |start| event(context, kind::GTID_LIST, start, flags::ARTIFICIAL, &body);
    marker(end - marker(0).len() as u64)
}

fn gtid_list(executed: &GtidSet) -> Vec<u8> {
    let state = super::mariadb::state(executed);
    let mut body = (state.len() as u32).to_le_bytes().to_vec();
    for gtid in state {
        let (domain, server_id) = gtid.tsid.uuid.as_mariadb().expect("flavors do not mix");
        body.extend(domain.to_le_bytes());
        body.extend(server_id.to_le_bytes());
        body.extend(gtid.gno.to_le_bytes());
    }
    body
}

/// BINLOG_CHECKPOINT, which follows the header of a MariaDB file.
pub(super) fn checkpoint(context: EventContext, start: u64, file: &str) -> Vec<u8> {
    let body = [&(file.len() as u32).to_le_bytes(), file.as_bytes()].concat();
    event(context, kind::BINLOG_CHECKPOINT, start, 0, &body)
}

/// Whether this is a ROTATE or STOP.
pub(super) fn ends_file(event: &[u8]) -> bool {
    Header::parse(event).is_some_and(|head| matches!(head.kind, kind::ROTATE | kind::STOP))
}

/// The ROTATE at the end of a file.
pub fn rotate(context: EventContext, start: u64, next: &str) -> Vec<u8> {
    let mut body = 4u64.to_le_bytes().to_vec();
    body.extend_from_slice(next.as_bytes());
    event(context, kind::ROTATE, start, 0, &body)
}

/// STOP: the server was shut down.
pub fn stop(context: EventContext, start: u64) -> Vec<u8> {
    event(context, kind::STOP, start, 0, &[])
}

pub fn query(statement: &[u8]) -> Vec<u8> {
    let mut body = vec![0; 4 + 4];
    body.extend_from_slice(&[1, 0, 0, 0, 0, b'd', 0]);
    body.extend_from_slice(statement);
    body
}

#[cfg(test)]
mod tests {
    use kingbus_binlog::event::{Checksum, FormatDescription, checksum_ok};

    use super::*;

    #[test]
    fn the_format_description_is_one() {
        for checksum in [Checksum::Crc32, Checksum::None] {
            let mut context = EventContext::new(1);
            context.checksum = checksum == Checksum::Crc32;
            let event = format_description(context, 5);
            let format = FormatDescription::parse(&event).unwrap();
            assert!(checksum_ok(&event));
            assert_eq!((format.created, format.checksum), (5, checksum));
        }
    }
}
