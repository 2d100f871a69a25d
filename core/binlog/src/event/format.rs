//! Parses and rewrites FORMAT_DESCRIPTION, which describes the format of a file's events.

use kingbus_base::reader::Reader;

use super::{
    CHECKSUM_LEN, Checksum, EventError, HEADER_LEN, Header, checksum_of, flags, kind, split,
};

/// Length of the NUL-padded server version field.
const VERSION_LEN: usize = 50;
/// Offset of `created`.
const CREATED_AT: usize = HEADER_LEN + 2 + VERSION_LEN;

/// A FORMAT_DESCRIPTION event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormatDescription {
    /// The version string, such as `9.7.4-2`.
    pub server_version: String,
    /// When the server was started, in seconds since 1970, if this is its first file; else 0.
    pub created: u32,
    /// The checksum of the file's events. This event itself always has a CRC32.
    pub checksum: Checksum,
    /// The length of the fixed part of each kind of event, from kind 1.
    pub header_lengths: Vec<u8>,
}

impl FormatDescription {
    /// Parses the event. Rejects sources before MySQL 5.6.1, whose events have no checksum
    /// information.
    pub fn parse(event: &[u8]) -> Result<FormatDescription, EventError> {
        let (head, body) = split(event, Checksum::Crc32)?;
        if head.kind != kind::FORMAT_DESCRIPTION {
            return Err(EventError::Kind(head.kind));
        }
        let mut r = Reader::new(body);
        let binlog_version = r.u16().ok_or(EventError::Truncated)?;
        if binlog_version != 4 {
            return Err(EventError::BinlogVersion(binlog_version));
        }
        let version = r.bytes(VERSION_LEN).ok_or(EventError::Truncated)?;
        let version = version.split(|&b| b == 0).next().unwrap_or_default();
        let server_version = String::from_utf8_lossy(version).into_owned();
        if has_no_checksums(&server_version) {
            return Err(EventError::Field("server_version: before 5.6.1"));
        }
        let created = r.u32().ok_or(EventError::Truncated)?;
        let header_len = r.u8().ok_or(EventError::Truncated)?;
        if usize::from(header_len) != HEADER_LEN {
            return Err(EventError::Field("header_len"));
        }
        let (algorithm, lengths) = r.rest().split_last().ok_or(EventError::Truncated)?;
        let checksum = match algorithm {
            0 => Checksum::None,
            1 => Checksum::Crc32,
            &other => return Err(EventError::ChecksumAlgorithm(other)),
        };
        Ok(FormatDescription {
            server_version,
            created,
            checksum,
            header_lengths: lengths.to_vec(),
        })
    }
}

/// Whether a version is before 5.6.1. False if it does not start with three numbers: the event's
/// fields are validated anyway, and new versioning schemes must not be rejected.
fn has_no_checksums(version: &str) -> bool {
    let mut numbers = version.splitn(3, '.').map(|part| {
        let end = part.find(|c: char| !c.is_ascii_digit());
        part[..end.unwrap_or(part.len())].parse::<u32>()
    });
    match (numbers.next(), numbers.next(), numbers.next()) {
        (Some(Ok(major)), Some(Ok(minor)), Some(Ok(patch))) => (major, minor, patch) < (5, 6, 1),
        _ => false,
    }
}

/// Returns the event with `created` set to 0, as a source sends it to a resuming replica. A nonzero
/// `created` signals a source restart, which makes replicas drop temporary tables. Also clears
/// IN_USE, as sources do, and recomputes the CRC32.
///
/// Any other event is returned unchanged.
pub fn without_created(event: &[u8]) -> Vec<u8> {
    altered(event, |head| head)
}

/// Like [`without_created`], for a client that starts in the middle of a file: also zeroes the next
/// position, so that the client's position does not change.
pub fn for_mid_file_start(event: &[u8]) -> Vec<u8> {
    altered(event, |head| Header {
        next_position: 0,
        ..head
    })
}

/// Like [`without_created`], for a file whose transactions up to this time are missing. Flink CDC
/// chooses a file by this event's time, and would otherwise miss those that an earlier file has.
pub fn dated_after(event: &[u8], unix_s: u64) -> Vec<u8> {
    altered(event, |head| Header {
        timestamp: head
            .timestamp
            .max(u32::try_from(unix_s + 1).unwrap_or(u32::MAX)),
        ..head
    })
}

fn altered(event: &[u8], alter: impl FnOnce(Header) -> Header) -> Vec<u8> {
    let mut out = event.to_vec();
    let Some(head) = Header::parse(event) else {
        return out;
    };
    let is_whole = head.len as usize == event.len();
    let has_room = event.len() >= CREATED_AT + 4 + CHECKSUM_LEN;
    if head.kind != kind::FORMAT_DESCRIPTION || !is_whole || !has_room {
        return out;
    }
    let flags = head.flags & !flags::IN_USE;
    out[..HEADER_LEN].copy_from_slice(&alter(Header { flags, ..head }).encode());
    out[CREATED_AT..CREATED_AT + 4].fill(0);
    with_checksum(out)
}

/// Recomputes the event's CRC32. A source that sends events without checksums sets `created` to 0
/// without updating the CRC32.
pub fn with_checksum(mut event: Vec<u8>) -> Vec<u8> {
    if let Some(end) = event.len().checked_sub(CHECKSUM_LEN) {
        let crc = checksum_of(&event[..end]);
        event[end..].copy_from_slice(&crc.to_le_bytes());
    }
    event
}

#[cfg(test)]
mod tests {
    use super::super::{checksum_ok, make};
    use super::*;

    /// Builds the event as a 9.7.4 source writes it to its file.
    fn real(timestamp: u32, server_id: u32, created: u32) -> Vec<u8> {
        const LENGTHS: [u8; 42] = [
            0, 13, 0, 8, 0, 0, 0, 0, 4, 0, 4, 0, 0, 0, 99, 0, 4, 26, 8, 0, 0, 0, 0, 0, 0, 2, 0, 0,
            0, 10, 10, 10, 42, 42, 0, 18, 52, 0, 10, 40, 0, 0,
        ];
        let mut body = vec![4, 0];
        body.extend_from_slice(b"9.7.4-2");
        body.resize(2 + VERSION_LEN, 0);
        body.extend_from_slice(&created.to_le_bytes());
        body.push(19);
        body.extend_from_slice(&LENGTHS);
        body.push(1);
        let head = Header {
            timestamp,
            kind: kind::FORMAT_DESCRIPTION,
            server_id,
            next_position: 127,
            ..Header::default()
        };
        make(head, &body, true)
    }

    fn crc(event: &[u8]) -> [u8; 4] {
        *event.last_chunk().unwrap()
    }

    #[test]
    fn without_created_is_what_a_real_source_sends() {
        // Checksums of the events on the wire: to a replica without GTIDs, and to one with some.
        assert_eq!(
            crc(&real(1_795_200_285, 13401, 1_795_200_285)),
            [0xc7, 0xbd, 0x0d, 0x1e]
        );
        assert_eq!(
            crc(&real(1_795_199_543, 13401, 1_795_199_543)),
            [0x73, 0x61, 0xe2, 0xd8]
        );
        let file = real(1_795_199_864, 13401, 1_795_199_864);
        assert_eq!(crc(&without_created(&file)), [0xdd, 0xf8, 0xc6, 0x2c]);
        assert!(checksum_ok(&without_created(&file)));
    }

    #[test]
    fn the_in_use_flag_is_outside_the_checksum_and_not_passed_on() {
        let file = real(1, 2, 3);
        let mut in_use = file.clone();
        in_use[17] |= 1;
        assert!(checksum_ok(&in_use));
        assert_eq!(without_created(&in_use), without_created(&file));
        let parsed = FormatDescription::parse(&in_use).unwrap();
        assert_eq!(parsed.server_version, "9.7.4-2");
        assert_eq!(parsed.created, 3);
        assert_eq!(parsed.checksum, Checksum::Crc32);
        assert_eq!(parsed.header_lengths.len(), 42);
    }

    #[test]
    fn version_schemes_to_come_do_not_stop_the_parser() {
        for new in [
            "9.7.4-2",
            "2026.11.1.4",
            "26.1",
            "banana",
            "",
            "5.6.1",
            "10.11.18-MariaDB",
        ] {
            assert!(!has_no_checksums(new), "{new}");
        }
        for old in ["5.6.0", "5.5.62-log", "4.1.22", "5.1.73"] {
            assert!(has_no_checksums(old), "{old}");
        }
    }
}
