//! Writes the row-specific fields of a line: the operation, the images, and notes on missing
//! information.

mod compatible;
mod record;

use kingbus_schema::charset::Charset;

use super::image::Cell;
use super::text::{close, put_base64, put_name, put_string, put_text};
use super::value::{Written, put_value};
use crate::Format;
use crate::error::RowError;
use crate::table_map::{MetadataLevel, Table};
use crate::value::compat;

pub use self::compatible::{Header, ValueEncoding};
pub use self::record::WrittenRecord;

/// Most keys and values fit in this, which saves growing their buffer.
const SHORT_JSON_BYTES: usize = 48;

/// The change of one row. A missing image is empty.
pub struct Row<'a> {
    pub format: Format,
    /// Whether Debezium and Maxwell lines have the primary key. Native lines always have it.
    pub with_keys: bool,
    /// The key's Kafka Connect schema; empty unless a Debezium line is the payload of one.
    pub key_schema: &'a [u8],
    pub table: &'a Table,
    pub before: &'a [Cell<'a>],
    pub after: &'a [Cell<'a>],
}

/// Collects what a line has to say about its values.
#[derive(Default)]
struct Notes {
    /// The columns to list in `base64`.
    base64: Vec<usize>,
    /// The columns with a value that cannot be converted, sorted.
    unconverted: Vec<usize>,
    has_unknown_member: bool,
    is_lossy: bool,
}

impl Row<'_> {
    /// Returns the operation of each line to write. For Debezium, a primary key change is a delete
    /// and a create.
    pub fn operations(&self) -> &'static [&'static str] {
        match (self.format, self.before, self.after) {
            (Format::Debezium, [], _) => &["c"],
            (Format::Debezium, _, []) => &["d"],
            (Format::Debezium, ..) if self.changes_key() => &["d", "c"],
            (Format::Debezium, ..) => &["u"],
            (_, [], _) => &["insert"],
            (_, _, []) => &["delete"],
            _ => &["update"],
        }
    }

    /// Appends the fields after the line's prefix. The error names the malformed value.
    pub fn put(&self, out: &mut Vec<u8>, op: &str) -> Result<(), Box<RowError>> {
        self.put_fields(out, op, &mut Notes::default())
    }

    #[inline]
    fn put_fields(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        put_string(
            out,
            if self.format == Format::Maxwell {
                "type"
            } else {
                "op"
            },
            op,
        );
        self.put_consistent_images(out, op, notes)?;
        self.put_changed(out, notes)?;
        self.put_column_lists(out, notes);
        if self.table.known == MetadataLevel::History {
            put_string(out, "names", "history");
        }
        self.put_unknown(out, notes);
        Ok(())
    }

    #[inline]
    fn put_consistent_images(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        let start = out.len();
        self.put_images(out, op, notes)?;
        // `base64` applies to the whole line, so the column's earlier values must be encoded too.
        if !notes.unconverted.is_empty() && !self.before.is_empty() && !self.after.is_empty() {
            out.truncate(start);
            self.put_images(out, op, notes)?;
        }
        Ok(())
    }

    fn put_images(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        let Row { before, after, .. } = *self;
        let all = 0..self.table.columns.len();
        let newest = all.clone().map(|at| (at, self.newest(at)));
        match self.format {
            Format::Kingbus => {
                self.put_key(out, b",\"key\":", notes)?;
                for (name, cells) in [("before", before), ("after", after)] {
                    if !cells.is_empty() {
                        self.image(out, name, cells.iter().copied().enumerate(), notes)?;
                    }
                }
            }
            Format::Debezium => {
                if self.with_keys {
                    put_name(out, "key");
                    if self.has_debezium_key(op) {
                        self.put_debezium_key(out, op, notes)?;
                    } else {
                        out.extend_from_slice(b"null");
                    }
                }
                match op {
                    "c" | "r" => out.extend_from_slice(b",\"before\":null"),
                    _ => self.image(out, "before", before.iter().copied().enumerate(), notes)?,
                }
                match op {
                    "d" => out.extend_from_slice(b",\"after\":null"),
                    _ => self.image(out, "after", newest, notes)?,
                }
            }
            Format::Maxwell => {
                if self.with_keys {
                    self.put_maxwell_key(out, notes)?;
                }
                self.image(out, "data", newest, notes)?;
                if op == "update" {
                    let old = all.filter(|at| self.has_changed(*at));
                    self.image(out, "old", old.map(|at| (at, before[at])), notes)?;
                }
            }
        }
        Ok(())
    }

    /// Appends a prefix and the key that the row had, if the image has all of it.
    #[inline]
    fn put_key(
        &self,
        out: &mut Vec<u8>,
        prefix: &[u8],
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        let key = &self.table.key;
        let image = if self.before.is_empty() {
            self.after
        } else {
            self.before
        };
        if key.is_empty() || key.iter().any(|at| image[*at] == Cell::Absent) {
            return Ok(());
        }
        out.extend_from_slice(prefix);
        self.object(out, key.iter().map(|at| (*at, image[*at])), notes)
    }

    fn has_debezium_key(&self, op: &str) -> bool {
        let key = &self.table.key;
        !key.is_empty()
            && key
                .iter()
                .all(|at| self.debezium_key_cell(op, *at).value().is_some())
    }

    fn debezium_key_cell(&self, op: &str, at: usize) -> Cell<'_> {
        if op == "d" {
            self.before[at]
        } else {
            self.newest(at)
        }
    }

    fn put_debezium_key(
        &self,
        out: &mut Vec<u8>,
        op: &str,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        let Table { key, columns, .. } = self.table;

        if !self.key_schema.is_empty() {
            out.extend_from_slice(b"{\"schema\":");
            out.extend_from_slice(self.key_schema);
            put_name(out, "payload");
        }
        out.push(b'{');
        for &at in key {
            out.extend_from_slice(&columns[at].label);
            let start = out.len();
            self.put_cell(out, at, self.debezium_key_cell(op, at), notes)?;
            compat::replace_zero_date(out, start, &columns[at]);
            out.push(b',');
        }
        close(out, b'}');
        if !self.key_schema.is_empty() {
            out.push(b'}');
        }
        Ok(())
    }

    /// Appends the primary key of `data` as two arrays: its values and its column names.
    fn put_maxwell_key(&self, out: &mut Vec<u8>, notes: &mut Notes) -> Result<(), Box<RowError>> {
        out.extend_from_slice(b",\"primary_key\":[");
        for &at in &self.table.key {
            self.put_cell(out, at, self.newest(at), notes)?;
            out.push(b',');
        }
        close(out, b']');
        out.extend_from_slice(b",\"primary_key_columns\":[");
        for &at in &self.table.key {
            put_text(out, &self.table.columns[at].name);
            out.push(b',');
        }
        close(out, b']');
        Ok(())
    }

    pub fn changes_key(&self) -> bool {
        !self.before.is_empty()
            && !self.after.is_empty()
            && self.table.key.iter().any(|at| self.has_changed(*at))
    }

    pub fn has_changed(&self, at: usize) -> bool {
        self.after[at] != Cell::Absent && self.after[at] != self.before[at]
    }

    pub fn newest(&self, at: usize) -> Cell<'_> {
        let after = self.after.get(at).filter(|cell| **cell != Cell::Absent);
        after
            .or(self.before.get(at))
            .copied()
            .unwrap_or(Cell::Absent)
    }

    /// Returns the before image of a JSON column, to which partial updates apply.
    fn document(&self, at: usize) -> Option<&[u8]> {
        match self.before.get(at)? {
            Cell::Value(bytes) => Some(bytes),
            Cell::Absent | Cell::Null | Cell::Patched(_) => None,
        }
    }

    #[inline]
    fn image<'c>(
        &self,
        out: &mut Vec<u8>,
        name: &str,
        cells: impl Iterator<Item = (usize, Cell<'c>)>,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        put_name(out, name);
        self.object(out, cells, notes)
    }

    /// Appends an object with the known values among `cells`.
    fn object<'c>(
        &self,
        out: &mut Vec<u8>,
        cells: impl Iterator<Item = (usize, Cell<'c>)>,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        out.push(b'{');
        for (at, cell) in cells {
            let is_known = match cell {
                Cell::Absent => false,
                Cell::Patched(_) => self.document(at).is_some(),
                Cell::Null | Cell::Value(_) => true,
            };
            if is_known {
                out.extend_from_slice(&self.table.columns[at].label);
                self.put_cell(out, at, cell, notes)?;
                out.push(b',');
            }
        }
        close(out, b'}');
        Ok(())
    }

    #[inline(always)]
    fn put_cell(
        &self,
        out: &mut Vec<u8>,
        at: usize,
        cell: Cell<'_>,
        notes: &mut Notes,
    ) -> Result<(), Box<RowError>> {
        let (column, start) = (&self.table.columns[at], out.len());
        let (written, bytes, problem) = match cell {
            Cell::Absent | Cell::Null => {
                out.extend_from_slice(b"null");
                return Ok(());
            }
            Cell::Value(bytes) if notes.unconverted.binary_search(&at).is_ok() => {
                let plain = column.inflated(bytes);
                put_base64(
                    out,
                    &plain.ok_or_else(|| self.malformed(at, "malformed value"))?,
                );
                return Ok(());
            }
            Cell::Value(bytes) => (put_value(out, column, bytes), bytes, "malformed value"),
            Cell::Patched(patches) => {
                let bytes = self.document(at).unwrap_or_default();
                let problem = "partial JSON update that does not apply to the document";
                (patches.put_applied(out, bytes), bytes, problem)
            }
        };
        let written = written
            .and_then(|written| compat::convert(self.format, out, start, column, bytes, written))
            .ok_or_else(|| self.malformed(at, problem))?;
        match written {
            Written::Binary if self.format == Format::Kingbus => notes.base64.push(at),
            // Consumers of the other formats know which columns are binary.
            Written::Exact | Written::Binary => {}
            Written::Unconverted => {
                let position = notes.unconverted.partition_point(|other| *other < at);
                notes.unconverted.insert(position, at);
                notes.base64.push(at);
            }
            Written::Number => {
                notes.has_unknown_member = true;
                // The schema declares a string, and Kafka Connect would read a number as null.
                if !self.key_schema.is_empty() {
                    out.insert(start, b'"');
                    out.push(b'"');
                }
            }
            Written::Lossy => notes.is_lossy = true,
        }
        Ok(())
    }

    /// Appends the partial JSON updates whose document is not in the before image.
    #[inline]
    fn put_changed(&self, out: &mut Vec<u8>, notes: &mut Notes) -> Result<(), Box<RowError>> {
        let columns = &self.table.columns;
        let patched = self
            .after
            .iter()
            .enumerate()
            .filter_map(|(at, cell)| match cell {
                Cell::Patched(patches) if self.document(at).is_none() => Some((at, patches)),
                _ => None,
            });
        let mut failed = None;
        put_list(out, "changed", *b"{}", patched, |out, (at, patches)| {
            out.extend_from_slice(&columns[at].label);
            match patches.put(out) {
                Some(written) => notes.is_lossy |= written == Written::Lossy,
                None => failed = Some(at),
            }
        });
        match failed {
            Some(at) => Err(self.malformed(at, "malformed partial JSON update")),
            None => Ok(()),
        }
    }

    /// Appends `absent` and `base64`.
    #[inline]
    fn put_column_lists(&self, out: &mut Vec<u8>, notes: &mut Notes) {
        let columns = &self.table.columns;
        let absent = (0..columns.len()).filter(|at| self.newest(*at) == Cell::Absent);
        put_list(out, "absent", *b"[]", absent, |out, at| {
            put_text(out, &columns[at].name)
        });
        notes.base64.sort_unstable();
        notes.base64.dedup();
        put_list(out, "base64", *b"{}", notes.base64.iter(), |out, at| {
            out.extend_from_slice(&columns[*at].label);
            put_text(out, columns[*at].charset.name());
        });
    }

    /// Appends `unknown`, a comma-separated list. Unknown names imply unknown members.
    fn put_unknown(&self, out: &mut Vec<u8>, notes: &Notes) {
        let Table { known, columns, .. } = self.table;
        let (has_names, has_signs) = (*known > MetadataLevel::Signs, *known > MetadataLevel::Types);
        let has_charset = |at: &usize| columns[*at].charset != Charset::Unknown;
        let unknown = [
            ("names", !has_names),
            ("signs", !has_signs),
            (
                "character sets",
                !has_signs || !notes.unconverted.iter().all(has_charset),
            ),
            ("members", has_names && notes.has_unknown_member),
            ("JSON text", notes.is_lossy),
        ];
        let unknown = unknown.iter().filter(|(_, applies)| *applies).enumerate();
        put_list(
            out,
            "unknown",
            *b"\"\"",
            unknown,
            |out, (nth, (name, _))| {
                if nth > 0 {
                    out.push(b' ');
                }
                out.extend_from_slice(name.as_bytes());
            },
        );
    }

    fn malformed(&self, at: usize, what: &'static str) -> Box<RowError> {
        let Table { database, name, .. } = self.table;
        Box::new(RowError::Value {
            what,
            column: self.table.columns[at].name.to_string(),
            database: database.to_string(),
            name: name.to_string(),
        })
    }
}

/// Appends a field with these items in brackets, unless there are none.
fn put_list<T>(
    out: &mut Vec<u8>,
    name: &str,
    [open, close]: [u8; 2],
    mut items: impl Iterator<Item = T>,
    mut put: impl FnMut(&mut Vec<u8>, T),
) {
    let Some(first) = items.next() else { return };
    put_name(out, name);
    out.push(open);
    put(out, first);
    for item in items {
        out.push(b',');
        put(out, item);
    }
    out.push(close);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the insert of one value, into a column of this type code and type metadata.
    fn insert(format: Format, column: &[u8], value: &[u8], change: fn(&mut Table)) -> String {
        let body = [b"\x01\0\0\0\0\0\0\0\x01d\0\x01t\0\x01", column, &[0]].concat();
        let mut table = Table::parse(&body, Default::default()).expect("a table map");
        table.known = MetadataLevel::Names;
        change(&mut table);
        let row = Row {
            format,
            with_keys: false,
            key_schema: if format == Format::Debezium {
                b"{}"
            } else {
                b""
            },
            table: &table,
            before: &[],
            after: &[Cell::Value(value)],
        };
        let mut out = Vec::new();
        row.put(&mut out, "c").expect("a line");
        let line = String::from_utf8(out).expect("UTF-8");
        line.split_once(r#""@1":"#)
            .expect("the column")
            .1
            .to_owned()
    }

    #[test]
    fn unknown_character_set_is_marked() {
        let forget = |table: &mut Table| table.columns[0].charset = Charset::Unknown;
        let expected = r#""YQ=="},"base64":{"@1":"unknown"},"unknown":"character sets""#;
        assert_eq!(
            insert(Format::Kingbus, &[252, 1, 2], b"a", forget),
            expected
        );
    }

    #[test]
    fn compressed_value_is_inflated_in_the_key_and_the_image() {
        let line = insert(Format::Kingbus, &[140, 1, 2], b"\0a", |table| {
            table.columns[0].charset = Charset::Unknown;
            table.key = vec![0];
        });
        assert_eq!(line.matches("YQ==").count(), 2, "{line}");
    }

    #[test]
    fn unknown_member_is_a_string_under_a_schema() {
        let line = insert(Format::Debezium, &[254, 2, 247, 1], &[2], |_| {});
        assert_eq!(line, r#""2"},"unknown":"members""#);
    }

    #[test]
    fn surrogate_in_a_document_is_marked() {
        let line = insert(
            Format::Kingbus,
            &[245, 1, 4],
            b"\x0c\x03\xed\xa0\x80",
            |_| {},
        );
        assert!(line.ends_with(r#""unknown":"JSON text""#), "{line}");
    }

    #[test]
    fn geometry_without_bytes_is_null() {
        for format in [Format::Debezium, Format::Maxwell] {
            assert_eq!(insert(format, &[255, 1, 4], &[], |_| {}), "null}");
        }
    }
}
