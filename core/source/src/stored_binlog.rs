//! Describes the end of the stored binlog, and maps a source's file names to stored names.
//!
//! A file keeps the source's name as long as the numbers keep increasing. A new source may be at a
//! lower number; a constant offset is then added to its file numbers, so that stored names never
//! repeat or go backwards. Positions are always the source's.
//!
//! MySQL does not number its files if `log_bin` contains a dot that is not followed by a number,
//! and restarts the same file repeatedly. Such a name counts as number 0, and gets a stored number
//! when it repeats.

use kingbus_binlog::event::boundary::Step;
use kingbus_binlog::event::{Checksum, FileFingerprint, HEADER_LEN, Header, kind};
use kingbus_log::state::meta::LastTransaction;
use serde::{Deserialize, Serialize};

/// How an event contradicts the stored binlog.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum OverlapError {
    #[error("an event of type {kind} starts at {start}, but this file is stored up to {stored}")]
    BeforeEnd { kind: u8, start: u64, stored: u64 },
}

/// The last stored binlog file, from which a connection resumes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredFile {
    /// Its stored name.
    pub name: String,
    /// Its ordinal among all stored files, starting at 1.
    pub ordinal: u64,
    /// How much its number exceeds the source's.
    pub raise: u64,
    /// Whether it came from the currently connected source, in which case its header is not stored
    /// again.
    pub of_source: bool,
    /// Distinguishes it from another file with the same name.
    pub mark: FileFingerprint,
    /// The position after its last complete transaction.
    pub position: u64,
    /// The last transaction, if the source must resend it.
    pub last: Option<LastTransaction>,
    /// Whether the source could resend the last transaction, but was not asked to because it is large.
    pub has_unverified_last: bool,
    /// The number of the source's file at which the previous connection ended for want of a link.
    /// The files up to that one are older than this connection.
    pub newest_existing: Option<u64>,
}

impl StoredFile {
    /// Whether the event at position `start` of this file is already stored. Fails if something
    /// else is stored at that position.
    pub(super) fn has(
        &self,
        head: &Header,
        step: Step,
        start: u64,
        checksum: Checksum,
    ) -> Result<bool, Box<OverlapError>> {
        if kind::is_previous_gtids(head.kind) {
            return Ok(true);
        }
        if start >= self.position {
            return Ok(false);
        }
        let end = start + u64::from(head.len);
        let has = match (step, head.kind) {
            // These events end a file. A source that lost only that event may have written the other.
            (Step::Control, kind::ROTATE | kind::STOP) => {
                end == self.position || self.may_end_at(start, checksum)
            }
            (Step::Control, _) => end <= self.position,
            // The source only sends transactions that are not stored.
            (Step::Begin { .. } | Step::Inside | Step::End, _) => false,
        };
        match has {
            true => Ok(true),
            false => Err(Box::new(OverlapError::BeforeEnd {
                kind: head.kind,
                start,
                stored: self.position,
            })),
        }
    }

    /// Whether what is stored from `start` on has exactly the length of a STOP or ROTATE event.
    pub(super) fn may_end_at(&self, start: u64, checksum: Checksum) -> bool {
        let stop_len = HEADER_LEN + checksum.trailer_len();
        let rotate_len = stop_len + size_of::<u64>() + self.name.len();
        [stop_len as u64, rotate_len as u64].contains(&self.position.saturating_sub(start))
    }
}

/// Returns a binlog file's number: the digits after the last dot of its name.
pub fn number(name: &str) -> Option<u64> {
    let (_, digits) = split(name)?;
    digits.parse().ok()
}

/// Adds `by` to the number in a file name, appending a number if it has none.
pub fn raised(name: &str, by: u64) -> String {
    match (split(name), number(name)) {
        (None, _) if by > 0 => format!("{name}.{by:06}"),
        (Some((base, digits)), Some(number)) => {
            let (number, width) = (number.saturating_add(by), digits.len());
            format!("{base}.{number:0width$}")
        }
        (Some(_), None) | (None, _) => name.to_owned(),
    }
}

fn split(name: &str) -> Option<(&str, &str)> {
    let is_number = |(_, digits): &(&str, &str)| {
        !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit())
    };
    name.rsplit_once('.').filter(is_number)
}

/// Returns the offset that places the source's file after `last`. The previous offset is kept if it
/// is large enough.
pub(super) fn raise_after(last: &str, file: &str, raise: u64) -> u64 {
    let number = |name| match split(name) {
        Some(_) => number(name),
        None => Some(0),
    };
    match (number(last), number(file)) {
        (Some(last), Some(number)) if number.saturating_add(raise) <= last => {
            last.saturating_add(1).saturating_sub(number)
        }
        (Some(_), Some(_)) => raise,
        (Some(_), None) | (None, _) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_may_end_with_the_other_event_but_not_earlier() {
        let has = |kind, len, stored_len: u64| {
            let stored = StoredFile {
                name: "binlog.000001".to_owned(),
                ordinal: 1,
                raise: 0,
                of_source: true,
                mark: FileFingerprint::default(),
                position: 500 + stored_len,
                last: None,
                has_unverified_last: false,
                newest_existing: None,
            };
            let head = Header {
                timestamp: 0,
                kind,
                server_id: 1,
                len,
                next_position: 500 + len,
                flags: 0,
            };
            stored.has(&head, Step::Control, 500, Checksum::Crc32)
        };
        for (kind, len) in [(kind::STOP, 23), (kind::ROTATE, 44)] {
            let accepted: Vec<u64> = (1..300)
                .filter(|stored_len| has(kind, len, *stored_len) == Ok(true))
                .collect();
            assert_eq!(accepted, [23, 44]);
        }
    }

    #[test]
    fn a_raised_name_keeps_its_base_and_its_width() {
        assert_eq!(raised("binlog.000009", 3), "binlog.000012");
        assert_eq!(raised("a.b.999999", 1), "a.b.1000000");
        for strange in ["binlog", "a.b.c", "binlog.12x"] {
            assert_eq!(raised(strange, 0), strange);
            assert_eq!(raised(strange, 3), format!("{strange}.000003"));
            assert_eq!(number(strange), None);
        }
        assert_eq!(
            raised("b.99999999999999999999", 3),
            "b.99999999999999999999"
        );
    }

    #[test]
    fn a_new_file_sorts_after_the_last_one() {
        // Another source whose file number is lower, higher, or the same.
        assert_eq!(raise_after("binlog.000007", "binlog.000001", 0), 7);
        assert_eq!(raise_after("binlog.000007", "other.000009", 0), 0);
        assert_eq!(raise_after("binlog.000007", "binlog.000007", 0), 1);
        // The next file of the same source.
        assert_eq!(raise_after("binlog.000008", "binlog.000002", 7), 7);
        // A source whose file number went backwards.
        assert_eq!(raise_after("binlog.000008", "binlog.000001", 7), 8);
        // An unnumbered file, which the source restarts.
        assert_eq!(raise_after("a.b", "a.b", 0), 1);
        assert_eq!(raise_after("a.b.000001", "a.b", 1), 2);
        assert_eq!(raise_after("a.b", "binlog.000001", 0), 0);
    }
}
