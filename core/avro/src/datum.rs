//! Writes a JSON payload in Avro's binary encoding. That is needed for keys, DDL and markers, since the
//! change stream encodes the value of a row itself.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::prelude::{BASE64_STANDARD, Engine};
use kingbus_rows::avro::{put_branch, put_bytes, put_literal, put_long, start_block};
use kingbus_rows::connect::Literal;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::Error;
use crate::connect::{ConnectSchema, Kind};

/// A string that is copied only if it has escapes.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Text<'a>(#[serde(borrow)] Cow<'a, str>);

type Members<'a> = BTreeMap<Text<'a>, &'a RawValue>;

/// Appends a value that is not null.
pub(crate) fn put(out: &mut Vec<u8>, schema: &ConnectSchema, json: &str) -> Result<(), Error> {
    let mut scalar = |literal| put_literal(out, literal, json).ok_or_else(wrong_type);
    match schema.kind {
        Kind::Boolean => scalar(Literal::Boolean)?,
        Kind::Int8 | Kind::Int16 | Kind::Int32 => scalar(Literal::Int32)?,
        Kind::Int64 => scalar(Literal::Int64)?,
        Kind::Float => scalar(Literal::Float)?,
        Kind::Double => scalar(Literal::Double)?,
        Kind::String => scalar(Literal::String)?,
        Kind::Bytes => scalar(Literal::Bytes)?,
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
                put_bytes(out, key.0.as_bytes());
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
        put_branch(out, is_null, !schema.is_null_first());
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

pub(crate) fn bytes(json: &str) -> Result<Vec<u8>, Error> {
    let Text(base64) = parse(json)?;
    BASE64_STANDARD.decode(&*base64).map_err(|_| wrong_type())
}

fn parse<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T, Error> {
    serde_json::from_str(json).map_err(|_| wrong_type())
}

fn wrong_type() -> Error {
    Error::WrongType {
        path: String::new(),
    }
}
