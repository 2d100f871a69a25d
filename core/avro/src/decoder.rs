//! Reads a topic's messages back, each with the schema that it was written with.

use std::borrow::Cow;
use std::collections::BTreeMap;

use apache_avro::Schema;
use apache_avro::reader::datum::GenericDatumReader;
use apache_avro::types::Value;
use apache_avro::writer::datum::GenericDatumWriter;
use bytes::Bytes;
use kingbus_sink::comparison::{Codec, JsonCodec, Stamp};

use crate::converter::MAGIC_BYTE;

/// The magic byte and the schema's ID.
const HEADER_BYTES: usize = 5;

/// Takes any message that is not in Confluent's wire format for JSON.
#[derive(Debug, Default)]
pub struct Decoder {
    /// `None` for an ID that the registry does not have, or whose schema is not Avro.
    schemas: BTreeMap<u32, Option<Schema>>,
}

impl Decoder {
    /// Returns the ID of a message's schema, if that has not been [added](Self::add).
    pub fn missing_id(&self, message: &[u8]) -> Option<u32> {
        id_of(message).filter(|id| !self.schemas.contains_key(id))
    }

    pub fn add(&mut self, id: u32, schema: Option<&str>) {
        self.schemas
            .insert(id, schema.and_then(|json| Schema::parse_str(json).ok()));
    }

    pub fn schema_count(&self) -> usize {
        self.schemas.len()
    }

    fn decode(&self, id: u32, message: &[u8]) -> Option<(&Schema, Value)> {
        let schema = self.schemas.get(&id)?.as_ref()?;
        let reader = GenericDatumReader::builder(schema).build().ok()?;
        Some((
            schema,
            reader.read_value(&mut &message[HEADER_BYTES..]).ok()?,
        ))
    }
}

impl Codec for Decoder {
    fn to_json<'a>(&self, message: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        let Some(id) = id_of(message) else {
            return JsonCodec.to_json(message);
        };
        let (_, value) = self.decode(id, message)?;
        let payload = serde_json::Value::try_from(value).ok()?;
        Some(
            format!(r#"{{"schema":{id},"payload":{payload}}}"#)
                .into_bytes()
                .into(),
        )
    }

    fn delete(&self, message: &[u8], at: Stamp, only: Option<&[String]>) -> Option<Bytes> {
        let Some(id) = id_of(message) else {
            return JsonCodec.delete(message, at, only);
        };
        let (schema, mut envelope) = self.decode(id, message)?;
        let mut row = std::mem::replace(field(&mut envelope, "after")?, null());
        if let Some(only) = only {
            let Value::Union(_, image) = &mut row else {
                return None;
            };
            let Value::Record(columns) = &mut **image else {
                return None;
            };
            for (_, value) in columns.iter_mut().filter(|(name, _)| !only.contains(name)) {
                blank(value)?;
            }
        }
        *field(&mut envelope, "before")? = row;
        replace(&mut envelope, "op", "d".into());
        stamp(&mut envelope, at);
        let source = field(&mut envelope, "source")?;
        stamp(source, at);
        replace(source, "snapshot", "incremental".into());
        *field(source, "gtid")? = null();

        let mut delete = message[..HEADER_BYTES].to_vec();
        let writer = GenericDatumWriter::builder(schema).build().ok()?;
        writer.write_value_ref(&mut delete, &envelope).ok()?;
        Some(delete.into())
    }
}

fn id_of(message: &[u8]) -> Option<u32> {
    let [MAGIC_BYTE, id @ ..] = *message.first_chunk::<HEADER_BYTES>()? else {
        return None;
    };
    Some(u32::from_be_bytes(id))
}

fn field<'a>(record: &'a mut Value, name: &str) -> Option<&'a mut Value> {
    let Value::Record(fields) = record else {
        return None;
    };
    fields
        .iter_mut()
        .find_map(|(own, value)| (own == name).then_some(value))
}

/// Replaces a field's value, unless it is missing or null.
fn replace(record: &mut Value, name: &str, new: Value) {
    match field(record, name) {
        Some(Value::Union(_, value)) if **value == Value::Null => {}
        Some(Value::Union(_, value)) => **value = new,
        Some(value) => *value = new,
        None => {}
    }
}

/// Replaces a value with one of its type that says nothing about the row.
fn blank(value: &mut Value) -> Option<()> {
    *value = match value {
        Value::Union(_, inner) if **inner == Value::Null => return Some(()),
        // The other branch is null.
        Value::Union(branch @ (0 | 1), _) => Value::Union(1 - *branch, Box::new(Value::Null)),
        Value::Record(fields) => return fields.iter_mut().try_for_each(|(_, field)| blank(field)),
        Value::Boolean(_) => Value::Boolean(false),
        Value::Int(_) => Value::Int(0),
        Value::Long(_) => Value::Long(0),
        Value::Float(_) => Value::Float(0.0),
        Value::Double(_) => Value::Double(0.0),
        Value::String(_) => Value::String(String::new()),
        Value::Bytes(_) => Value::Bytes(vec![0]),
        Value::Decimal(_) => Value::Decimal(apache_avro::Decimal::new([0]).ok()?),
        Value::Array(_) => Value::Array(Vec::new()),
        _ => return None,
    };
    Some(())
}

fn stamp(record: &mut Value, at: Stamp) {
    for (name, time) in at.debezium_times() {
        replace(record, name, Value::Long(time.cast_signed()));
    }
}

/// Returns the null of an optional field without a default.
fn null() -> Value {
    Value::Union(0, Box::new(Value::Null))
}
