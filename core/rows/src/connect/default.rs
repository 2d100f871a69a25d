//! Converts a column's default to that of its Connect field. Debezium's result depends on how the DDL was
//! spelled. This is its result for the spelling of `SHOW CREATE TABLE`, which its snapshot reads.

use kingbus_schema::charset::Charset;
use kingbus_schema::{ColumnDefault, escape_as_shown, fold_case};
use num_bigint::{BigInt, BigUint};

use super::{EPOCH, put_java_real};
use crate::table_map::{Column, Kind};
use crate::text::{put_base64, put_signed, put_text};
use crate::value::{Written, compat};
use crate::{Decimals, Format};

/// Longer numbers and larger exponents fit no column.
const DIGITS_MAX: u32 = 400;

/// Returns `None` if the field has no default.
pub(super) fn json(
    column: &Column,
    defined: &kingbus_schema::Column,
    is_widened: bool,
) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    let is_string = matches!(column.kind, Kind::Text(_) | Kind::Char(_));
    let is_bytes =
        is_string && column.charset == Charset::Binary && !column.encoding.is_shown_as_text();
    let text = match (defined.default.as_deref()?, column.kind) {
        (ColumnDefault::Text(text), _) => text.clone(),
        (ColumnDefault::Bytes(bytes), _) if is_bytes && !bytes.is_ascii() => {
            put_base64(&mut out, &column.padded(bytes));
            return Some(out);
        }
        (
            ColumnDefault::Bytes(bytes),
            Kind::Text(_) | Kind::Char(_) | Kind::Enum(_) | Kind::Set(_),
        ) => Charset::named(defined.charset.as_deref()?).member(bytes)?,
        (ColumnDefault::Bytes(bytes), _) => {
            BigUint::from_bytes_be(bytes.rchunks(8).next().unwrap_or_default()).to_string()
        }
        (ColumnDefault::CurrentTimestamp, Kind::Timestamp(_) | Kind::OldTimestamp(_)) => {
            "0".to_owned()
        }
        (ColumnDefault::CurrentTimestamp, Kind::DateTime(_) | Kind::OldDateTime(_)) => {
            "1970-01-01".to_owned()
        }
        (ColumnDefault::CurrentTimestamp, _) => return None,
    };
    match column.kind {
        Kind::Int(_) => put_signed(&mut out, unscaled(&text, 0)?.try_into().unwrap_or(i64::MAX)),
        Kind::Year => put_signed(
            &mut out,
            full_year(unscaled(&text, 0)?.try_into().ok()?).into(),
        ),
        Kind::Float if !is_widened => put_java_real(&mut out, real(&text)? as f32),
        Kind::Float | Kind::Double => put_java_real(&mut out, real(&text)?),
        Kind::Decimal(shape) => {
            let number = unscaled(&text, shape.scale)?;
            match column.decimals {
                Decimals::Precise => put_base64(&mut out, &number.to_signed_bytes_be()),
                Decimals::String => put_text(&mut out, &decimal(&number, shape.scale)),
                Decimals::Double => put_java_real(&mut out, real(&decimal(&number, shape.scale))?),
            }
        }
        Kind::Bit(1) => out.extend((unscaled(&text, 0)? != BigInt::ZERO).to_string().bytes()),
        Kind::Bit(bits) => {
            let bytes = u64::try_from(unscaled(&text, 0)?).ok()?.to_le_bytes();
            put_base64(&mut out, bytes.get(..bits.div_ceil(8).into())?);
        }
        Kind::Date => return date(column, &text, 0),
        Kind::DateTime(digits)
        | Kind::OldDateTime(digits)
        | Kind::Timestamp(digits)
        | Kind::OldTimestamp(digits) => return date(column, &text, digits),
        Kind::Time(digits) | Kind::OldTime(digits) => return time(column, &text, digits),
        Kind::Text(_) | Kind::Char(_) if is_bytes => {
            let padded = column.padded(text.as_bytes());
            put_base64(
                &mut out,
                escape_as_shown(str::from_utf8(&padded).ok()?).as_bytes(),
            );
        }
        Kind::Text(_) | Kind::Char(_) | Kind::Enum(_) | Kind::Set(_) => {
            put_text(&mut out, &escape_as_shown(stored_text(defined, &text)));
        }
        Kind::Null | Kind::Json(_) | Kind::Geometry(_) | Kind::Vector(_) => return None,
    }
    Some(out)
}

/// Removes the padding of a CHAR, and corrects the case of a member.
fn stored_text<'a>(defined: &'a kingbus_schema::Column, text: &'a str) -> &'a str {
    if defined
        .column_type
        .as_ref()
        .is_some_and(|name| name.starts_with("char"))
    {
        return text.trim_end_matches(' ');
    }
    let members = || defined.values.iter().map(String::as_str);
    let exact = members().find(|member| *member == text);
    exact
        .or_else(|| members().find(|member| fold_case(member) == fold_case(text)))
        .unwrap_or(text)
}

fn real(text: &str) -> Option<f64> {
    text.trim()
        .parse()
        .ok()
        .filter(|number: &f64| number.is_finite())
}

/// Returns a number times 10^`scale`, rounded half away from zero.
fn unscaled(text: &str, scale: u8) -> Option<BigInt> {
    let text = text.trim();
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let shift = i64::from(exponent.parse::<i16>().ok()?) + i64::from(scale) - fraction.len() as i64;
    if shift.unsigned_abs().max(text.len() as u64) > DIGITS_MAX.into() {
        return None;
    }
    let (sign, digits) = format!("{whole}{fraction}")
        .parse::<BigInt>()
        .ok()?
        .into_parts();
    let power = BigUint::from(10_u8).pow(shift.unsigned_abs() as u32);
    let magnitude = if shift < 0 {
        (digits + &power / 2_u8) / power
    } else {
        digits * power
    };
    Some(BigInt::from_biguint(sign, magnitude))
}

fn decimal(unscaled: &BigInt, scale: u8) -> String {
    let scale = usize::from(scale);
    let width = scale + 1 + usize::from(*unscaled < BigInt::ZERO);
    let mut text = format!("{unscaled:0width$}");
    if scale > 0 {
        text.insert(text.len() - scale, '.');
    }
    text
}

fn full_year(year: u16) -> u16 {
    match year {
        0..70 => year + 2000,
        70..100 => year + 1900,
        _ => year,
    }
}

fn date(column: &Column, text: &str, digits: u8) -> Option<Vec<u8>> {
    let (mut parts, fraction) = components(text, digits)?;
    parts.resize(6, 0);
    let [year, month, day, hour, minute, second] = parts.try_into().ok()?;
    if month > 0 && day > 0 {
        let year = full_year(year);
        return converted(
            column,
            &format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}{fraction}"),
        );
    }
    match column.kind {
        _ if column.nullable => None,
        Kind::Timestamp(_) | Kind::OldTimestamp(_) => Some(EPOCH.into()),
        _ => Some("0".into()),
    }
}

fn time(column: &Column, text: &str, digits: u8) -> Option<Vec<u8>> {
    let sign = if text.starts_with('-') { "-" } else { "" };
    let (mut parts, fraction) = components(&text[sign.len()..], digits)?;
    parts.resize(parts.len().max(3), 0);
    let [hour, minute, second] = parts.try_into().ok()?;
    converted(column, &format!("{sign}{hour}:{minute}:{second}{fraction}"))
}

/// Splits a date or time, with or without delimiters. The fraction has its point and this many digits.
fn components(text: &str, digits: u8) -> Option<(Vec<u16>, String)> {
    let (whole, fraction) = text.trim().split_once('.').unwrap_or((text.trim(), ""));
    let is_delimiter = |c: char| !c.is_ascii_digit();
    let mut whole = whole.to_owned();
    if !whole.contains(is_delimiter) && whole.len() <= "YYYYMMDDhhmmss".len() {
        whole = format!("{whole:0>6}");
        let first = if matches!(whole.len(), 8 | 14) { 4 } else { 2 };
        for at in (first..whole.len() - 1).rev().step_by(2) {
            whole.insert(at, ' ');
        }
    }
    let parts: Option<_> = whole
        .split(is_delimiter)
        .map(|part| part.parse().ok())
        .collect();
    let fraction = fraction.split(is_delimiter).next()?;
    let fraction = match usize::from(digits.min(6)) {
        0 => String::new(),
        digits => format!(".{fraction:0<digits$.digits$}"),
    };
    Some((parts?, fraction))
}

fn converted(column: &Column, text: &str) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    put_text(&mut out, text);
    compat::convert(Format::Debezium, &mut out, 0, column, &[], Written::Exact)?;
    (out != b"null").then_some(out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn numbers_are_rounded_as_the_server_does() {
        for (text, expected) in [("-.005", "-0.01"), ("1e2", "100.00"), (" 0.994", "0.99")] {
            assert_eq!(decimal(&unscaled(text, 2).expect(text), 2), expected);
        }
    }

    #[test]
    fn delimiters_in_dates_and_times_are_optional() {
        for (plain, delimited) in [
            ("20240229", "2024-2-29"),
            ("240229010203.5", "24-02-29 01:02:03.50"),
            ("8385959", "838:59:59"),
            ("5", "00:00:05"),
        ] {
            assert_eq!(components(plain, 2), components(delimited, 2));
        }
    }

    proptest! {
        #[test]
        fn any_literal_is_converted_or_ignored(text in "([0-9]{0,5}[-: .eé]?){0,8}", digits in 0..9_u8) {
            unscaled(&text, digits);
            time(&Column::new(Kind::Time(digits), String::new()), &text, digits);
            for kind in [Kind::Date, Kind::DateTime(digits), Kind::Timestamp(digits)] {
                date(&Column::new(kind, String::new()), &text, digits);
            }
        }
    }
}
