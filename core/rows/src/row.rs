//! Writes the row-specific fields of a line: the operation, the images, and notes on missing
//! information.

use super::compat;
use super::image::Cell;
use super::json::Document;
use super::line::Format;
use super::table::{MetadataLevel, Table};
use super::text::{put_name, put_string, put_text};
use super::value::put_value;

/// The change of one row. A missing image is empty.
pub(super) struct Row<'a> {
    pub(super) format: Format,
    pub(super) table: &'a Table,
    pub(super) before: &'a [Cell<'a>],
    pub(super) after: &'a [Cell<'a>],
}

/// Strings written as base64: the column index and its character set.
type Encoded = Vec<(usize, &'static str)>;

impl Row<'_> {
    /// Returns the operation of each line to write. For Debezium, a primary key change is a delete
    /// and a create.
    pub(super) fn operations(&self) -> &'static [&'static str] {
        match (self.format, self.before, self.after) {
            (Format::Debezium, [], _) => &["c"],
            (Format::Debezium, _, []) => &["d"],
            (Format::Debezium, ..) if self.table.key.iter().any(|at| self.has_changed(*at)) => {
                &["d", "c"]
            }
            (Format::Debezium, ..) => &["u"],
            (_, [], _) => &["insert"],
            (_, _, []) => &["delete"],
            _ => &["update"],
        }
    }

    /// Appends the fields after the line's prefix. The error names the malformed value.
    pub(super) fn put(&self, out: &mut Vec<u8>, op: &str) -> Result<(), String> {
        let (before, after, key) = (self.before, self.after, &self.table.key);
        let (all, encoded) = (0..self.table.columns.len(), &mut Encoded::new());
        put_string(
            out,
            if self.format == Format::Maxwell {
                "type"
            } else {
                "op"
            },
            op,
        );
        match self.format {
            Format::Kingbus => {
                let identifies = if before.is_empty() { after } else { before };
                if !key.is_empty() && key.iter().all(|at| identifies[*at] != Cell::Absent) {
                    self.image(
                        out,
                        "key",
                        key.iter().map(|at| (*at, identifies[*at])),
                        encoded,
                    )?;
                }
                for (name, cells) in [("before", before), ("after", after)] {
                    if !cells.is_empty() {
                        self.image(out, name, cells.iter().copied().enumerate(), encoded)?;
                    }
                }
            }
            Format::Debezium => {
                match op {
                    "c" => out.extend_from_slice(b",\"before\":null"),
                    _ => self.image(out, "before", before.iter().copied().enumerate(), encoded)?,
                }
                match op {
                    "d" => out.extend_from_slice(b",\"after\":null"),
                    _ => self.image(out, "after", all.map(|at| (at, self.newest(at))), encoded)?,
                }
            }
            Format::Maxwell => {
                self.image(
                    out,
                    "data",
                    all.clone().map(|at| (at, self.newest(at))),
                    encoded,
                )?;
                if op == "update" {
                    let old = all
                        .filter(|at| self.has_changed(*at))
                        .map(|at| (at, before[at]));
                    self.image(out, "old", old, encoded)?;
                }
            }
        }
        self.put_unknown(out, encoded)
    }

    fn has_changed(&self, at: usize) -> bool {
        self.after[at] != Cell::Absent && self.after[at] != self.before[at]
    }

    fn newest(&self, at: usize) -> Cell<'_> {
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

    /// Appends an object with the known values among `cells`.
    fn image<'c>(
        &self,
        out: &mut Vec<u8>,
        name: &str,
        cells: impl Iterator<Item = (usize, Cell<'c>)>,
        encoded: &mut Encoded,
    ) -> Result<(), String> {
        put_name(out, name);
        out.push(b'{');
        for (at, cell) in cells {
            let (column, begun) = (&self.table.columns[at], out.len());
            out.extend_from_slice(&column.label);
            let value = out.len();
            match (cell, self.document(at)) {
                (Cell::Absent, _) | (Cell::Patched(_), None) => {
                    out.truncate(begun);
                    continue;
                }
                (Cell::Null, _) => out.extend_from_slice(b"null"),
                (Cell::Value(bytes), _) => {
                    let malformed = || self.malformed(at, "malformed value");
                    let charset = put_value(out, column, bytes).ok_or_else(malformed)?;
                    compat::convert(self.format, out, value, column, bytes)
                        .ok_or_else(malformed)?;
                    // Consumers of other formats know which columns are binary.
                    let charset =
                        charset.filter(|name| self.format == Format::Kingbus || *name != "binary");
                    encoded.extend(charset.map(|charset| (at, charset)));
                }
                (Cell::Patched(patches), Some(bytes)) => {
                    let malformed = || {
                        self.malformed(
                            at,
                            "partial JSON update that does not apply to the document",
                        )
                    };
                    let mut document = Document::parse(bytes).ok_or_else(malformed)?;
                    patches.apply(&mut document).ok_or_else(malformed)?;
                    document.put(out);
                    compat::convert(self.format, out, value, column, bytes)
                        .ok_or_else(malformed)?;
                }
            }
            out.push(b',');
        }
        out.pop_if(|last| *last == b',');
        out.push(b'}');
        Ok(())
    }

    fn put_unknown(&self, out: &mut Vec<u8>, encoded: &mut Encoded) -> Result<(), String> {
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
            failed = failed.or(patches.put(out).is_none().then_some(at));
        });
        let absent = (0..columns.len()).filter(|at| self.newest(*at) == Cell::Absent);
        put_list(out, "absent", *b"[]", absent, |out, at| {
            put_text(out, &columns[at].name)
        });
        encoded.sort_unstable();
        encoded.dedup();
        put_list(
            out,
            "base64",
            *b"{}",
            encoded.iter(),
            |out, (at, charset)| {
                out.extend_from_slice(&columns[*at].label);
                put_text(out, charset);
            },
        );
        match self.table.known {
            MetadataLevel::Names => {}
            MetadataLevel::History => put_string(out, "names", "history"),
            MetadataLevel::Signs => put_string(out, "unknown", "names"),
            MetadataLevel::Types => put_string(out, "unknown", "names, signs, character sets"),
        }
        failed.map_or(Ok(()), |at| {
            Err(self.malformed(at, "malformed partial JSON update"))
        })
    }

    fn malformed(&self, at: usize, what: &str) -> String {
        let Table { database, name, .. } = self.table;
        format!(
            "{what} in column {} of {database}.{name}",
            self.table.columns[at].name
        )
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
