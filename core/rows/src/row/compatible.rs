//! Writes a record that has exactly the fields of Debezium's schemas, and its headers.

use super::{Notes, Row, WrittenRecord};
use crate::Decimals;
use crate::connect::{Field, escape_as_jackson};
use crate::error::RowError;
use crate::image::Cell;
use crate::table_map::Kind;
use crate::text::{close, put_name};
use crate::value::{compat, put_value};

pub type Header = (&'static str, Vec<u8>);

impl Row<'_> {
    /// Appends the start of the envelope, up to the images. `fields` has one for each column.
    pub fn put_compatible(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        fields: &[Field],
        headers: &mut Vec<Header>,
    ) -> Result<WrittenRecord, Box<RowError>> {
        let mut writer = Writer {
            row: self,
            fields,
            notes: Notes::default(),
        };
        let start = out.len();
        writer.put_images(out, op)?;
        // `base64` applies to the whole record, so the column's earlier values must be encoded too.
        if !writer.notes.unconverted.is_empty() {
            out.truncate(start);
            writer.put_images(out, op)?;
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
    fn put_images(&mut self, out: &mut Vec<u8>, op: &str) -> Result<(), Box<RowError>> {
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

    fn key(&mut self, op: &str) -> Result<Vec<u8>, Box<RowError>> {
        let row = self.row;
        if !row.has_debezium_key(op) {
            return Ok(Vec::new());
        }
        let mut payload = Vec::new();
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
