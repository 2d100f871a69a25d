//! Appends values in Avro's binary encoding. A record is just the sequence of its fields.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::connect::Literal;

#[derive(Deserialize)]
struct Geometry<'a> {
    #[serde(borrow)]
    x: Option<&'a RawValue>,
    y: Option<&'a RawValue>,
    wkb: Option<&'a RawValue>,
    srid: Option<i32>,
}

/// Also for an `int`.
pub fn put_long(out: &mut Vec<u8>, number: i64) {
    let mut zigzag = (number << 1 ^ number >> 63).cast_unsigned();
    while zigzag >= 0x80 {
        out.push(zigzag as u8 | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag as u8);
}

/// Also for a `string`.
pub fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_long(out, bytes.len() as i64);
    out.extend_from_slice(bytes);
}

/// Starts an optional field. Avro wants the default's type first in the union, so null is second if there
/// is a default.
pub fn put_branch(out: &mut Vec<u8>, is_null: bool, has_default: bool) {
    put_long(out, i64::from(is_null == has_default));
}

/// Starts an array or a map, which then ends with a zero. An empty one has only that.
pub fn start_block(out: &mut Vec<u8>, items: usize) {
    if items > 0 {
        put_long(out, items as i64);
    }
}

/// Appends a value that is given as Kafka Connect's `JsonConverter` writes it. Returns `None` if it has
/// another type.
pub fn put_literal(out: &mut Vec<u8>, literal: Literal, json: &str) -> Option<()> {
    // serde_json can be off by one bit when it parses a float.
    match literal {
        Literal::Boolean => out.push(json.parse::<bool>().ok()?.into()),
        Literal::Int16 | Literal::Int32 => put_long(out, json.parse::<i32>().ok()?.into()),
        Literal::Int64 => put_long(out, json.parse().ok()?),
        Literal::Float => out.extend(json.parse::<f32>().ok()?.to_le_bytes()),
        Literal::Double => out.extend(json.parse::<f64>().ok()?.to_le_bytes()),
        Literal::String if json.contains('\\') => {
            put_bytes(out, serde_json::from_str::<String>(json).ok()?.as_bytes());
        }
        Literal::String => put_bytes(out, unquoted(json)?.as_bytes()),
        Literal::Bytes => put_bytes(out, &BASE64_STANDARD.decode(unquoted(json)?).ok()?),
        Literal::Vector => {
            let elements: Vec<&RawValue> = serde_json::from_str(json).ok()?;
            start_block(out, elements.len());
            for element in elements {
                put_literal(out, Literal::Float, element.get())?;
            }
            put_long(out, 0);
        }
        Literal::Point | Literal::Geometry => {
            put_geometry(out, literal, &serde_json::from_str(json).ok()?)?;
        }
    }
    Some(())
}

fn put_geometry(out: &mut Vec<u8>, literal: Literal, geometry: &Geometry<'_>) -> Option<()> {
    let is_point = literal == Literal::Point;
    if is_point {
        put_literal(out, Literal::Double, geometry.x?.get())?;
        put_literal(out, Literal::Double, geometry.y?.get())?;
        put_branch(out, geometry.wkb.is_none(), false);
    }
    if !is_point || geometry.wkb.is_some() {
        put_literal(out, Literal::Bytes, geometry.wkb?.get())?;
    }
    put_branch(out, geometry.srid.is_none(), false);
    if let Some(srid) = geometry.srid {
        put_long(out, srid.into());
    }
    Some(())
}

fn unquoted(json: &str) -> Option<&str> {
    json.strip_prefix('"')?.strip_suffix('"')
}
