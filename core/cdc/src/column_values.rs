//! Encodes some columns of a row for [`Encoding::Columns`](crate::event::Encoding::Columns). Each has a tag
//! byte, a length of four bytes, and its [unquoted] value.

use bytes::{Buf as _, Bytes};
use kingbus_rows::error::RowError;
use kingbus_rows::image::Cell;
use kingbus_rows::row::Row;
use kingbus_rows::value::unquoted;

const MISSING: u8 = 0;
const NULL: u8 = 1;
const PRESENT: u8 = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ColumnValue {
    /// The table or the row image does not have the column.
    Missing,
    Null,
    Present(Bytes),
}

impl ColumnValue {
    /// Returns the values of a change, in the order of [`StreamOptions::columns`](crate::StreamOptions).
    pub fn parse(mut encoded: Bytes) -> Vec<ColumnValue> {
        let mut values = Vec::new();
        while encoded.has_remaining() {
            let tag = encoded.get_u8();
            let len = encoded.get_u32_le() as usize;
            values.push(match tag {
                MISSING => ColumnValue::Missing,
                NULL => ColumnValue::Null,
                _ => ColumnValue::Present(encoded.split_to(len)),
            });
        }
        values
    }

    /// Appends it to the value of a change.
    pub fn put(&self, out: &mut Vec<u8>) {
        let (tag, bytes) = match self {
            ColumnValue::Missing => (MISSING, &[][..]),
            ColumnValue::Null => (NULL, &[][..]),
            ColumnValue::Present(bytes) => (PRESENT, &bytes[..]),
        };
        out.push(tag);
        out.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        out.extend_from_slice(bytes);
    }
}

/// Appends these columns of a new row.
pub(crate) fn put(out: &mut Vec<u8>, row: &Row<'_>, names: &[String]) -> Result<(), Box<RowError>> {
    for name in names {
        let mut cells = row.table.columns.iter().zip(row.after);
        let value = match cells.find(|(column, _)| column.name.eq_ignore_ascii_case(name)) {
            None | Some((_, Cell::Absent | Cell::Patched(_))) => ColumnValue::Missing,
            Some((_, Cell::Null)) => ColumnValue::Null,
            Some((column, Cell::Value(bytes))) => {
                let bytes = unquoted(column, bytes).ok_or_else(|| RowError::Value {
                    what: "a malformed value",
                    column: column.name.clone(),
                    database: row.table.database.clone(),
                    name: row.table.name.clone(),
                })?;
                ColumnValue::Present(bytes.into())
            }
        };
        value.put(out);
    }
    Ok(())
}
