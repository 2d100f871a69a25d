//! Writes a JSON payload in Avro's binary encoding.
//!
//! Records, unions and collections are sequences of primitives, so this walks the Connect schema and passes
//! only primitives to `apache-avro`. That needs no tree of values for each record, and no second schema in
//! the cache.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::str::FromStr;

use apache_avro::Schema;
use apache_avro::schema::NamesRef;
use apache_avro::writer::datum::write_avro_datum_ref;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::Error;
use crate::connect::{ConnectSchema, Kind};

/// A string that is copied only if it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

type Members<'a> = BTreeMap<Text<'a>, &'a RawValue>;

/// Appends a value that is not null.
pub(crate) fn put(out: &mut Vec<u8>, schema: &ConnectSchema, json: &str) -> Result<(), Error> {
    match schema.kind {
        Kind::Boolean => put_primitive(out, &Schema::Boolean, literal::<bool>(json)?),
        Kind::Int8 | Kind::Int16 | Kind::Int32 => {
            put_primitive(out, &Schema::Int, literal::<i32>(json)?)
        }
        Kind::Int64 => put_long(out, literal(json)?),
        Kind::Float => put_primitive(out, &Schema::Float, literal::<f32>(json)?),
        Kind::Double => put_primitive(out, &Schema::Double, literal::<f64>(json)?),
        Kind::String => put_primitive(out, &Schema::String, parse::<Text<'_>>(json)?.0),
        Kind::Bytes => {
            let bytes = bytes(json)?;
            put_long(out, bytes.len() as i64);
            out.extend(bytes);
        }
        Kind::Array => {
            let items: Vec<&RawValue> = parse(json)?;
            start_block(out, items.len());
            for item in items {
                put_nullable(out, schema.items()?, item.get())?;
            }
            put_long(out, 0);
        }
        Kind::Map => {
            let members: Members<'_> = parse(json)?;
            start_block(out, members.len());
            for (key, value) in members {
                put_primitive(out, &Schema::String, key.0);
                put_nullable(out, schema.items()?, value.get())?;
            }
            put_long(out, 0);
        }
        Kind::Struct => {
            let members: Members<'_> = parse(json)?;
            for field in &schema.fields {
                let value = members.get(&Text(Cow::Borrowed(&field.field)));
                put_nullable(out, field, value.map_or("null", |value| value.get()))
                    .map_err(|error| error.within(&field.field))?;
            }
        }
    }
    Ok(())
}

fn put_nullable(out: &mut Vec<u8>, schema: &ConnectSchema, json: &str) -> Result<(), Error> {
    let is_null = json == "null";
    if schema.optional {
        put_long(out, i64::from(is_null != schema.is_null_first()));
    }
    if !is_null {
        put(out, schema, json)
    } else if schema.optional {
        Ok(())
    } else if let Some(default) = &schema.default {
        put(out, schema, default.get())
    } else {
        Err(Error::Missing {
            path: String::new(),
        })
    }
}

/// An empty collection has no block, only the final zero.
fn start_block(out: &mut Vec<u8>, items: usize) {
    if items > 0 {
        put_long(out, items as i64);
    }
}

fn put_long(out: &mut Vec<u8>, number: i64) {
    put_primitive(out, &Schema::Long, number);
}

fn put_primitive(out: &mut Vec<u8>, schema: &Schema, value: impl Serialize) {
    write_avro_datum_ref(schema, &NamesRef::new(), &value, out).expect("the types match");
}

pub(crate) fn bytes(json: &str) -> Result<Vec<u8>, Error> {
    let Text(base64) = parse(json)?;
    BASE64_STANDARD.decode(&*base64).map_err(|_| wrong_type())
}

/// serde_json can be off by one bit when it parses a float.
fn literal<T: FromStr>(json: &str) -> Result<T, Error> {
    json.parse().map_err(|_| wrong_type())
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|_| wrong_type())
}

fn wrong_type() -> Error {
    Error::WrongType {
        path: String::new(),
    }
}
