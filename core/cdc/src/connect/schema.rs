//! Writes Kafka Connect schemas as `JsonConverter` does. Types and names are those of Debezium 3.6.

use kingbus_rows::Decimals;
use kingbus_rows::connect::{Field, Literal};
use kingbus_rows::table_map::{Column, Kind, Table};
use kingbus_rows::text::{close, put_name, put_string, put_text};

use crate::routing::{TABLE_FIELD, is_legal_in_topic};

pub(super) const SOURCE_FIELD: &str = include_str!("source.json");
/// The envelope's fields after `source`.
const ENVELOPE_FIELDS: &str = include_str!("envelope.json");
/// kingbus's own, which `JsonConverter` would otherwise drop.
const EXTENSION_FIELDS: &str = include_str!("extensions.json");

pub(super) const STRUCT: &[u8] = br#"{"type":"struct","fields":["#;

const GEOMETRY: &str = concat!(
    r#""struct","fields":[{"type":"bytes","optional":false,"field":"wkb"},"#,
    r#"{"type":"int32","optional":true,"field":"srid"}],"doc":"Geometry""#,
);

const POINT: &str = concat!(
    r#""struct","fields":[{"type":"double","optional":false,"field":"x"},"#,
    r#"{"type":"double","optional":false,"field":"y"},"#,
    r#"{"type":"bytes","optional":true,"field":"wkb"},"#,
    r#"{"type":"int32","optional":true,"field":"srid"}],"doc":"Geometry (POINT)""#,
);

const VECTOR: &str = r#""array","items":{"type":"float","optional":false}"#;

pub(super) struct TableSchemas<'a> {
    /// What the schemas' names start with.
    pub(super) namespace: &'a str,
    pub(super) table: &'a Table,
    /// Set for exactly Debezium's schemas. Otherwise every column of an image is optional, because any
    /// session can omit it, and because a zero date is null.
    pub(super) fields: Option<&'a [Field]>,
}

impl TableSchemas<'_> {
    pub(super) fn envelope(&self) -> Vec<u8> {
        let mut out = STRUCT.to_vec();
        for image in ["before", "after"] {
            out.extend_from_slice(STRUCT);
            for (at, column) in self.table.columns.iter().enumerate() {
                self.put_column(&mut out, at, column.nullable || self.fields.is_none());
            }
            self.end_fields(&mut out, true, "Value");
            put_string(&mut out, "field", image);
            out.extend_from_slice(b"},");
        }
        if self.fields.is_some() {
            put_fields(&mut out, &[SOURCE_FIELD, ENVELOPE_FIELDS]);
        } else {
            let with_optional_version = SOURCE_FIELD.replacen("false", "true", 1);
            put_fields(
                &mut out,
                &[&with_optional_version, ENVELOPE_FIELDS, EXTENSION_FIELDS],
            );
        }
        self.end_fields(&mut out, false, "Envelope");
        out.extend_from_slice(br#","version":2}"#);
        out
    }

    /// Kafka partitions by the key's bytes, so the order of the attributes is Debezium's too.
    pub(super) fn key(&self, names_table: bool) -> Vec<u8> {
        let mut out = STRUCT.to_vec();
        for at in &self.table.key {
            self.put_column(&mut out, *at, false);
        }
        if names_table {
            put_field(
                &mut out,
                &Column::new(Kind::Text(2), TABLE_FIELD.to_owned()),
                None,
                false,
            );
        }
        self.end_fields(&mut out, false, "Key");
        out.push(b'}');
        out
    }

    fn put_column(&self, out: &mut Vec<u8>, at: usize, optional: bool) {
        let field = self.fields.map(|fields| &fields[at]);
        put_field(out, &self.table.columns[at], field, optional);
        out.push(b',');
    }

    /// A schema is named after a topic, in which Kafka allows only some characters.
    fn end_fields(&self, out: &mut Vec<u8>, optional: bool, suffix: &str) {
        close(out, b']');
        put_optional(out, optional);
        let name = format!("{}.{suffix}", self.namespace);
        put_string(out, "name", &name.replace(|c| !is_legal_in_topic(c), "_"));
    }
}

/// Appends the fields in these files, each with a comma. The files have no significant whitespace.
pub(super) fn put_fields(out: &mut Vec<u8>, files: &[&str]) {
    for file in files {
        let fields = file.trim_matches(['[', ']', '\n']).bytes();
        out.extend(fields.filter(|byte| !byte.is_ascii_whitespace()));
        out.push(b',');
    }
}

fn put_field(out: &mut Vec<u8>, column: &Column, field: Option<&Field>, optional: bool) {
    let parameter = parameter(column, field);
    let literal = field.map_or_else(|| Literal::of(column), |field| field.literal);
    out.extend_from_slice(br#"{"type":"#);
    out.extend_from_slice(type_json(literal).as_bytes());
    put_optional(out, optional);
    if let (Kind::Decimal(shape), Decimals::Precise) = (column.kind, column.decimals) {
        put_string(out, "name", "org.apache.kafka.connect.data.Decimal");
        out.extend(format!(r#","version":1,"parameters":{{"scale":"{}""#, shape.scale).bytes());
        put_string(
            out,
            "connect.decimal.precision",
            &shape.precision.to_string(),
        );
        out.push(b'}');
    } else if let Some(name) = semantic_type(column, parameter.is_some()) {
        put_string(out, "name", &format!("io.debezium.{name}"));
        out.extend_from_slice(br#","version":1"#);
        if let Some((name, value)) = parameter {
            out.extend_from_slice(format!(r#","parameters":{{"{name}":"#).as_bytes());
            put_text(out, &value);
            out.push(b'}');
        }
    }
    if let Some(default) = field.and_then(|field| field.default.as_ref()) {
        put_name(out, "default");
        out.extend_from_slice(default);
    }
    put_string(out, "field", &column.name);
    out.push(b'}');
}

fn type_json(literal: Literal) -> &'static str {
    match literal {
        Literal::Boolean => r#""boolean""#,
        Literal::Int16 => r#""int16""#,
        Literal::Int32 => r#""int32""#,
        Literal::Int64 => r#""int64""#,
        Literal::Float => r#""float""#,
        Literal::Double => r#""double""#,
        Literal::String => r#""string""#,
        Literal::Bytes => r#""bytes""#,
        Literal::Vector => VECTOR,
        Literal::Point => POINT,
        Literal::Geometry => GEOMETRY,
    }
}

fn semantic_type(column: &Column, has_members: bool) -> Option<&'static str> {
    match column.kind {
        Kind::Year => Some("time.Year"),
        Kind::Date => Some("time.Date"),
        Kind::Time(_) | Kind::OldTime(_) => Some("time.MicroTime"),
        Kind::DateTime(..=3) | Kind::OldDateTime(..=3) => Some("time.Timestamp"),
        Kind::DateTime(_) | Kind::OldDateTime(_) => Some("time.MicroTimestamp"),
        Kind::Timestamp(_) | Kind::OldTimestamp(_) => Some("time.ZonedTimestamp"),
        Kind::Bit(bits) => (bits != 1).then_some("data.Bits"),
        Kind::Enum(_) => has_members.then_some("data.Enum"),
        Kind::Set(_) => has_members.then_some("data.EnumSet"),
        Kind::Json(_) => Some("data.Json"),
        Kind::Geometry(_) if column.is_point() => Some("data.geometry.Point"),
        Kind::Geometry(_) => Some("data.geometry.Geometry"),
        Kind::Vector(_) => Some("data.FloatVector"),
        Kind::Int(_)
        | Kind::Decimal(_)
        | Kind::Float
        | Kind::Double
        | Kind::Text(_)
        | Kind::Char(_)
        | Kind::Null => None,
    }
}

/// Returns the parameter of a column's semantic type.
fn parameter(column: &Column, field: Option<&Field>) -> Option<(&'static str, String)> {
    if let Kind::Bit(bits) = column.kind {
        return Some(("length", bits.to_string()));
    }
    if let Some(field) = field {
        return Some(("allowed", field.allowed.clone()?));
    }
    let members = column
        .values
        .iter()
        .map(|member| Some(member.as_ref()?.replace(',', "\\,")));
    let members: Vec<String> = members.collect::<Option<_>>()?;
    (!members.is_empty()).then(|| ("allowed", members.join(",")))
}

fn put_optional(out: &mut Vec<u8>, optional: bool) {
    out.extend_from_slice(br#","optional":"#);
    out.extend_from_slice(if optional { b"true" } else { b"false" });
}
