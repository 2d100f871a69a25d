//! Writes a row as a sink's record, whose key is separate from its value.

use kingbus_schema::charset::Charset;

use super::{Notes, Row, SHORT_JSON_BYTES};
use crate::Format;
use crate::error::RowError;
use crate::text::{put_string, put_text};
use crate::value::is_alias;

/// What a record has besides its value.
pub struct WrittenRecord {
    /// Empty if the images have no key.
    pub key: Vec<u8>,
    /// A value is not in the form that other records of this row may have.
    pub has_raw_value: bool,
    /// Another row may have a key with the same text.
    pub has_ambiguous_key: bool,
}

impl Row<'_> {
    /// Appends the same fields as [`put`](Self::put).
    pub fn put_record(&self, out: &mut Vec<u8>, op: &str) -> Result<WrittenRecord, Box<RowError>> {
        let notes = &mut Notes::default();
        self.put_fields(out, op, notes)?;
        self.finish_record(op, notes)
    }

    /// Appends Debezium's envelope without its last brace. Strict parsers fail at unknown fields, so
    /// kingbus's own appear only if they say that a value is missing or inexact.
    pub fn put_envelope(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        put_after_images: impl FnOnce(&mut Vec<u8>),
    ) -> Result<WrittenRecord, Box<RowError>> {
        let notes = &mut Notes::default();
        let first_comma = out.len();
        let without_key = Row {
            with_keys: false,
            ..*self
        };
        without_key.put_consistent_images(out, op, notes)?;
        out[first_comma] = b'{';
        put_after_images(out);
        // `unknown` depends on it, but comes first.
        let mut changed = Vec::new();
        self.put_changed(&mut changed, notes)?;
        self.put_unknown(out, notes);
        self.put_column_lists(out, notes);
        out.append(&mut changed);
        self.finish_record(op, notes)
    }

    fn finish_record(&self, op: &str, notes: &mut Notes) -> Result<WrittenRecord, Box<RowError>> {
        let mut key = Vec::with_capacity(self.key_schema.len() + SHORT_JSON_BYTES);
        match self.format {
            Format::Kingbus => self.put_key(&mut key, b"", notes)?,
            Format::Debezium if self.has_debezium_key(op) => {
                self.put_debezium_key(&mut key, op, notes)?
            }
            Format::Maxwell if !self.table.key.is_empty() => self.put_hash_key(&mut key, notes)?,
            Format::Debezium | Format::Maxwell => {}
        }
        Ok(self.written(key, notes))
    }

    #[inline]
    pub(super) fn written(&self, key: Vec<u8>, notes: &Notes) -> WrittenRecord {
        WrittenRecord {
            key,
            has_raw_value: notes.has_unknown_member
                || notes.unconverted.iter().any(|at| self.has_other_forms(*at)),
            has_ambiguous_key: self.table.key.iter().any(|at| self.has_alias(*at)),
        }
    }

    fn has_alias(&self, at: usize) -> bool {
        let cells = [self.before.get(at), self.after.get(at)];
        cells
            .into_iter()
            .filter_map(|cell| cell?.value())
            .any(|bytes| is_alias(&self.table.columns[at], bytes))
    }

    /// Whether a column that is base64 here may be text in other records, so that a copy goes wrong. An
    /// update encodes both of its values if one cannot be converted, and they may identify the row.
    fn has_other_forms(&self, at: usize) -> bool {
        let is_update = !self.before.is_empty() && !self.after.is_empty();
        let identifies_row = self.table.key.is_empty() || self.table.key.contains(&at);
        self.table.columns[at].charset == Charset::Unknown
            || is_update && identifies_row && self.has_changed(at)
    }

    /// Appends the key of Maxwell's `kafka_key_format=hash`.
    fn put_hash_key(&self, out: &mut Vec<u8>, notes: &mut Notes) -> Result<(), Box<RowError>> {
        out.extend_from_slice(b"{\"database\":");
        put_text(out, &self.table.database);
        put_string(out, "table", &self.table.name);
        for &at in &self.table.key {
            out.push(b',');
            put_text(
                out,
                &format!("pk.{}", self.table.columns[at].name.to_lowercase()),
            );
            out.push(b':');
            self.put_cell(out, at, self.newest(at), notes)?;
        }
        out.push(b'}');
        Ok(())
    }
}

#[test]
fn base64_is_raw_if_another_record_can_have_the_value_as_text() {
    use crate::image::Cell;
    use crate::table_map::Table;

    let body = b"\x01\0\0\0\0\0\0\0\x01d\0\x01t\0\x01\xfc\x01\x02\0";
    let mut table = Table::parse(body, Default::default()).expect("a table map");
    table.known = crate::table_map::MetadataLevel::Names;
    for (charset, old, new, is_raw) in [
        (Charset::named("cp1251"), b"a", b"b", false),
        (Charset::named("cp1251"), b"\x98", b"\x98", false),
        (Charset::named("cp1251"), b"a", b"\x98", true),
        (Charset::Unknown, b"a", b"a", true),
    ] {
        table.columns[0].charset = charset;
        let row = Row {
            format: Format::Kingbus,
            with_keys: false,
            key_schema: b"",
            table: &table,
            before: &[Cell::Value(old)],
            after: &[Cell::Value(new)],
        };
        let written = row.put_record(&mut Vec::new(), "update").expect("a record");
        assert_eq!(written.has_raw_value, is_raw, "{old:?} to {new:?}");
    }
}
