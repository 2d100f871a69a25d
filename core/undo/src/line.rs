//! Defines the lines in which a node sends the rows of an undo.
//!
//! | line | meaning |
//! |---|---|
//! | `T` JSON | the next table |
//! | `O` JSON | an obstacle |
//! | `I`, `U`, `D` | a row: its table's index, then a literal for each column, all separated by tabs |
//! | `R` | the next insert is part of a REPLACE, on a server that logs cascades |
//! | `G` text | the end of a transaction, starting with its GTID and a comma |
//! | `K` JSON | a requested key that no row has |
//! | `E` JSON | the end of the scan, with its range |
//! | `{` | a [`Note`], or a line of the stream. A command ignores those that it does not know |
//! | `W` JSON | added by the command: the token of a parent that was removed before the preceding row |
//!
//! An update has two literals for each column. The second is empty if the value is unchanged. The first may
//! then be empty too, unless it identifies the row.

use kingbus_base::fingerprint::Fingerprint;
use kingbus_schema::{Name, fold_case};
use serde::{Deserialize, Serialize};

use crate::Operation;

/// A table as it was logged. Rows with other flags or absent columns get another one with the same name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LoggedTable {
    pub(crate) name: Name,
    pub(crate) columns: Vec<(String, Class)>,
    pub(crate) key: Vec<usize>,
    /// One for each column.
    pub(crate) types: Vec<Type>,
    pub(crate) flags: Flags,
    /// The columns that the row images lack.
    pub(crate) absent: Vec<usize>,
    /// The foreign key actions that these rows could trigger at the time, as far as they are known.
    pub(crate) cascades: Vec<LoggedCascade>,
    /// The tables that a delete is known not to have reached, whatever their foreign keys are today.
    pub(crate) unlinked_children: Vec<Name>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LoggedCascade {
    pub(crate) table: Name,
    pub(crate) on_delete: bool,
    /// The columns whose update triggers it.
    pub(crate) on_update: Vec<usize>,
}

/// Says something about a table. It looks like a line of the stream.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Note {
    pub(crate) scn: u64,
    pub(crate) op: NoteKind,
    pub(crate) table: Name,
    /// See [`NoteKind::Reversed`].
    #[serde(default)]
    pub(crate) newest: u64,
}

impl Note {
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        serde_json::to_writer(&mut *out, self).expect("it has only strings and numbers");
        out.push(b'\n');
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum NoteKind {
    /// Its selected changes are a tool's own, or unrelated statements, and are left out.
    Omitted,
    /// It was changed without rows that can be reversed. An empty name stands for a whole database.
    Lost,
    /// It has no key, and later transactions have reversed some of its `newest` selected changes.
    Reversed,
}

/// How the values of a column are compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Class {
    /// A collation would hide differences in case, accents and trailing spaces.
    Bytes,
    Members,
    /// It may have `ON UPDATE CURRENT_TIMESTAMP`.
    Timestamp,
    Other,
}

/// What a literal means to the user. Each member of an ENUM or SET is a literal.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Type {
    Text {
        charset: Option<String>,
    },
    Enum(Vec<String>),
    Set(Vec<String>),
    Timestamp,
    DateTime,
    Time,
    #[default]
    Other,
}

/// What a rows event says about foreign keys.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Flags {
    /// `NO_FOREIGN_KEY_CHECKS_F`. MySQL 9.7 also sets it for the rows of a cascade.
    pub(crate) skips_checks: bool,
    /// `USE_SQL_FOREIGN_KEY_F`.
    pub(crate) logs_cascades: bool,
}

/// The line of a row.
#[derive(Debug)]
pub(crate) struct Row<'a> {
    pub(crate) operation: Operation,
    pub(crate) table: usize,
    /// Each column's literals before and after the change. One that the line does not have is empty.
    pub(crate) values: Vec<[&'a str; 2]>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Image {
    /// Before the change, and so after its undo.
    Old,
    New,
}

impl LoggedTable {
    pub(crate) fn position(&self, column: &str) -> Option<usize> {
        let column = fold_case(column);
        self.columns
            .iter()
            .position(|(name, _)| fold_case(name) == column)
    }
}

impl<'a> Row<'a> {
    pub(crate) fn parse(line: &'a [u8]) -> Option<Row<'a>> {
        let (tag, rest) = str::from_utf8(line).ok()?.split_at_checked(1)?;
        let operation = match tag {
            "I" => Operation::Insert,
            "U" => Operation::Update,
            "D" => Operation::Delete,
            _ => return None,
        };
        let mut start = 0;
        let table = next_field(rest, &mut start).parse().ok()?;
        let mut values = Vec::with_capacity(16);
        while start <= rest.len() {
            let field = next_field(rest, &mut start);
            values.push(match operation {
                Operation::Insert => ["", field],
                Operation::Update => [field, next_field(rest, &mut start)],
                Operation::Delete => [field, ""],
            });
        }
        Some(Row {
            operation,
            table,
            values,
        })
    }

    pub(crate) fn has(&self, image: Image) -> bool {
        match image {
            Image::Old => self.operation != Operation::Insert,
            Image::New => self.operation != Operation::Delete,
        }
    }

    /// Returns a column's literal in this image, or in the other if the line has only that.
    pub(crate) fn literal(&self, column: usize, image: Image) -> &'a str {
        match (self.values[column], image) {
            (["", only] | [only, ""], _) => only,
            ([old, _], Image::Old) => old,
            ([_, new], Image::New) => new,
        }
    }

    pub(crate) fn changes(&self, column: usize) -> bool {
        self.operation != Operation::Update || !self.values[column][1].is_empty()
    }

    pub(crate) fn changes_any(&self, columns: &[usize]) -> bool {
        columns.iter().any(|column| self.changes(*column))
    }

    /// Hashes the columns that identify the row in one of its images.
    pub(crate) fn token(&self, table: u64, columns: &[usize], image: Image) -> Option<u64> {
        if !self.has(image) {
            return None;
        }
        let mut hash = Fingerprint::default();
        for column in columns {
            hash.add(&self.literal(*column, image).trim_start_matches('~'));
        }
        Some(hash.value() ^ table)
    }
}

/// Returns the field at `start`, and moves that past its tab.
#[inline(always)]
fn next_field<'a>(text: &'a str, start: &mut usize) -> &'a str {
    let field = match text.as_bytes().get(*start..) {
        None | Some([b'\t', ..]) => "",
        Some(rest) => &text[*start..][..memchr::memchr(b'\t', rest).unwrap_or(rest.len())],
    };
    *start += field.len() + 1;
    field
}
