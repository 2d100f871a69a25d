//! Formats a value from a `SELECT` exactly as the same value from the binlog.
//!
//! Strings, bits and spatial values arrive in their stored form. Most other types arrive as text, which is
//! validated, because a key can also come from a consumer's position and goes into SQL.

use crate::table_map::{Column, Kind};
use crate::text::{has_any, put_escaped, put_quoted, put_real, put_text, put_unsigned};
use crate::value::json::put_double;
use crate::value::{Written, put_plain_text};

/// What precedes the coordinates of a point: SRID 0, little-endian, and the type.
const POINT_HEADER: [u8; 9] = [0, 0, 0, 0, 1, 1, 0, 0, 0];

/// Returns the expression that selects a column without loss. The values of a key go into positions,
/// whose format is fixed.
pub fn expression(column: &Column, name: &str, is_in_key: bool) -> String {
    match column.kind {
        _ if column.encoding.is_shown_as_text() => format!("CAST({name} AS BINARY)"),
        // A point has the number's bits. Printing them costs the server as much as six other columns.
        Kind::Float | Kind::Double if !is_in_key => format!("POINT({name}, 0)"),
        // A FLOAT is otherwise rounded to six digits.
        Kind::Float | Kind::Double => format!("{name} * 1e0"),
        Kind::Enum(_) | Kind::Set(_) => {
            format!("CONCAT(CAST({name} AS UNSIGNED), ':', CAST({name} AS BINARY))")
        }
        _ => name.to_owned(),
    }
}

/// Whether that expression yields text instead of the stored form.
pub fn is_textual(kind: Kind) -> bool {
    !matches!(
        kind,
        Kind::Text(_) | Kind::Char(_) | Kind::Bit(_) | Kind::Geometry(_) | Kind::Vector(_)
    )
}

/// Appends a textual value, or returns `None` if it is malformed.
pub(crate) fn put_value(out: &mut Vec<u8>, column: &Column, text: &[u8]) -> Option<Written> {
    match column.kind {
        Kind::Int(_) | Kind::Year => out.extend_from_slice(number(text)?),
        Kind::Float => put_real(out, real(text)? as f32),
        Kind::Double => put_real(out, real(text)?),
        Kind::Decimal(_) => put_quoted(out, number(text)?),
        Kind::Enum(_) | Kind::Set(_) => {
            let (number, members) = choice(text)?;
            if put_plain_text(out, column, members) {
                return Some(Written::Exact);
            }
            let Some(members) = column.charset.member(members) else {
                put_unsigned(out, number);
                return Some(Written::Number);
            };
            put_text(out, &members);
        }
        Kind::Json(_) => return put_document(out, text),
        kind => {
            let len_min = if matches!(kind, Kind::Time(_) | Kind::Date) {
                8
            } else {
                19
            };
            let is_time = !has_any(text, |byte| {
                !((b'-'..=b':').contains(&byte) & (byte != b'/') | (byte == b' '))
            });
            put_quoted(
                out,
                Some(text).filter(|_| is_time && (len_min..=26).contains(&text.len()))?,
            );
        }
    }
    Some(Written::Exact)
}

/// Parses either form of a FLOAT or DOUBLE.
pub(crate) fn real(selected: &[u8]) -> Option<f64> {
    match selected.strip_prefix(&POINT_HEADER) {
        Some(coordinates) => coordinates.first_chunk().copied().map(f64::from_le_bytes),
        None => str::from_utf8(selected).ok()?.parse().ok(),
    }
}

/// Splits an ENUM or SET value into its number and its members.
pub(crate) fn choice(text: &[u8]) -> Option<(u64, &[u8])> {
    let colon = text.iter().position(|byte| *byte == b':')?;
    Some((
        str::from_utf8(&text[..colon]).ok()?.parse().ok()?,
        &text[colon + 1..],
    ))
}

/// Validates a number and removes the padding of ZEROFILL.
fn number(mut text: &[u8]) -> Option<&[u8]> {
    while let [b'0', b'0'..=b'9', ..] = text {
        text = &text[1..];
    }
    let digits = text.strip_prefix(b"-").unwrap_or(text);
    (!digits.is_empty() && digits.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'.')))
        .then_some(text)
}

/// Removes the spaces from MySQL's JSON text, and respells its doubles.
fn put_document(out: &mut Vec<u8>, bytes: &[u8]) -> Option<Written> {
    let text = String::from_utf8_lossy(bytes);
    let (mut rest, mut in_string) = (text.as_bytes(), false);
    while let Some(&byte) = rest.first() {
        let mut len = 1;
        match (byte, in_string) {
            (b' ', false) => {}
            (b'-' | b'0'..=b'9', false) => {
                len = rest
                    .iter()
                    .take_while(|byte| !b",]}".contains(byte))
                    .count();
                put_json_number(out, str::from_utf8(&rest[..len]).ok()?)?;
            }
            (b'\\', true) => {
                len = 2;
                out.extend_from_slice(rest.get(..len)?);
            }
            (..b' ', true) => put_escaped(out, str::from_utf8(&rest[..1]).ok()?),
            _ => {
                in_string ^= byte == b'"';
                out.push(byte);
            }
        }
        rest = &rest[len..];
    }
    Some(if text.as_bytes() == bytes {
        Written::Exact
    } else {
        Written::Lossy
    })
}

fn put_json_number(out: &mut Vec<u8>, text: &str) -> Option<()> {
    // A tiny DECIMAL has the same text as a double. Either spelling is the same number.
    let is_tiny = text.trim_start_matches('-').starts_with("0.00000");
    match text.contains('e') || is_tiny && text.parse::<f64>().ok()?.to_string() == text {
        true => put_double(out, text.parse().ok()?),
        false => out.extend_from_slice(text.as_bytes()),
    }
    Some(())
}
