//! Formats one column value as JSON.
//!
//! | type | JSON |
//! |---|---|
//! | integers, YEAR, BIT | number |
//! | FLOAT, DOUBLE | the shortest number that round-trips |
//! | DECIMAL | string with all digits |
//! | DATE, TIME, DATETIME | string, as MySQL prints it |
//! | TIMESTAMP | the same, in UTC |
//! | CHAR, VARCHAR, TEXT | string, converted to UTF-8 |
//! | ENUM, SET | string with the names; a number if the names are unknown |
//! | JSON | the document |
//! | UUID, INET4, INET6 | string |
//! | VECTOR | array of numbers |
//! | BINARY, BLOB, GEOMETRY | string, base64 of the stored bytes |

pub(crate) mod compat;
pub mod decimal;
mod geometry;
pub(crate) mod json;
pub mod selected;
pub mod time;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kingbus_base::reader::Reader;
use kingbus_schema::Encoding;
use kingbus_schema::charset::Charset;

use self::decimal::put_decimal;
use self::json::put_json;
use super::text::{
    put_base64, put_escaped, put_plain, put_real, put_signed, put_text, put_unsigned,
};
use crate::patch::Patches;
use crate::table_map::{Column, Kind};

/// How a value was written, which determines the notes on its line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    Exact,
    /// As base64, like all values of its column.
    Binary,
    /// As base64, because this value cannot be converted.
    Unconverted,
    /// As the number of an ENUM or SET value, because a member is unknown.
    Number,
    /// With U+FFFD for invalid UTF-8 inside a JSON document.
    Lossy,
}

/// Returns a value as the native format shows it, after any partial updates, or None if it is malformed.
pub fn plain_json(
    column: &Column,
    bytes: &[u8],
    patches: Option<Patches<'_>>,
) -> Option<(Vec<u8>, Written)> {
    let mut json = Vec::new();
    let written = match patches {
        Some(patches) => patches.put_applied(&mut json, bytes)?,
        None => put_value(&mut json, column, bytes)?,
    };
    Some((json, written))
}

/// Returns a value without JSON's quoting: binary strings as they are, and anything else as text.
pub fn unquoted(column: &Column, bytes: &[u8]) -> Option<Vec<u8>> {
    let (json, written) = plain_json(column, bytes, None)?;
    if matches!(column.kind, Kind::Json(_)) || !json.starts_with(b"\"") {
        return Some(json);
    }
    let text: String = serde_json::from_slice(&json).ok()?;
    match written {
        Written::Binary | Written::Unconverted => BASE64_STANDARD.decode(text).ok(),
        Written::Exact | Written::Number | Written::Lossy => Some(text.into_bytes()),
    }
}

/// Appends the value, or returns None if it is malformed.
pub(crate) fn put_value(out: &mut Vec<u8>, column: &Column, bytes: &[u8]) -> Option<Written> {
    if column.is_textual {
        return crate::value::selected::put_value(out, column, bytes);
    }
    let mut r = Reader::new(bytes);
    let quoted = |out: &mut Vec<u8>, put: &dyn Fn(&mut Vec<u8>) -> Option<()>| {
        out.push(b'"');
        put(out)?;
        out.push(b'"');
        Some(())
    };
    match column.kind {
        Kind::Int(_) if column.unsigned => put_unsigned(out, little_endian(bytes)),
        Kind::Int(_) => put_signed(out, sign_extended(bytes)),
        Kind::Float => put_real(out, f32::from_bits(r.u32()?)),
        Kind::Double => put_real(out, f64::from_bits(r.u64()?)),
        Kind::Decimal(shape) => quoted(out, &|out| put_decimal(out, shape, bytes))?,
        Kind::Null => out.extend_from_slice(b"null"),
        Kind::Year => match r.u8()? {
            0 => out.push(b'0'),
            year => put_unsigned(out, 1900 + u64::from(year)),
        },
        Kind::Date => quoted(out, &|out| time::put_date(out, bytes))?,
        Kind::Time(digits) => quoted(out, &|out| time::put_time(out, bytes, digits))?,
        Kind::DateTime(digits) => quoted(out, &|out| time::put_datetime(out, bytes, digits))?,
        Kind::Timestamp(digits) => quoted(out, &|out| time::put_timestamp(out, bytes, digits))?,
        Kind::OldTime(digits) => quoted(out, &|out| time::put_old_time(out, bytes, digits))?,
        Kind::OldDateTime(digits) => {
            quoted(out, &|out| time::put_old_datetime(out, bytes, digits))?
        }
        Kind::OldTimestamp(digits) => {
            quoted(out, &|out| time::put_old_timestamp(out, bytes, digits))?
        }
        Kind::Bit(_) => {
            let number = bytes
                .iter()
                .fold(0, |number, byte| number << 8 | u64::from(*byte));
            put_unsigned(out, number);
        }
        Kind::Enum(_) | Kind::Set(_) => {
            let put = if matches!(column.kind, Kind::Enum(_)) {
                put_enum
            } else {
                put_set
            };
            if column.values.is_empty() || put(out, column, bytes).is_none() {
                put_unsigned(out, little_endian(bytes));
                return Some(Written::Number);
            }
        }
        Kind::Char(_) if column.encoding.is_shown_as_text() => {
            put_text(out, &column.binary_as_text(bytes)?)
        }
        Kind::Text(_) if column.encoding == Encoding::Compressed => {
            return Some(put_string(out, column, &column.inflated(bytes)?));
        }
        Kind::Char(_) if column.charset == Charset::Binary => {
            put_base64(out, &column.padded(bytes));
            return Some(Written::Binary);
        }
        Kind::Text(_) | Kind::Char(_) => return Some(put_string(out, column, bytes)),
        Kind::Geometry(_) => {
            put_base64(out, bytes);
            return Some(Written::Binary);
        }
        Kind::Json(_) => return put_json(out, bytes),
        Kind::Vector(_) => {
            out.push(b'[');
            while !r.is_empty() {
                if r.len() < bytes.len() {
                    out.push(b',');
                }
                put_real(out, f32::from_bits(r.u32()?));
            }
            out.push(b']');
        }
    }
    Some(Written::Exact)
}

#[inline]
fn put_string(out: &mut Vec<u8>, column: &Column, bytes: &[u8]) -> Written {
    if put_plain_text(out, column, bytes) {
        return Written::Exact;
    }
    let Some(text) = column.charset.decode(bytes) else {
        put_base64(out, bytes);
        return if column.charset == Charset::Binary {
            Written::Binary
        } else {
            Written::Unconverted
        };
    };
    put_text(out, &text);
    Written::Exact
}

fn put_plain_text(out: &mut Vec<u8>, column: &Column, bytes: &[u8]) -> bool {
    matches!(column.charset, Charset::Utf8 | Charset::Utf8mb3) && put_plain(out, bytes)
}

pub(crate) fn sign_extended(bytes: &[u8]) -> i64 {
    let unused = 64 - 8 * bytes.len() as u32;
    (little_endian(bytes) << unused) as i64 >> unused
}

pub(crate) fn little_endian(bytes: &[u8]) -> u64 {
    bytes
        .iter()
        .rev()
        .fold(0, |number, byte| number << 8 | u64::from(*byte))
}

/// Appends an ENUM value, or nothing if its member is unknown. Index 0 stands for an invalid value,
/// which MySQL shows as an empty string.
fn put_enum(out: &mut Vec<u8>, column: &Column, bytes: &[u8]) -> Option<()> {
    match usize::try_from(little_endian(bytes)).ok()? {
        0 => put_text(out, ""),
        number => put_text(out, column.values.get(number - 1)?.as_ref()?),
    }
    Some(())
}

/// Appends a SET value, or nothing if one of its members is unknown.
fn put_set(out: &mut Vec<u8>, column: &Column, bytes: &[u8]) -> Option<()> {
    let members = set_members(column, bytes)?;
    out.push(b'"');
    let start = out.len();
    for member in members {
        // MySQL writes no comma after a leading empty member.
        if out.len() > start {
            out.push(b',');
        }
        put_escaped(out, member);
    }
    out.push(b'"');
    Some(())
}

/// Whether an ENUM or SET value is not the one that its text stands for, because a member is empty or a
/// duplicate.
pub fn is_alias(column: &Column, bytes: &[u8]) -> bool {
    let number = || {
        if column.is_textual {
            selected::choice(bytes).map_or(0, |(number, _)| number)
        } else {
            little_endian(bytes)
        }
    };
    let is_empty = |at: usize| matches!(column.values.get(at), Some(Some(text)) if text.is_empty());
    let is_duplicate = |at: usize| match column.values.get(at) {
        Some(Some(text)) if column.is_textual && is_placeholder(column, text, bytes) => false,
        Some(member @ Some(_)) => column.values[..at].contains(member),
        Some(None) | None => false,
    };
    match column.kind {
        Kind::Enum(_) => match number() as usize {
            0 => (0..column.values.len()).any(is_empty),
            number => is_duplicate(number - 1),
        },
        Kind::Set(_) => {
            let bits = number();
            (0..64).any(|at| bits >> at & 1 != 0 && (is_empty(at) || is_duplicate(at)))
        }
        _ => false,
    }
}

/// Whether a selected value shows that the question marks in a member's description stand for other
/// characters. The query server describes all four-byte characters that way.
fn is_placeholder(column: &Column, described: &str, bytes: &[u8]) -> bool {
    described.contains('?')
        && selected::choice(bytes)
            .and_then(|(_, text)| column.charset.member(text))
            .is_none_or(|text| {
                &*text != described && text.split(',').all(|member| member != described)
            })
}

/// Returns the members of a SET value, if all of them are known.
pub(crate) fn set_members<'a>(
    column: &'a Column,
    bytes: &[u8],
) -> Option<impl Iterator<Item = &'a str>> {
    let bits = little_endian(bytes);
    let members = (0..u64::BITS - bits.leading_zeros())
        .filter(move |at| bits >> at & 1 != 0)
        .map(|at| column.values.get(at as usize)?.as_deref());
    members
        .clone()
        .all(|member| member.is_some())
        .then(|| members.flatten())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_with_a_duplicate_or_empty_member_is_an_alias() {
        for (kind, aliases) in [
            (Kind::Enum(1), &[0, 3][..]),
            (Kind::Set(1), &[4, 5, 6, 7, 8]),
        ] {
            let column = Column {
                values: ["a", "b", "a", ""].map(|text| Some(text.to_owned())).into(),
                ..Column::new(kind, String::new())
            };
            let found = (0..=8).filter(|number| is_alias(&column, &[*number]));
            assert_eq!(Vec::from_iter(found), aliases);
        }
    }

    #[test]
    fn selected_member_is_a_duplicate_if_its_question_mark_is_real() {
        for (kind, value, expected) in [
            (Kind::Enum(1), "1:?", false),
            (Kind::Enum(1), "2:?", true),
            (Kind::Enum(1), "2:🐢", false),
            (Kind::Set(1), "6:?,a?", true),
            (Kind::Set(1), "6:🐢,a?", false),
        ] {
            let column = Column {
                values: ["?", "?", "a?"].map(|text| Some(text.to_owned())).into(),
                charset: Charset::named("utf8mb4"),
                is_textual: true,
                ..Column::new(kind, String::new())
            };
            assert_eq!(is_alias(&column, value.as_bytes()), expected, "{value}");
        }
    }

    /// The corpus files cover the other types.
    #[test]
    fn values_of_rare_types_are_as_the_server_prints_them() {
        let json_time = (-(((1i64 << 12 | 2 << 6 | 3) << 24) + 500_000)).to_le_bytes();
        let cases: [(Kind, &[u8], &str); 9] = [
            (
                Kind::Vector(4),
                &[1.5f32, -2.25].map(f32::to_le_bytes).concat(),
                "[1.5,-2.25]",
            ),
            (Kind::Vector(4), &[], "[]"),
            (
                Kind::OldTime(0),
                &123_456i32.to_le_bytes()[..3],
                r#""12:34:56""#,
            ),
            (
                Kind::OldTime(0),
                &(-8_385_959i32).to_le_bytes()[..3],
                r#""-838:59:59""#,
            ),
            (
                Kind::OldDateTime(0),
                &20_240_229_123_456u64.to_le_bytes(),
                r#""2024-02-29 12:34:56""#,
            ),
            (
                Kind::OldTimestamp(0),
                &1_000_000_000u32.to_le_bytes(),
                r#""2001-09-09 01:46:40""#,
            ),
            (Kind::Char(3), b"a", r#""YQAA""#),
            (
                Kind::Json(4),
                &[0x0f, 15, 1, 0xff],
                r#""base64:type15:/w==""#,
            ),
            (
                Kind::Json(4),
                &[&[0x0f, 11, 8], &json_time[..]].concat(),
                r#""-01:02:03.500000""#,
            ),
        ];
        for (kind, bytes, said) in cases {
            let (mut out, mut column) = (Vec::new(), Column::new(kind, "c".to_owned()));
            column.charset = Charset::Binary;
            put_value(&mut out, &column, bytes).expect(said);
            assert_eq!(String::from_utf8_lossy(&out), said);
        }
    }
}
