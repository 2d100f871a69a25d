//! Parses a Kafka Connect schema, as `JsonConverter` writes it.

use serde::Deserialize;
use serde_json::value::RawValue;

use crate::Error;

#[derive(Debug, Deserialize)]
pub(crate) struct ConnectSchema {
    #[serde(rename = "type")]
    pub kind: Kind,
    #[serde(default)]
    pub optional: bool,
    pub name: Option<Box<str>>,
    pub version: Option<u32>,
    pub doc: Option<Box<str>>,
    /// Unparsed, to keep their order.
    pub parameters: Option<Box<RawValue>>,
    pub default: Option<Box<RawValue>>,
    /// Its name in the enclosing struct.
    #[serde(default)]
    pub field: Box<str>,
    #[serde(default)]
    pub fields: Box<[ConnectSchema]>,
    #[serde(alias = "values")]
    items: Option<Box<ConnectSchema>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Kind {
    Boolean,
    Int8,
    Int16,
    Int32,
    Int64,
    Float,
    Double,
    String,
    Bytes,
    Array,
    /// kingbus writes only maps with string keys.
    Map,
    Struct,
}

impl ConnectSchema {
    pub(crate) fn parse(json: &[u8]) -> Result<ConnectSchema, Error> {
        serde_json::from_slice(json).map_err(|error| Error::Schema(error.to_string()))
    }

    /// Returns the schema of an array's items or a map's values.
    pub(crate) fn items(&self) -> Result<&ConnectSchema, Error> {
        self.items
            .as_deref()
            .ok_or_else(|| Error::Schema("an array or map has no item type".into()))
    }

    /// Whether null comes first in the union of an optional field. Avro wants the default's type first.
    pub(crate) fn is_null_first(&self) -> bool {
        self.default.is_none()
    }
}
