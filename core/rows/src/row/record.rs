//! Writes a row as a sink's record, whose key is separate from its value.

use super::{Notes, Row};
use crate::Format;
use crate::error::RowError;
use crate::text::{put_string, put_text};

/// What a record has besides its value.
pub struct WrittenRecord {
    /// Empty if the images have no key.
    pub key: Vec<u8>,
    pub has_unknown_member: bool,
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
        let mut key = Vec::new();
        match self.format {
            Format::Kingbus => self.put_key(&mut key, b"", notes)?,
            Format::Debezium if self.has_debezium_key(op) => {
                self.put_debezium_key(&mut key, op, notes)?
            }
            Format::Maxwell if !self.table.key.is_empty() => self.put_hash_key(&mut key, notes)?,
            Format::Debezium | Format::Maxwell => {}
        }
        Ok(WrittenRecord {
            key,
            has_unknown_member: notes.has_unknown_member,
        })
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
