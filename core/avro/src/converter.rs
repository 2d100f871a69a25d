//! Converts keys and values, names their subjects, and caches their schemas and IDs.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use kingbus_base::fingerprint::Fingerprint;
use kingbus_cdc::routing::Routing;
use kingbus_schema::Name;
use kingbus_sink::{AvroNames, Config, Partition, Record, RecordKind};
use serde::de::IgnoredAny;
use serde_json::{Deserializer, Value, json};

use crate::connect::ConnectSchema;
use crate::registry::Registration;
use crate::{Error, datum, names, schema};

/// The parsed schemas are dropped once their JSON is this long. They take about four times as much memory.
const SCHEMA_BYTES_MAX: usize = 8 << 20;
/// IDs are small and cost a request, so they are kept longer.
const IDS_MAX: usize = 1 << 17;
/// Each keeps a schema in memory.
const DATUM_IDS_MAX: usize = 1 << 10;

const MARKER: &str = "kingbus.Marker";
pub(crate) const MAGIC_BYTE: u8 = 0;
const BEFORE_SCHEMA: &[u8] = br#"{"schema":"#;
const BEFORE_PAYLOAD: &[u8] = br#","payload":"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    Key,
    Value,
}

#[derive(Debug)]
pub enum Converted {
    /// In Confluent's wire format.
    Message(Vec<u8>),
    /// A missing key, a tombstone, a dead letter, or a leftover's delete.
    Unchanged,
    /// Pass the schema's ID to [`Converter::set_id`], and convert again. That may need another.
    NeedsId(Registration),
}

#[derive(Debug)]
pub struct Converter {
    routing: Option<Routing>,
    names: AvroNames,
    has_markers: bool,
    /// By the start of their messages, up to the payload. No key is a prefix of another.
    schemas: BTreeMap<Vec<u8>, Parsed>,
    schema_bytes: usize,
    /// By the fingerprints of the subject and the Avro schema.
    ids: BTreeMap<(u64, u64), u32>,
    /// The Connect schema of each table's latest datum, and its ID.
    datum_ids: BTreeMap<Arc<Name>, (Arc<[u8]>, u32)>,
}

#[derive(Debug)]
struct Parsed {
    connect: ConnectSchema,
    /// Of the Avro schema.
    fingerprint: u64,
}

/// A schema's ID, or what has to be registered first.
type Lookup = Result<u32, Registration>;

impl Converter {
    pub fn new(config: &Config) -> Converter {
        Converter {
            routing: config.stream.routing.clone(),
            names: config.avro_names,
            has_markers: config.policy.has_markers,
            schemas: BTreeMap::new(),
            schema_bytes: 0,
            ids: BTreeMap::new(),
            datum_ids: BTreeMap::new(),
        }
    }

    pub fn convert(&mut self, record: &Record, part: Part) -> Result<Converted, Error> {
        let mut message = match part {
            Part::Key => &record.key[..],
            Part::Value => &record.value[..],
        };
        let is_encoded = matches!(record.kind, RecordKind::Leftover | RecordKind::Status);
        if message.is_empty() || record.route.is_dead_letter || is_encoded {
            return Ok(Converted::Unchanged);
        }
        if let (Part::Value, Some(schema)) = (part, &record.avro_schema) {
            return Ok(match self.datum_id(record, schema)? {
                Ok(id) => Converted::Message([&header(id), message].concat()),
                Err(registration) => Converted::NeedsId(registration),
            });
        }
        let marker;
        if record.kind == RecordKind::Marker {
            marker = with_marker_schema(message, part);
            message = marker.as_bytes();
        }
        let (parsed, rest) = match self.cached(message) {
            Some(found) => found,
            None => {
                self.parse_schema(message)?;
                self.cached(message).expect("it was just added")
            }
        };
        let id = match self.id(record, part, parsed)? {
            Ok(id) => id,
            Err(registration) => return Ok(Converted::NeedsId(registration)),
        };
        let payload = str::from_utf8(rest)
            .ok()
            .and_then(|rest| rest.strip_suffix('}'));
        let mut out = Vec::with_capacity(rest.len());
        out.extend(header(id));
        datum::put(&mut out, &parsed.connect, payload.ok_or(Error::NoSchema)?)?;
        Ok(Converted::Message(out))
    }

    pub fn set_id(&mut self, registration: &Registration, id: u32) {
        if self.ids.len() >= IDS_MAX {
            self.ids.clear();
        }
        let Registration { subject, schema } = registration;
        self.ids
            .insert((Fingerprint::of(subject), Fingerprint::of(schema)), id);
    }

    fn datum_id(&mut self, record: &Record, schema: &Arc<[u8]>) -> Result<Lookup, Error> {
        let table = &record.route.table;
        if let Some((known, id)) = self.datum_ids.get(table)
            && (Arc::ptr_eq(known, schema) || known == schema)
        {
            return Ok(Ok(*id));
        }
        let start = [BEFORE_SCHEMA, schema, BEFORE_PAYLOAD].concat();
        if self.cached(&start).is_none() {
            self.parse_schema(&start)?;
        }
        let (parsed, _) = self.cached(&start).expect("it has been added");
        let lookup = self.id(record, Part::Value, parsed)?;
        if let Ok(id) = lookup {
            if self.datum_ids.len() >= DATUM_IDS_MAX {
                self.datum_ids.clear();
            }
            self.datum_ids.insert(table.clone(), (schema.clone(), id));
        }
        Ok(lookup)
    }

    fn id(&self, record: &Record, part: Part, parsed: &Parsed) -> Result<Lookup, Error> {
        let mut first_id = None;
        for subject in self.subjects(record, part, &parsed.connect) {
            let Some(id) = self
                .ids
                .get(&(Fingerprint::of(&subject), parsed.fingerprint))
            else {
                let schema = schema::translate(&parsed.connect, self.names)?;
                return Ok(Err(Registration { subject, schema }));
            };
            first_id.get_or_insert(*id);
        }
        Ok(Ok(first_id.expect("there is a subject")))
    }

    /// Follows Confluent's `TopicNameStrategy`. A marker cannot be a version of a table's schema, so a topic
    /// with markers also follows `TopicRecordNameStrategy`.
    fn subjects(
        &self,
        record: &Record,
        part: Part,
        schema: &ConnectSchema,
    ) -> impl Iterator<Item = String> + use<> {
        let topic = &record.route.topic;
        let by_record = || {
            format!(
                "{topic}-{}",
                names::full_name(schema.name.as_deref().unwrap_or_default())
            )
        };
        let part = match part {
            Part::Key => "key",
            Part::Value => "value",
        };
        let (first, second) = match self.names {
            AvroNames::Legacy => (self.legacy_subject(record, part), None),
            AvroNames::Standard if record.kind == RecordKind::Marker => (by_record(), None),
            AvroNames::Standard => (
                [topic, "-", part].concat(),
                self.has_markers.then(by_record),
            ),
        };
        [first].into_iter().chain(second)
    }

    /// It keeps unrelated schemas apart, but under names that no strategy of Confluent's has.
    fn legacy_subject(&self, record: &Record, part: &str) -> String {
        let topic = &record.route.topic;
        let (database, table) = &*record.route.table;
        let shares_topic = self.routing.as_ref().is_some_and(|routing| {
            routing.merges_tables() || routing.key_names_table(database, table)
        });
        if record.kind == RecordKind::Marker {
            format!("{topic}-{MARKER}-{part}")
        } else if shares_topic && record.route.partition != Partition::First {
            let [database, table] = [database, table].map(|name| names::escape(name));
            format!("{topic}-{database}.{table}-{part}")
        } else {
            format!("{topic}-{part}")
        }
    }

    /// Returns a message's schema, and the message from its payload on.
    fn cached<'a>(&self, message: &'a [u8]) -> Option<(&Parsed, &'a [u8])> {
        let up_to_message = (Bound::Unbounded, Bound::Included(message));
        let (start, parsed) = self.schemas.range::<[u8], _>(up_to_message).next_back()?;
        Some((parsed, message.strip_prefix(&start[..])?))
    }

    fn parse_schema(&mut self, message: &[u8]) -> Result<(), Error> {
        let rest = message.strip_prefix(BEFORE_SCHEMA).ok_or(Error::NoSchema)?;
        let mut values = Deserializer::from_slice(rest).into_iter::<IgnoredAny>();
        values.next();
        let (json, rest) = rest.split_at(values.byte_offset());
        if !rest.starts_with(BEFORE_PAYLOAD) {
            return Err(Error::NoSchema);
        }
        let connect = ConnectSchema::parse(json)?;
        let parsed = Parsed {
            fingerprint: Fingerprint::of(&schema::translate(&connect, self.names)?),
            connect,
        };
        if self.schema_bytes >= SCHEMA_BYTES_MAX {
            self.schemas.clear();
            self.schema_bytes = 0;
        }
        self.schema_bytes += json.len();
        self.schemas
            .insert([BEFORE_SCHEMA, json, BEFORE_PAYLOAD].concat(), parsed);
        Ok(())
    }
}

fn header(id: u32) -> [u8; 5] {
    let [a, b, c, d] = id.to_be_bytes();
    [MAGIC_BYTE, a, b, c, d]
}

/// In JSON, a marker's schema is null.
fn with_marker_schema(message: &[u8], part: Part) -> String {
    let fields = [
        json!({ "field": "type", "type": "string" }),
        json!({ "field": "database", "type": "string", "optional": true }),
        json!({ "field": "table", "type": "string", "optional": true }),
        json!({ "field": "generation", "type": "int64" }),
        json!({ "field": "scn", "type": "int64" }),
    ];
    let (name, fields) = match part {
        Part::Key => ("kingbus.MarkerKey", &fields[..4]),
        Part::Value => (MARKER, &fields[..]),
    };
    let schema = json!({ "type": "struct", "name": name, "fields": fields });
    let message: Value = serde_json::from_slice(message).unwrap_or_default();
    format!(r#"{{"schema":{schema},"payload":{}}}"#, message["payload"])
}
