//! Represents a column exactly as Debezium and Kafka Connect's `JsonConverter` do. It refines the Debezium
//! format, whose released bytes cannot change.

mod default;
mod literal;

use std::fmt::LowerExp;

pub use self::literal::Literal;
use crate::Decimals;
use crate::table_map::{Column, Kind};
use crate::text::{put_signed, put_text};

const EPOCH: &str = r#""1970-01-01T00:00:00Z""#;

/// What a column's Connect field has beyond the table map.
#[derive(Debug)]
pub struct Field {
    /// As JSON.
    pub default: Option<Vec<u8>>,
    /// Debezium widens a `FLOAT(M,D)` to a double.
    pub literal: Literal,
    /// The members of an ENUM or SET, escaped and separated by commas.
    pub allowed: Option<String>,
}

impl Field {
    pub fn new(column: &Column, defined: Option<&kingbus_schema::Column>) -> Field {
        // Table maps and the query server spell some members differently, but their keys must agree.
        let members: Option<Vec<_>> = match defined.filter(|known| !known.values.is_empty()) {
            Some(defined) => Some(defined.values.iter().collect()),
            None => column.values.iter().map(Option::as_ref).collect(),
        };
        let allowed = members.filter(|all| !all.is_empty()).map(|members| {
            let escaped = Vec::from_iter(members.into_iter().map(|member| escape_member(member)));
            escaped.join(",").replace(char::REPLACEMENT_CHARACTER, "?")
        });
        let column_type = defined.and_then(|defined| defined.column_type.as_deref());
        let is_widened =
            column.kind == Kind::Float && column_type.is_some_and(|text| text.contains(','));
        Field {
            default: defined.and_then(|defined| default::json(column, defined, is_widened)),
            literal: if is_widened {
                Literal::Double
            } else {
                Literal::of(column)
            },
            allowed,
        }
    }

    /// Converts the value in `out[from..]`, which is in the Debezium format.
    pub(crate) fn convert(&self, out: &mut Vec<u8>, from: usize, column: &Column) -> Option<()> {
        let json = &out[from..];
        if json == b"null" {
            if !column.nullable {
                out.truncate(from);
                out.extend_from_slice(self.placeholder(column));
            }
            return Some(());
        }
        match column.kind {
            Kind::Int(8) if column.unsigned => {
                let number: u64 = take(out, from)?;
                put_signed(out, number.cast_signed());
            }
            Kind::Year if json == b"0" => {
                out.truncate(from);
                out.extend_from_slice(b"1900");
            }
            Kind::Float => {
                let number: f32 = take(out, from)?;
                if self.literal == Literal::Double {
                    put_java_real(out, f64::from(number));
                } else {
                    put_java_real(out, number);
                }
            }
            Kind::Decimal(_) if column.decimals != Decimals::Double => {}
            Kind::Double | Kind::Decimal(_) => {
                let number: f64 = take(out, from)?;
                put_java_real(out, number);
            }
            Kind::Enum(_) | Kind::Set(_) if json.iter().any(|byte| b",\\".contains(byte)) => {
                let text: String = serde_json::from_slice(json).ok()?;
                out.truncate(from);
                if matches!(column.kind, Kind::Enum(_)) {
                    put_text(out, &escape_member(&text));
                } else {
                    put_text(out, &text.replace('\\', r"\\"));
                }
            }
            // NaN has become null, which neither an element nor a coordinate may be.
            Kind::Vector(_) => {
                let text: String = take(out, from)?;
                out.extend(text.replace("null", "0").bytes());
            }
            Kind::Geometry(_) if column.is_point() => {
                let text: String = take(out, from)?;
                out.extend(
                    text.replace("x\":null", "x\":0")
                        .replace("y\":null", "y\":0")
                        .bytes(),
                );
            }
            _ => {}
        }
        Some(())
    }

    /// Returns what a required field has for a zero date, or if the row image omits it.
    fn placeholder(&self, column: &Column) -> &[u8] {
        let default = self.default.as_deref();
        match column.kind {
            Kind::Date | Kind::DateTime(_) | Kind::OldDateTime(_) => default.unwrap_or(b"0"),
            Kind::Timestamp(_) | Kind::OldTimestamp(_) => default.unwrap_or(EPOCH.as_bytes()),
            Kind::Int(_) | Kind::Year | Kind::Time(_) | Kind::OldTime(_) => b"0",
            Kind::Float | Kind::Double => b"0.0",
            Kind::Decimal(_) => match column.decimals {
                Decimals::String => br#""0""#,
                Decimals::Precise => br#""AA==""#,
                Decimals::Double => b"0.0",
            },
            Kind::Bit(1) => b"false",
            Kind::Json(_) => br#""null""#,
            Kind::Geometry(_) if column.is_point() => {
                br#"{"x":0.0,"y":0.0,"wkb":null,"srid":null}"#
            }
            Kind::Geometry(_) => br#"{"wkb":"","srid":null}"#,
            Kind::Vector(_) => b"[]",
            Kind::Bit(_)
            | Kind::Enum(_)
            | Kind::Set(_)
            | Kind::Text(_)
            | Kind::Char(_)
            | Kind::Null => br#""""#,
        }
    }
}

/// Respells JSON as Jackson writes it, since Kafka partitions and compacts by a key's bytes: with
/// surrogate pairs for four-byte characters, and with upper-case hexadecimal digits.
pub fn escape_as_jackson(json: Vec<u8>) -> Vec<u8> {
    if !json
        .iter()
        .fold(false, |found, byte| found | matches!(byte, b'\\' | 0xf0..))
    {
        return json;
    }
    let text = String::from_utf8_lossy(&json);
    let mut chars = text.chars();
    let mut out = String::with_capacity(text.len());
    while let Some(c) = chars.next() {
        if let [high, low] = c.encode_utf16(&mut [0; 2]) {
            out += &format!("\\u{high:04X}\\u{low:04X}");
            continue;
        }
        out.push(c);
        if c == '\\' {
            out.extend(chars.next());
            if out.ends_with('u') {
                out.extend(
                    chars
                        .by_ref()
                        .take(4)
                        .map(|digit| digit.to_ascii_uppercase()),
                );
            }
        }
    }
    out.into_bytes()
}

fn escape_member(member: &str) -> String {
    member.replace('\\', r"\\").replace(',', r"\,")
}

/// Removes and parses the end of `out`.
fn take<T: std::str::FromStr>(out: &mut Vec<u8>, from: usize) -> Option<T> {
    let value = str::from_utf8(&out[from..]).ok()?.parse().ok();
    out.truncate(from);
    value
}

/// Appends a finite number in the notation of Java's `Double.toString`.
fn put_java_real<N: Copy + Into<f64> + ToString + LowerExp>(out: &mut Vec<u8>, number: N) {
    let size = number.into().abs();
    let text = if size == 0.0 || (1e-3..1e7).contains(&size) {
        number.to_string()
    } else {
        format!("{number:e}")
    };
    let (digits, exponent) = text.split_at(text.find('e').unwrap_or(text.len()));
    out.extend_from_slice(digits.as_bytes());
    if !digits.contains('.') {
        out.extend_from_slice(b".0");
    }
    out.extend(exponent.bytes().map(|byte| byte.to_ascii_uppercase()));
}
