//! Converts values to the representations of Debezium and Maxwell. They are derived from kingbus's
//! own text, so that each stored format has one decoder. Debezium's follow its defaults, with
//! `decimal.handling.mode=string` because a line need not have a schema to carry the scale.

use jiff::civil::Date;
use num_bigint::BigInt;

use super::{Written, geometry, selected, set_members};
use crate::Format;
use crate::table_map::{Column, Kind};
use crate::text::{close, put_base64, put_signed, put_text};

const DAY_US: i64 = 86_400_000_000;

/// Debezium's `decimal.handling.mode`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Decimals {
    #[default]
    String,
    /// The unscaled value in two's complement, as base64.
    Precise,
    Double,
}

/// Converts the value in `out[from..]` in place. Returns None if it is malformed.
pub(crate) fn convert(
    format: Format,
    out: &mut Vec<u8>,
    from: usize,
    column: &Column,
    bytes: &[u8],
    written: Written,
) -> Option<Written> {
    match format {
        Format::Kingbus => Some(written),
        // The implicit default of a NOT NULL column is not a geometry.
        Format::Debezium | Format::Maxwell
            if matches!(column.kind, Kind::Geometry(_)) && bytes.is_empty() =>
        {
            out.truncate(from);
            out.extend_from_slice(b"null");
            Some(Written::Exact)
        }
        Format::Debezium => debezium(out, from, column, bytes).map(|()| written),
        Format::Maxwell => maxwell(out, from, column, bytes, written),
    }
}

/// Replaces a zero date in `out[from..]` with the epoch, because no field of Debezium's record key
/// is optional.
pub(crate) fn replace_zero_date(out: &mut Vec<u8>, from: usize, column: &Column) {
    let epoch: &[u8] = match column.kind {
        Kind::Date | Kind::DateTime(_) | Kind::OldDateTime(_) => b"0",
        Kind::Timestamp(_) | Kind::OldTimestamp(_) => b"\"1970-01-01T00:00:00Z\"",
        _ => return,
    };
    if out[from..] == *b"null" {
        out.truncate(from);
        out.extend_from_slice(epoch);
    }
}

fn debezium(out: &mut Vec<u8>, from: usize, column: &Column, bytes: &[u8]) -> Option<()> {
    match column.kind {
        Kind::Decimal(_) if column.decimals == Decimals::Double => unquote(out, from),
        Kind::Decimal(_) if column.decimals == Decimals::Precise => {
            let digits: Vec<u8> = out
                .drain(from..)
                .filter(|byte| !b"\".".contains(byte))
                .collect();
            put_base64(out, &BigInt::parse_bytes(&digits, 10)?.to_signed_bytes_be());
        }
        Kind::Date => since_1970(out, from, DAY_US),
        Kind::DateTime(..=3) | Kind::OldDateTime(..=3) => since_1970(out, from, 1_000),
        Kind::DateTime(_) | Kind::OldDateTime(_) => since_1970(out, from, 1),
        Kind::Timestamp(_) | Kind::OldTimestamp(_) if out[from + 1] == b'0' => {
            since_1970(out, from, 1)
        }
        Kind::Timestamp(_) | Kind::OldTimestamp(_) => {
            out[from + "\"1970-01-01".len()] = b'T';
            out.insert(out.len() - 1, b'Z');
        }
        Kind::Time(_) | Kind::OldTime(_) => {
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
            geometry::put_parts(out, bytes, column.is_point())?;
        }
        _ => {}
    }
    Some(())
}

fn maxwell(
    out: &mut Vec<u8>,
    from: usize,
    column: &Column,
    bytes: &[u8],
    written: Written,
) -> Option<Written> {
    match column.kind {
        Kind::Decimal(_) => unquote(out, from),
        Kind::Set(_) if written == Written::Exact => {
            out.truncate(from);
            out.push(b'[');
            let put = |member: &str| {
                put_text(out, member);
                out.push(b',');
            };
            match column.is_textual {
                true => column
                    .charset
                    .member(selected::choice(bytes)?.1)?
                    .split_terminator(',')
                    .for_each(put),
                false => set_members(column, bytes)?.for_each(put),
            }
            close(out, b']');
        }
        Kind::Geometry(_) => {
            let base64_end = out.len();
            if geometry::put_well_known_text(out, bytes).is_none() {
                out.truncate(base64_end);
                return Some(Written::Unconverted);
            }
            out.drain(from..base64_end);
        }
        _ => {}
    }
    Some(written)
}

pub(crate) fn unquote(out: &mut Vec<u8>, from: usize) {
    out.pop();
    out.remove(from);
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
    let first = Date::new(year.try_into().ok()?, month.try_into().ok()?, 1).ok()?;
    Some(first.duration_since(Date::constant(1970, 1, 1)).as_secs())
}

/// Removes a date or time from the end of `out`, and returns its components and its fraction in
/// microseconds.
fn take_numbers(out: &mut Vec<u8>, from: usize) -> ([i64; 6], i64) {
    let (mut numbers, mut micros) = ([0; 6], 0);
    let mut rest = &out[from + 1..];
    rest = rest.strip_prefix(b"-").unwrap_or(rest);
    for number in &mut numbers {
        while let [digit @ b'0'..=b'9', later @ ..] = rest {
            *number = *number * 10 + i64::from(digit - b'0');
            rest = later;
        }
        if let [b'-' | b':' | b' ', later @ ..] = rest {
            rest = later;
        }
    }
    if let [b'.', fraction @ .., b'"'] = rest {
        let digits = fraction.iter().map(|digit| i64::from(digit - b'0'));
        micros =
            digits.fold(0, |sum, digit| sum * 10 + digit) * 10_i64.pow(6 - fraction.len() as u32);
    }
    out.truncate(from);
    (numbers, micros)
}
