//! Writes a record that has exactly the fields of Debezium's schemas, and its headers.

use kingbus_schema::Encoding;

use super::{Notes, Row, SHORT_JSON_BYTES, WrittenRecord};
use crate::connect::{Field, Literal, escape_as_jackson};
use crate::error::RowError;
use crate::image::Cell;
use crate::table_map::Kind;
use crate::text::{close, put_name};
use crate::value::{compat, little_endian, put_value, sign_extended};
use crate::{Decimals, avro};

pub type Header = (&'static str, Vec<u8>);

/// How a record's value is encoded. Its key and its headers are always JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueEncoding {
    Json,
    Avro,
}

impl Row<'_> {
    /// Appends the start of the envelope, up to the images. `fields` has one for each column.
    pub fn put_compatible(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        fields: &[Field],
        encoding: ValueEncoding,
        headers: &mut Vec<Header>,
    ) -> Result<WrittenRecord, Box<RowError>> {
        let mut writer = Writer {
            row: self,
            fields,
            notes: Notes::default(),
        };
        let put_images = match encoding {
            ValueEncoding::Json => Writer::put_json_images,
            ValueEncoding::Avro => Writer::put_avro_images,
        };
        let start = out.len();
        put_images(&mut writer, out, op)?;
        // `base64` applies to the whole record, so the column's earlier values must be encoded too.
        if !writer.notes.unconverted.is_empty() {
            out.truncate(start);
            put_images(&mut writer, out, op)?;
        }
        let key = writer.key(op)?;
        if self.changes_key() {
            headers.push(match op {
                "d" => ("__debezium.newkey", writer.header_key("c")?),
                _ => ("__debezium.oldkey", writer.header_key("d")?),
            });
        }
        headers.extend(writer.notes_header()?);
        Ok(self.written(key, &writer.notes))
    }
}

struct Writer<'a> {
    row: &'a Row<'a>,
    fields: &'a [Field],
    notes: Notes,
}

impl Writer<'_> {
    fn put_json_images(&mut self, out: &mut Vec<u8>, op: &str) -> Result<(), Box<RowError>> {
        let row = self.row;
        out.extend_from_slice(br#"{"before":"#);
        match op {
            "c" | "r" => out.extend_from_slice(b"null"),
            _ => self.put_struct(out, row.before.iter().copied().enumerate())?,
        }
        put_name(out, "after");
        match op {
            "d" => out.extend_from_slice(b"null"),
            _ => self.put_struct(out, (0..self.fields.len()).map(|at| (at, row.newest(at))))?,
        }
        Ok(())
    }

    fn put_avro_images(&mut self, out: &mut Vec<u8>, op: &str) -> Result<(), Box<RowError>> {
        let row = self.row;
        let mut json = Vec::with_capacity(SHORT_JSON_BYTES);
        let has_before = !matches!(op, "c" | "r");
        avro::put_branch(out, !has_before, false);
        if has_before {
            for (at, cell) in row.before.iter().enumerate() {
                self.put_avro_cell(out, at, *cell, &mut json)?;
            }
        }
        let has_after = op != "d";
        avro::put_branch(out, !has_after, false);
        if has_after {
            for at in 0..self.fields.len() {
                self.put_avro_cell(out, at, row.newest(at), &mut json)?;
            }
        }
        Ok(())
    }

    /// A value that needs more than a copy is first written to `json`, so that each stored format has one
    /// decoder.
    fn put_avro_cell(
        &mut self,
        out: &mut Vec<u8>,
        at: usize,
        cell: Cell<'_>,
        json: &mut Vec<u8>,
    ) -> Result<(), Box<RowError>> {
        let field = &self.fields[at];
        let is_optional = self.row.table.columns[at].nullable;
        let has_default = field.default.is_some();
        let start = out.len();
        if is_optional {
            avro::put_branch(out, false, has_default);
        }
        if let Cell::Value(bytes) = cell
            && self.put_plain_avro(out, at, bytes)
        {
            return Ok(());
        }
        json.clear();
        self.put_cell(json, at, cell)?;
        if is_optional && json == b"null" {
            out.truncate(start);
            avro::put_branch(out, true, has_default);
            return Ok(());
        }
        str::from_utf8(json)
            .ok()
            .and_then(|json| avro::put_literal(out, field.literal, json))
            .ok_or_else(|| self.row.malformed(at, "malformed value"))
    }

    /// Returns false unless it is an integer, a finite double, a binary string or valid text.
    fn put_plain_avro(&self, out: &mut Vec<u8>, at: usize, bytes: &[u8]) -> bool {
        let column = &self.row.table.columns[at];
        if column.is_textual
            || column.encoding != Encoding::Plain
            || self.notes.unconverted.contains(&at)
        {
            return false;
        }
        match (column.kind, self.fields[at].literal) {
            (Kind::Int(_), _) if column.unsigned => {
                avro::put_long(out, little_endian(bytes).cast_signed())
            }
            (Kind::Int(_), _) => avro::put_long(out, sign_extended(bytes)),
            (Kind::Double, _) if f64::from_bits(little_endian(bytes)).is_finite() => {
                out.extend_from_slice(bytes)
            }
            (Kind::Text(_), Literal::Bytes) => avro::put_bytes(out, bytes),
            (Kind::Text(_) | Kind::Char(_), Literal::String) => {
                match column.charset.decode(bytes) {
                    Some(text) => avro::put_bytes(out, text.as_bytes()),
                    None => return false,
                }
            }
            _ => return false,
        }
        true
    }

    fn key(&mut self, op: &str) -> Result<Vec<u8>, Box<RowError>> {
        let row = self.row;
        if !row.has_debezium_key(op) {
            return Ok(Vec::new());
        }
        let mut payload = Vec::with_capacity(SHORT_JSON_BYTES);
        let cells = row
            .table
            .key
            .iter()
            .map(|at| (*at, row.debezium_key_cell(op, *at)));
        self.put_struct(&mut payload, cells)?;
        let payload = escape_as_jackson(payload);
        if row.key_schema.is_empty() {
            return Ok(payload);
        }
        Ok([
            br#"{"schema":"#,
            row.key_schema,
            br#","payload":"#,
            &payload,
            b"}",
        ]
        .concat())
    }

    /// Returns a key as Connect's `SimpleHeaderConverter` writes it. That is JSON, except that a decimal
    /// is a number, and that control characters are not escaped.
    fn header_key(&mut self, op: &str) -> Result<Vec<u8>, Box<RowError>> {
        let row = self.row;
        let mut out = vec![b'{'];
        for &at in &row.table.key {
            let column = &row.table.columns[at];
            let cell = row.debezium_key_cell(op, at);
            let mut json = Vec::new();
            if let (Kind::Decimal(_), Decimals::Precise, Cell::Value(bytes)) =
                (column.kind, column.decimals, cell)
            {
                put_value(&mut json, column, bytes)
                    .ok_or_else(|| row.malformed(at, "malformed value"))?;
                compat::unquote(&mut json, 0);
            } else {
                self.put_cell(&mut json, at, cell)?;
            }
            if let Ok(text) = serde_json::from_slice::<String>(&json) {
                json = format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\"")).into();
            }
            out.extend_from_slice(&column.label);
            out.append(&mut json);
            out.push(b',');
        }
        close(&mut out, b'}');
        Ok(out)
    }

    /// Returns what is missing or inexact, for which Debezium's envelope has no fields.
    fn notes_header(&mut self) -> Result<Option<Header>, Box<RowError>> {
        let mut json = Vec::new();
        self.row.put_changed(&mut json, &mut self.notes)?;
        self.row.put_column_lists(&mut json, &mut self.notes);
        self.row.put_unknown(&mut json, &self.notes);
        let Some(first_comma) = json.first_mut() else {
            return Ok(None);
        };
        *first_comma = b'{';
        json.push(b'}');
        Ok(Some(("kingbus.notes", json)))
    }

    fn put_struct<'c>(
        &mut self,
        out: &mut Vec<u8>,
        cells: impl Iterator<Item = (usize, Cell<'c>)>,
    ) -> Result<(), Box<RowError>> {
        out.push(b'{');
        for (at, cell) in cells {
            out.extend_from_slice(&self.row.table.columns[at].label);
            self.put_cell(out, at, cell)?;
            out.push(b',');
        }
        close(out, b'}');
        Ok(())
    }

    fn put_cell(
        &mut self,
        out: &mut Vec<u8>,
        at: usize,
        cell: Cell<'_>,
    ) -> Result<(), Box<RowError>> {
        let row = self.row;
        let is_unknown = matches!(cell, Cell::Patched(_)) && row.document(at).is_none();
        let cell = if is_unknown { Cell::Absent } else { cell };
        let start = out.len();
        row.put_cell(out, at, cell, &mut self.notes)?;
        self.fields[at]
            .convert(out, start, &row.table.columns[at])
            .ok_or_else(|| row.malformed(at, "malformed value"))
    }
}
