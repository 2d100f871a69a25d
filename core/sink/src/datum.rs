//! Turns a row's Avro datum back into Kafka Connect's JSON, for its dead letter.

use base64::prelude::{BASE64_STANDARD, Engine as _};
use kingbus_base::reader::Reader;
use serde_json::{Map, Value};

/// The change stream has written both.
pub(crate) fn to_json(schema: &[u8], datum: &[u8]) -> Vec<u8> {
    let parsed = serde_json::from_slice(schema).expect("a schema is JSON");
    let payload = read(&mut Reader::new(datum), &parsed).expect("a datum fits its schema");
    let payload = payload.to_string();
    [
        br#"{"schema":"#,
        schema,
        br#","payload":"#,
        payload.as_bytes(),
        b"}",
    ]
    .concat()
}

fn read(datum: &mut Reader<'_>, schema: &Value) -> Option<Value> {
    let null_branch = i64::from(!schema["default"].is_null());
    if schema["optional"] == true && read_long(datum)? == null_branch {
        return Some(Value::Null);
    }
    Some(match schema["type"].as_str()? {
        "boolean" => (datum.u8()? != 0).into(),
        "int16" | "int32" | "int64" => read_long(datum)?.into(),
        "float" => f32::from_bits(datum.u32()?)
            .to_string()
            .parse::<f64>()
            .ok()?
            .into(),
        "double" => f64::from_bits(datum.u64()?).into(),
        "string" => str::from_utf8(read_bytes(datum)?).ok()?.into(),
        "bytes" => BASE64_STANDARD.encode(read_bytes(datum)?).into(),
        "array" => {
            let mut items = Vec::new();
            while let count @ 1.. = read_long(datum)? {
                for _ in 0..count {
                    items.push(read(datum, &schema["items"])?);
                }
            }
            items.into()
        }
        _ => {
            let mut members = Map::new();
            for field in schema["fields"].as_array()? {
                members.insert(field["field"].as_str()?.to_owned(), read(datum, field)?);
            }
            members.into()
        }
    })
}

fn read_long(datum: &mut Reader<'_>) -> Option<i64> {
    let mut zigzag = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = datum.u8()?;
        zigzag |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    Some((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed())
}

fn read_bytes<'a>(datum: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = read_long(datum)?.try_into().ok()?;
    datum.bytes(len)
}
