//! Parses GTID sets and positions in the binlog.

use std::ops::Range;

use kingbus_binlog::gtid::{Gtid, GtidError, GtidSet};
use kingbus_binlog::scn::Scn;

use super::time::{self, Clock};
use super::{InputError, is_digits, trim};

/// The numbers that are plausible as Unix seconds: the years 2001 to 2286.
const UNIX_SECONDS: Range<u64> = 1_000_000_000..10_000_000_000;

const UUID_CHARS: usize = 36;

/// A position in the binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// Before the oldest stored transaction: `earliest`.
    Earliest,
    /// After the newest transaction: `latest` or `now`.
    Latest,
    /// One transaction: `5` or `scn:5`.
    Scn(Scn),
    /// One transaction: `UUID:5`.
    Gtid(Gtid),
    /// The boundary between these transactions and all others: `UUID:1-5`. The set of only the fifth
    /// is `UUID:5-5`.
    Gtids(GtidSet),
    /// Before the first transaction committed at or after this time, in Unix microseconds.
    Time(u64),
    /// A binlog file, or an offset in it: `binlog.000042`, `binlog.000042:157`.
    File { name: String, offset: Option<u64> },
}

impl Position {
    /// Parses a position. A bare number is an SCN.
    pub fn parse(text: &str, clock: &Clock) -> Result<Position, InputError> {
        let text = trim(text);
        let lower = text.to_ascii_lowercase();
        let number = lower
            .strip_prefix("scn")
            .map(|rest| rest.trim_start_matches([':', '=', ' ']));
        let number = number.unwrap_or(text);
        if let (true, Ok(scn)) = (is_digits(number), number.parse()) {
            return Ok(Position::Scn(Scn(scn)));
        }
        match lower.as_str() {
            "earliest" => return Ok(Position::Earliest),
            "latest" | "now" => return Ok(Position::Latest),
            _ => {}
        }
        // A date such as `2026-12-22` is also a MariaDB GTID, which `gtid:` selects.
        let (is_time, text) = match lower.strip_prefix("gtid:") {
            Some(gtids) => (false, gtids),
            None => (is_date(text), text),
        };
        if is_time {
            return time::parse(text, clock).map(Position::Time);
        }
        if let Ok(gtid) = text.parse() {
            return Ok(Position::Gtid(gtid));
        }
        let unrecognized = match parse_gtids(text) {
            Ok(gtids) => return Ok(Position::Gtids(gtids)),
            Err(error) if starts_with_uuid(text) => {
                return Err(InputError::invalid(
                    text,
                    format!("is not a GTID set: {error}"),
                ));
            }
            Err(_) => InputError::invalid(
                text,
                "is not a position. Give a GTID, a GTID set, scn:NUMBER, FILE:OFFSET, a time such as \
                 2026-12-22T10:00:00Z, earliest or latest",
            ),
        };
        match (time::parse(text, clock), file(text)) {
            (Ok(us), _) => Ok(Position::Time(us)),
            (Err(_), Some(file)) => Ok(file),
            (Err(error), None)
                if text.contains(|c: char| c.is_ascii_digit()) && is_time_like(text) =>
            {
                Err(error)
            }
            (Err(_), None) => Err(unrecognized),
        }
    }

    /// Like [`parse`](Self::parse), for commands that also take Unix seconds as a bare number.
    /// `last_scn` is called only for a number that could be either.
    pub fn parse_or_unix_time<E: From<InputError>>(
        text: &str,
        clock: &Clock,
        last_scn: impl FnOnce() -> Result<Scn, E>,
    ) -> Result<Position, E> {
        let text = trim(text);
        match Position::parse(text, clock)? {
            Position::Scn(Scn(number)) if is_digits(text) && UNIX_SECONDS.contains(&number) => {
                if number > last_scn()?.number() {
                    return Ok(Position::Time(number * 1_000_000));
                }
                let readings =
                    format!("an SCN or seconds since 1970. Write scn:{number} or @{number}");
                Err(InputError::ambiguous(text, readings).into())
            }
            position => Ok(position),
        }
    }
}

/// Parses a GTID set, also with the escaped newlines that `mysql --batch` prints.
pub fn parse_gtids(text: &str) -> Result<GtidSet, GtidError> {
    trim(text).replace("\\n", "\n").parse()
}

/// Whether the text looks like a date.
fn is_date(text: &str) -> bool {
    let numbers: Result<Vec<u32>, _> = text.split('-').map(str::parse).collect();
    matches!(numbers.as_deref(), Ok([1970..=2199, 0..=99, 0..=99]))
}

fn starts_with_uuid(text: &str) -> bool {
    let is_uuid_char = |c: &char| c.is_ascii_hexdigit() || *c == '-';
    text.chars().take_while(is_uuid_char).count() >= UUID_CHARS - 4
}

/// Whether the text was more likely meant as a time than as any other position.
fn is_time_like(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_digit() || "@#".contains(c))
        || text.starts_with("now")
        || text.contains(' ')
}

/// Parses `NAME.NUMBER` or `NAME.NUMBER:OFFSET`, without any directory.
fn file(text: &str) -> Option<Position> {
    let (path, offset) = match text.rsplit_once(':') {
        Some((path, offset)) => (path, Some(offset.trim().parse().ok()?)),
        None => (text, None),
    };
    let name = path.rsplit('/').next()?;
    let (base, number) = name.rsplit_once('.')?;
    // MySQL pads the number to six digits, which tells it from the year in `22.12.2026`.
    let is_file = !base.is_empty() && !base.contains(':') && is_digits(number) && number.len() >= 6;
    let name = name.to_owned();
    is_file.then_some(Position::File { name, offset })
}
