//! Converts values to the representations of Debezium and Maxwell. They are derived from kingbus's
//! own text, so that each stored format has one decoder. Debezium's follow its defaults, with
//! `decimal.handling.mode=string` because a line has no schema to carry the scale.

use time::{Date, Month};

use super::geometry;
use super::line::Format;
use super::table::{Column, Kind};
use super::text::{put_base64, put_signed, put_text};

const DAY_US: i64 = 86_400_000_000;

/// Converts the value in `out[from..]` in place. Returns None if it is malformed.
pub(super) fn convert(
    format: Format,
    out: &mut Vec<u8>,
    from: usize,
    column: &Column,
    bytes: &[u8],
) -> Option<()> {
    match format {
        Format::Kingbus => Some(()),
        Format::Debezium => debezium(out, from, column, bytes),
        Format::Maxwell => maxwell(out, from, column, bytes),
    }
}

fn debezium(out: &mut Vec<u8>, from: usize, column: &Column, bytes: &[u8]) -> Option<()> {
    match column.kind {
        Kind::Date => since_1970(out, from, DAY_US),
        Kind::DateTime(..=3) | Kind::OldDateTime => since_1970(out, from, 1_000),
        Kind::DateTime(_) => since_1970(out, from, 1),
        Kind::Timestamp(_) | Kind::OldTimestamp if out[from + 1] == b'0' => {
            since_1970(out, from, 1)
        }
        Kind::Timestamp(_) | Kind::OldTimestamp => {
            out[from + "\"1970-01-01".len()] = b'T';
            out.insert(out.len() - 1, b'Z');
        }
        Kind::Time(_) | Kind::OldTime => {
            let sign = if out[from + 1] == b'-' { -1 } else { 1 };
            let ([hour, minute, second, ..], micros) = take_numbers(out, from);
            put_signed(
                out,
                sign * (((hour * 60 + minute) * 60 + second) * 1_000_000 + micros),
            );
        }
        Kind::Bit(1) => {
            out.truncate(from);
            out.extend_from_slice(if bytes == [0] { b"false" } else { b"true" });
        }
        Kind::Bit(_) => {
            out.truncate(from);
            put_base64(out, &bytes.iter().rev().copied().collect::<Vec<u8>>());
        }
        Kind::Json(_) => {
            let document = out.split_off(from);
            put_text(out, &String::from_utf8_lossy(&document));
        }
        Kind::Geometry(_) => {
            out.truncate(from);
            geometry::put_parts(out, bytes, column.is_point)?;
        }
        _ => {}
    }
    Some(())
}

fn maxwell(out: &mut Vec<u8>, from: usize, column: &Column, bytes: &[u8]) -> Option<()> {
    match column.kind {
        Kind::Decimal(_) => {
            out.pop();
            out.remove(from);
        }
        // No member of a SET has a comma.
        Kind::Set(_) if !column.values.is_empty() => {
            let members = String::from_utf8_lossy(&out.split_off(from)).replace(',', "\",\"");
            out.push(b'[');
            if members != "\"\"" {
                out.extend_from_slice(members.as_bytes());
            }
            out.push(b']');
        }
        Kind::Geometry(_) => {
            out.truncate(from);
            geometry::put_well_known_text(out, bytes)?;
        }
        _ => {}
    }
    Some(())
}

/// Converts a date or datetime to units of `unit_us` microseconds since 1970; null if its month or
/// day is zero.
fn since_1970(out: &mut Vec<u8>, from: usize, unit_us: i64) {
    let ([year, month, day, hour, minute, second], micros) = take_numbers(out, from);
    let Some(first) = start_of_month(year, month).filter(|_| day > 0) else {
        return out.extend_from_slice(b"null");
    };
    // With ALLOW_INVALID_DATES a column can hold 31 February, which then counts into March.
    let seconds = first + (((day - 1) * 24 + hour) * 60 + minute) * 60 + second;
    put_signed(out, (seconds * 1_000_000 + micros).div_euclid(unit_us));
}

/// Returns the start of a month in seconds since 1970.
fn start_of_month(year: i64, month: i64) -> Option<i64> {
    let month = Month::try_from(u8::try_from(month).ok()?).ok()?;
    let date = Date::from_calendar_date(year.try_into().ok()?, month, 1).ok()?;
    Some(date.midnight().as_utc().unix_timestamp())
}

/// Removes a date or time from the end of `out`, and returns its components and its fraction in
/// microseconds.
fn take_numbers(out: &mut Vec<u8>, from: usize) -> ([i64; 6], i64) {
    let number = |digits: &[u8]| {
        digits
            .iter()
            .fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'))
    };
    let mut parts = out[from..out.len() - 1].split(|byte| *byte == b'.');
    let (whole, fraction) = (
        parts.next().unwrap_or_default(),
        parts.next().unwrap_or_default(),
    );
    let mut whole = whole
        .split(|byte| !byte.is_ascii_digit())
        .filter(|digits| !digits.is_empty());
    let numbers = [(); 6].map(|()| whole.next().map_or(0, number));
    let micros = number(fraction) * 10_i64.pow(6 - fraction.len() as u32);
    out.truncate(from);
    (numbers, micros)
}
