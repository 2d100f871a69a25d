//! Reads the keys and values in a topic, in any format that a sink may have written, and turns a row's
//! record into its delete.

use std::borrow::Cow;
use std::collections::BTreeMap;

use bytes::Bytes;
use kingbus_api::input::time;
use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::scn::Scn;
use kingbus_cdc::routing::TABLE_FIELD;
use kingbus_schema::Name;
use serde::Serialize;
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

/// An error or a report shows this much of a key.
const KEY_CHARS_MAX: usize = 200;

/// The encoding of a topic's messages.
pub trait Codec {
    /// Returns a key or value as JSON, in which a schema may be just a number.
    fn to_json<'a>(&self, message: &'a [u8]) -> Option<Cow<'a, [u8]>>;

    /// Returns a delete of the row in this value, with the same schema. With `only`, the other columns are
    /// left out, or are null or zero if the schema requires them.
    fn delete(&self, value: &[u8], at: Stamp, only: Option<&[String]>) -> Option<Bytes>;
}

pub struct JsonCodec;

/// When a delete is sent.
#[derive(Clone, Copy, Debug)]
pub struct Stamp {
    pub scn: Scn,
    pub unix_us: u64,
}

/// What a value means for the table that is compared.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    /// With the hash of its columns that are not null.
    Row(u64),
    EndMarker,
    /// A delete, a tombstone, another table's row or DDL.
    NoRow,
    Undecodable,
}

#[derive(Clone, Copy, Serialize)]
enum Format {
    Kingbus,
    Debezium,
    Maxwell,
}

/// A JSON object whose values are not parsed.
#[derive(Default, Serialize)]
struct Object<'a>(BTreeMap<String, Cow<'a, RawValue>>);

/// A message without its schema.
struct Message<'a> {
    schema: Option<Cow<'a, RawValue>>,
    payload: Object<'a>,
}

impl Meaning {
    pub(super) fn of(value: &[u8], table: &Name, codec: &dyn Codec) -> Meaning {
        if value.is_empty() {
            return Meaning::NoRow;
        }
        let json = codec.to_json(value);
        let Some(Message { payload, .. }) = json.as_deref().and_then(Message::parse) else {
            return Meaning::Undecodable;
        };
        let format = Format::of(&payload);
        let name = match payload.object("source") {
            Some(source) => source.text("db").zip(source.text("table")),
            None => payload.text("database").zip(payload.text("table")),
        };
        let operation = payload.text("op").or_else(|| payload.text("type"));
        match (operation.as_deref(), payload.object(format.row_field())) {
            (None, _) if name.is_none() && !payload.0.contains_key("source") => {
                Meaning::Undecodable
            }
            _ if name.as_ref() != Some(table) => Meaning::NoRow,
            (Some("snapshot-end"), _) => Meaning::EndMarker,
            (Some("d" | "delete"), _) | (_, None) => Meaning::NoRow,
            (_, Some(mut row)) => {
                row.0.retain(|_, value| value.get() != "null");
                let columns = Vec::from_iter(row.0.iter().map(|(name, value)| (name, value.get())));
                Meaning::Row(Fingerprint::of(&(format, columns)))
            }
        }
    }

    pub(super) fn may_be_row(self) -> bool {
        matches!(self, Meaning::Row(_) | Meaning::Undecodable)
    }

    pub(super) fn row(self) -> Option<u64> {
        match self {
            Meaning::Row(hash) => Some(hash),
            Meaning::EndMarker | Meaning::NoRow | Meaning::Undecodable => None,
        }
    }
}

/// Returns the columns of the row in a value.
pub(super) fn column_names(value: &[u8], codec: &dyn Codec) -> Option<Vec<String>> {
    let json = codec.to_json(value)?;
    let Message { payload, .. } = Message::parse(&json)?;
    let row = payload.object(Format::of(&payload).row_field())?;
    Some(row.0.into_keys().collect())
}

/// Returns a hash of a key's schema, and of the names and JSON types of its fields.
pub(super) fn key_format(key: &[u8], codec: &dyn Codec) -> Option<u64> {
    let json = codec.to_json(key)?;
    let Message { schema, payload } = Message::parse(&json)?;
    let fields = payload
        .0
        .iter()
        .map(|(name, value)| (name, value.get().starts_with('"')));
    Some(Fingerprint::of(&(
        schema.as_deref().map(RawValue::get),
        Vec::from_iter(fields),
    )))
}

/// Returns the columns whose values a key has.
pub(super) fn key_columns(key: &[u8], codec: &dyn Codec) -> Option<Vec<String>> {
    let json = codec.to_json(key)?;
    let Message { payload, .. } = Message::parse(&json)?;
    // Maxwell's keys also name the database and the table.
    let is_maxwell = payload.0.contains_key("database")
        && payload.0.contains_key("table")
        && payload.0.keys().any(|name| name.starts_with("pk."));
    let names = payload.0.into_keys().filter_map(|name| match &*name {
        TABLE_FIELD => None,
        "database" | "table" if is_maxwell => None,
        _ if is_maxwell => Some(name.trim_start_matches("pk.").to_owned()),
        _ => Some(name),
    });
    Some(names.collect())
}

/// Returns the JSON of each value in a key.
pub(super) fn key_fields(key: &[u8], codec: &dyn Codec) -> Option<Vec<String>> {
    let json = codec.to_json(key)?;
    let Message { payload, .. } = Message::parse(&json)?;
    Some(payload.0.values().map(ToString::to_string).collect())
}

pub(super) fn key_text(key: &[u8], codec: &dyn Codec) -> String {
    let json = codec.to_json(key);
    let message = json.as_deref().and_then(Message::parse);
    let text = message.map_or_else(
        || hex::encode(key),
        |message| raw(&message.payload).to_string(),
    );
    format!("{text:.KEY_CHARS_MAX$}")
}

impl Codec for JsonCodec {
    fn to_json<'a>(&self, message: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        Some(message.into())
    }

    fn delete(&self, value: &[u8], at: Stamp, only: Option<&[String]>) -> Option<Bytes> {
        let Message {
            schema,
            mut payload,
        } = Message::parse(value)?;
        if let Some(only) = only {
            payload.keep_columns(only, schema.as_deref())?;
        }
        match Format::of(&payload) {
            Format::Kingbus => {
                let row = payload.0.remove("after")?;
                payload.0.insert("before".to_owned(), row);
                payload.replace("op", "delete");
                payload.replace("at", time::format(at.unix_us));
            }
            Format::Debezium => {
                let mut source = payload.object("source")?;
                source.stamp(at);
                source.replace("gtid", ());
                source.replace("snapshot", "incremental");
                let source = raw(&source);
                payload.replace("source", source);
                let row = payload.0.insert("after".to_owned(), raw(&()))?;
                payload.0.insert("before".to_owned(), row);
                payload.replace("op", "d");
            }
            Format::Maxwell => {
                payload.replace("type", "delete");
                payload.replace("ts", at.unix_us / 1_000_000);
                payload.replace("xid", at.scn.0);
            }
        }
        payload.stamp(at);
        // These describe the earlier change.
        for field in [
            "gtid", "xa", "line", "last", "position", "old", "xoffset", "commit", "changed",
        ] {
            payload.0.remove(field);
        }
        let payload = raw(&payload);
        Some(match schema {
            Some(schema) => format!(r#"{{"schema":{schema},"payload":{payload}}}"#).into(),
            None => payload.to_string().into(),
        })
    }
}

impl Stamp {
    /// Returns the time fields of Debezium's envelope and of its `source`.
    pub fn debezium_times(self) -> [(&'static str, u64); 3] {
        let us = self.unix_us;
        [
            ("ts_ms", us / 1_000),
            ("ts_us", us),
            ("ts_ns", us.saturating_mul(1_000)),
        ]
    }
}

impl Format {
    fn of(payload: &Object<'_>) -> Format {
        if payload.0.contains_key("source") {
            Format::Debezium
        } else if payload.0.contains_key("op") {
            Format::Kingbus
        } else {
            Format::Maxwell
        }
    }

    fn row_field(self) -> &'static str {
        match self {
            Format::Kingbus | Format::Debezium => "after",
            Format::Maxwell => "data",
        }
    }
}

impl<'a> Message<'a> {
    fn parse(json: &'a [u8]) -> Option<Message<'a>> {
        let mut all = Object::parse(str::from_utf8(json).ok()?)?;
        if let Some(&Cow::Borrowed(payload)) = all.0.get("payload")
            && let Some(payload) = Object::parse(payload.get())
        {
            return Some(Message {
                schema: all.0.remove("schema"),
                payload,
            });
        }
        Some(Message {
            schema: None,
            payload: all,
        })
    }
}

impl<'a> Object<'a> {
    fn parse(json: &'a str) -> Option<Object<'a>> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
        Some(Object(
            fields
                .into_iter()
                .map(|(name, value)| (name, Cow::Borrowed(value)))
                .collect(),
        ))
    }

    fn object(&self, name: &str) -> Option<Object<'_>> {
        Object::parse(self.0.get(name)?.get())
    }

    fn text(&self, name: &str) -> Option<String> {
        serde_json::from_str(self.0.get(name)?.get()).ok()
    }

    /// Does nothing unless the field exists, because the schema may not have it.
    fn replace(&mut self, name: &str, value: impl Serialize) {
        if let Some(field) = self.0.get_mut(name) {
            *field = raw(&value);
        }
    }

    fn keep_columns(&mut self, only: &[String], schema: Option<&RawValue>) -> Option<()> {
        let field = Format::of(self).row_field();
        let mut row = self.object(field)?;
        row.0.retain(|name, _| only.contains(name));
        let schema: Value = schema
            .map_or(Ok(Value::Null), |json| serde_json::from_str(json.get()))
            .ok()?;
        let mut images = schema["fields"].as_array().into_iter().flatten();
        let columns = images
            .find(|image| image["field"] == field)
            .and_then(|image| image["fields"].as_array());
        for column in columns.into_iter().flatten() {
            let name = column["field"].as_str()?;
            if !row.0.contains_key(name) {
                row.0.insert(name.to_owned(), raw(&blank(column)));
            }
        }
        let row = raw(&row);
        self.0.insert(field.to_owned(), row);
        // The images of an update go too.
        self.replace("before", ());
        if let Some(mut key) = self.object("key") {
            key.0.retain(|name, _| only.contains(name));
            let key = raw(&key);
            self.0.insert("key".to_owned(), key);
        }
        Some(())
    }

    fn stamp(&mut self, at: Stamp) {
        self.replace("scn", at.scn.0);
        for (name, time) in at.debezium_times() {
            self.replace(name, time);
        }
    }
}

/// Returns a value for a field of a Kafka Connect schema that says nothing about the row.
fn blank(field: &Value) -> Value {
    match field["type"].as_str() {
        _ if field["optional"] == true => Value::Null,
        Some("string") => "".into(),
        Some("bytes") => "AA==".into(),
        Some("boolean") => false.into(),
        Some("array") => Value::Array(Vec::new()),
        Some("struct") => {
            let fields = field["fields"].as_array().into_iter().flatten();
            fields
                .map(|one| (one["field"].as_str().unwrap_or_default(), blank(one)))
                .collect()
        }
        _ => 0.into(),
    }
}

fn raw(value: &impl Serialize) -> Cow<'static, RawValue> {
    Cow::Owned(to_raw_value(value).expect("all keys are strings"))
}
