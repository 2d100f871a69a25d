//! Translates a Kafka Connect schema to an Avro schema.
//!
//! Attributes are in the order of Confluent's converter. A registry can assign another ID to another order,
//! and the ID is part of every record key.

use std::collections::{BTreeMap, BTreeSet};

use kingbus_sink::AvroNames;
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};

use crate::connect::{ConnectSchema, Kind};
use crate::{Error, datum, names};

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
const DEFAULT_PRECISION: u32 = 64;
const UNNAMED_RECORD: &str = "io.confluent.connect.avro.ConnectDefault";

type Json = Box<RawValue>;

/// Returns the Avro schema that a sink registers for a Kafka Connect schema in JSON.
pub fn avro_schema(connect: &[u8], names: AvroNames) -> Result<String, Error> {
    translate(&ConnectSchema::parse(connect)?, names)
}

pub(crate) fn translate(schema: &ConnectSchema, names: AvroNames) -> Result<String, Error> {
    let mut translator = Translator {
        names,
        ..Translator::default()
    };
    Ok(translator.required(schema, "")?.to_string())
}

#[derive(Default)]
struct Translator {
    names: AvroNames,
    /// Avro defines a record once, and then refers to it by name.
    defined: BTreeSet<String>,
    unnamed_records: u32,
}

impl Translator {
    fn nullable(&mut self, schema: &ConnectSchema, namespace: &str) -> Result<Json, Error> {
        let inner = self.required(schema, namespace)?;
        Ok(if !schema.optional {
            inner
        } else if schema.is_null_first() {
            json(("null", inner))
        } else {
            json((inner, "null"))
        })
    }

    fn required(&mut self, schema: &ConnectSchema, namespace: &str) -> Result<Json, Error> {
        let type_name = match schema.kind {
            Kind::Struct => return self.record(schema, namespace),
            Kind::Boolean => "boolean",
            Kind::Int8 | Kind::Int16 | Kind::Int32 => "int",
            Kind::Int64 => "long",
            Kind::Float => "float",
            Kind::Double => "double",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Array => "array",
            Kind::Map => "map",
        };
        let mut object = Object::default();
        object.put("type", type_name);
        let is_decimal = schema.name.as_deref() == Some(DECIMAL);
        if schema.kind == Kind::Array {
            object.put("items", self.nullable(schema.items()?, namespace)?);
        } else if schema.kind == Kind::Map {
            object.put("values", self.nullable(schema.items()?, namespace)?);
        } else if is_decimal {
            let precision = parameter(schema, "connect.decimal.precision");
            object.put("scale", parameter(schema, "scale").unwrap_or(0));
            object.put("precision", precision.unwrap_or(DEFAULT_PRECISION));
        }
        object.put_properties(schema)?;
        object.put_some("connect.name", schema.name.as_ref());
        if schema.kind == Kind::Int8 {
            object.put("connect.type", "int8");
        } else if schema.kind == Kind::Int16 {
            object.put("connect.type", "int16");
        } else if is_decimal {
            object.put("logicalType", "decimal");
        }
        Ok(if object.0.len() == 1 {
            json(type_name)
        } else {
            json(object)
        })
    }

    fn record(&mut self, schema: &ConnectSchema, enclosing: &str) -> Result<Json, Error> {
        let mut full_name = names::full_name(schema.name.as_deref().unwrap_or(UNNAMED_RECORD));
        if schema.name.is_none() {
            self.unnamed_records += 1;
            if self.unnamed_records > 1 {
                full_name += &self.unnamed_records.to_string();
            }
        }
        let (namespace, name) = full_name.rsplit_once('.').unwrap_or(("", &full_name));
        if !self.defined.insert(full_name.clone()) {
            return Ok(json(if namespace == enclosing {
                name
            } else {
                &full_name
            }));
        }

        let originals: Vec<_> = schema.fields.iter().map(|field| &*field.field).collect();
        let mut fields = Vec::new();
        for (field, name) in schema
            .fields
            .iter()
            .zip(names::field_names(&originals, self.names))
        {
            let mut object = Object::default();
            object.put("name", name);
            object.put("type", self.nullable(field, namespace)?);
            if field.optional || field.default.is_some() {
                object.put("default", default(field)?);
            }
            fields.push(object);
        }

        let mut object = Object::default();
        object.put("type", "record");
        object.put("name", name);
        object.put_some("namespace", (namespace != enclosing).then_some(namespace));
        object.put("fields", fields);
        object.put_properties(schema)?;
        object.put_some("connect.name", schema.name.as_ref().map(|_| &full_name));
        Ok(json(object))
    }
}

fn parameter(schema: &ConnectSchema, name: &str) -> Option<u32> {
    let all: BTreeMap<&str, &str> = serde_json::from_str(schema.parameters.as_ref()?.get()).ok()?;
    all.get(name)?.parse().ok()
}

fn default(schema: &ConnectSchema) -> Result<Option<Json>, Error> {
    let Some(value) = &schema.default else {
        return Ok(None);
    };
    if schema.kind != Kind::Bytes {
        return Ok(Some(value.clone()));
    }
    // Avro has one code point for each byte.
    let bytes = datum::bytes(value.get()).map_err(|error| error.within(&schema.field))?;
    let text: String = bytes.into_iter().map(char::from).collect();
    Ok(Some(json(text)))
}

/// A JSON object that keeps its order.
#[derive(Default)]
struct Object(Vec<(&'static str, Json)>);

impl Object {
    fn put(&mut self, name: &'static str, value: impl Serialize) {
        self.0.push((name, json(value)));
    }

    fn put_some(&mut self, name: &'static str, value: Option<impl Serialize>) {
        if let Some(value) = value {
            self.put(name, value);
        }
    }

    fn put_properties(&mut self, schema: &ConnectSchema) -> Result<(), Error> {
        self.put_some("connect.doc", schema.doc.as_ref());
        self.put_some("connect.version", schema.version);
        self.put_some("connect.parameters", schema.parameters.as_ref());
        self.put_some("connect.default", default(schema)?);
        Ok(())
    }
}

impl Serialize for Object {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.0.iter().map(|(name, value)| (name, value)))
    }
}

fn json(value: impl Serialize) -> Json {
    to_raw_value(&value).expect("all keys are strings")
}
