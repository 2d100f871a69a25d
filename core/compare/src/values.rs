//! Reduces rows to digests, so that their size does not matter.

use kingbus_base::reader::Reader;
use kingbus_cdc::snapshot::read_row;
use kingbus_rows::image::Cell;
use kingbus_rows::table_map::{Column, Kind};
use kingbus_rows::value::plain_json;
use sha2::{Digest as _, Sha256};

use crate::definition::Definition;
use crate::error::Error;

const LABEL_CHARS_MAX: usize = 200;

pub(crate) type Digest = u64;

/// The digest of the values that identify a row.
pub(crate) type RowId = u128;

/// One column of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Value {
    pub(crate) stored: Digest,
    /// As the change stream spells it. Different values can share that.
    pub(crate) logged: Digest,
}

/// A row from a `SELECT`.
pub(crate) struct Selected<'a> {
    definition: &'a Definition,
    cells: Vec<Cell<'a>>,
}

impl<'a> Selected<'a> {
    pub(crate) fn parse(definition: &'a Definition, row: &'a [u8]) -> Result<Selected<'a>, Error> {
        let mut cells = Vec::new();
        read_row(&mut Reader::new(row), definition.ordinals.len(), &mut cells)
            .ok_or(Error::Outdated)?;
        Ok(Selected { definition, cells })
    }

    pub(crate) fn id(&self) -> Result<RowId, Error> {
        let logged = |at: usize| Ok(logged(self.column(at), &self.json(at)?));
        let digests: Result<Vec<Digest>, Error> =
            self.definition.identity().into_iter().map(logged).collect();
        Ok(row_id(digests?))
    }

    pub(crate) fn values(&self) -> Result<Vec<Value>, Error> {
        let value = |at: usize| {
            let logged = logged(self.column(at), &self.json(at)?);
            let stored = match self.cells[at].value() {
                None => 0,
                Some(text) if is_json(self.column(at)) && str::from_utf8(text).is_ok() => logged,
                Some(bytes) => digest(bytes),
            };
            Ok(Value { stored, logged })
        };
        (0..self.cells.len()).map(value).collect()
    }

    /// Returns the values of the key, in the text protocol.
    pub(crate) fn key(&self) -> Result<Vec<Vec<u8>>, Error> {
        let key = self.definition.layout.table().key.iter();
        key.map(|at| Ok(self.cells[*at].value().ok_or(Error::Outdated)?.to_vec()))
            .collect()
    }

    pub(crate) fn label(&self) -> Result<String, Error> {
        let mut parts = Vec::new();
        for at in self.definition.identity() {
            parts.push(format!(
                "{}={}",
                self.column(at).name,
                String::from_utf8_lossy(&self.json(at)?)
            ));
        }
        let mut label = parts.join(", ");
        if let Some((end, _)) = label.char_indices().nth(LABEL_CHARS_MAX) {
            label = format!("{}...", &label[..end]);
        }
        Ok(label)
    }

    fn column(&self, at: usize) -> &Column {
        &self.definition.layout.table().columns[at]
    }

    /// A value that does not fit its column means that DDL has changed the type.
    fn json(&self, at: usize) -> Result<Vec<u8>, Error> {
        match self.cells[at].value() {
            Some(bytes) => Ok(plain_json(self.column(at), bytes, None)
                .ok_or(Error::Outdated)?
                .0),
            None => Ok(b"null".to_vec()),
        }
    }
}

pub(crate) fn digest(bytes: &[u8]) -> Digest {
    Digest::from_be_bytes(
        *Sha256::digest(bytes)
            .first_chunk()
            .expect("it has 32 bytes"),
    )
}

pub(crate) fn row_id(identity: Vec<Digest>) -> RowId {
    let bytes: Vec<u8> = identity.into_iter().flat_map(Digest::to_be_bytes).collect();
    RowId::from_be_bytes(
        *Sha256::digest(bytes)
            .first_chunk()
            .expect("it has 32 bytes"),
    )
}

/// Returns the digest of a value in the change stream's spelling.
pub(crate) fn logged(column: &Column, json: &[u8]) -> Digest {
    if is_json(column) {
        return digest(&without_zero_fractions(json));
    }
    digest(json)
}

fn is_json(column: &Column) -> bool {
    matches!(column.kind, Kind::Json(_))
}

/// MySQL 5.7 prints the number 1.0 in a document as `1`.
fn without_zero_fractions(mut json: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(json.len());
    let mut in_string = false;
    loop {
        let len = match json {
            [] => return out,
            [b'.', b'0'] | [b'.', b'0', b',' | b']' | b'}', ..] if !in_string => {
                json = &json[2..];
                continue;
            }
            [b'\\', _, ..] => 2,
            [byte, ..] => {
                in_string ^= *byte == b'"';
                1
            }
        };
        out.extend_from_slice(&json[..len]);
        json = &json[len..];
    }
}

#[test]
fn only_numbers_lose_a_zero_fraction() {
    let json = br#"{"a.0,":[1.0,2.05,10.0],"b\".0}":3.0}"#;
    assert_eq!(
        without_zero_fractions(json),
        br#"{"a.0,":[1,2.05,10],"b\".0}":3}"#
    );
}
