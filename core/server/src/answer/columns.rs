//! Builds column definitions that match MySQL's.

use super::SessionState;
use crate::result::{Column, ResultSet, column_flag, column_type};

/// Values of a row; None is NULL.
pub(super) type Row = Vec<Option<String>>;

/// Collation of numbers (`binary`).
const BINARY: u16 = 63;
/// The `decimals` of text columns: not fixed.
const NOT_FIXED: u8 = 31;
/// Length that MySQL gives the text of a user variable: 201326580 bytes of utf8mb4.
const LONG_TEXT_CHARACTERS: u32 = 201_326_580 / 4;

/// How MySQL declares a column.
#[derive(Clone, Copy, Debug)]
pub(super) enum Shape {
    /// LONGLONG: digits with the sign, and flags besides BINARY.
    Number { length: u32, flags: u16 },
    /// LONG, with the same fields.
    Short { length: u32, flags: u16 },
    /// VAR_STRING: the longest value in characters, and whether it is NOT NULL.
    Text { characters: u32, not_null: bool },
    /// DATETIME.
    Time,
    /// NEWDECIMAL: length in characters, and digits after the point.
    Decimal { length: u32, decimals: u8 },
    /// LONG_BLOB, for user variables.
    LongText,
}

/// A NOT NULL text column.
pub(super) const fn text(characters: u32) -> Shape {
    Shape::Text {
        characters,
        not_null: true,
    }
}

/// A nullable text column.
pub(super) const fn text_or_null(characters: u32) -> Shape {
    Shape::Text {
        characters,
        not_null: false,
    }
}

/// An unsigned 64-bit column.
pub(super) const fn long(length: u32) -> Shape {
    Shape::Number {
        length,
        flags: column_flag::NOT_NULL | column_flag::UNSIGNED,
    }
}

/// An unsigned 32-bit column.
pub(super) const fn short(length: u32) -> Shape {
    Shape::Short {
        length,
        flags: column_flag::NOT_NULL | column_flag::UNSIGNED,
    }
}

impl SessionState {
    /// Builds a result set with columns of these names and types.
    pub(super) fn table(&self, columns: &[(&str, Shape)], rows: Vec<Row>) -> ResultSet {
        let columns = columns
            .iter()
            .map(|(name, shape)| self.column((*name).to_owned(), *shape));
        ResultSet {
            columns: columns.collect(),
            rows,
            no_index: false,
        }
    }

    /// Builds a result set of variables, as if from a performance schema table.
    pub(super) fn of_schema(&self, table: &'static str, rows: Vec<Row>) -> ResultSet {
        let column = |name: &str, characters: u32, flags: u16| Column {
            name: name.to_owned(),
            table: Some(("performance_schema", table)),
            kind: column_type::VAR_STRING,
            length: characters * self.charset.bytes,
            charset: self.charset.collation,
            flags,
            decimals: 0,
        };
        ResultSet {
            columns: vec![
                column(
                    "Variable_name",
                    64,
                    column_flag::NOT_NULL | column_flag::NO_DEFAULT,
                ),
                column("Value", 1024, 0),
            ],
            rows,
            no_index: true,
        }
    }

    /// Builds a column that belongs to no table.
    pub(super) fn column(&self, name: String, shape: Shape) -> Column {
        let text = |characters: u32| characters.saturating_mul(self.charset.bytes);
        let collation = self.charset.collation;
        let (kind, length, charset, flags, decimals) = match shape {
            Shape::Number { length, flags } => {
                let flags = flags | column_flag::BINARY;
                (column_type::LONGLONG, length, BINARY, flags, 0)
            }
            Shape::Short { length, flags } => {
                let flags = flags | column_flag::BINARY;
                (column_type::LONG, length, BINARY, flags, 0)
            }
            Shape::Text {
                characters,
                not_null,
            } => {
                let flags = if not_null { column_flag::NOT_NULL } else { 0 };
                let length = text(characters);
                (column_type::VAR_STRING, length, collation, flags, NOT_FIXED)
            }
            Shape::Time => {
                let flags = column_flag::NOT_NULL | column_flag::BINARY;
                (column_type::DATETIME, 19, BINARY, flags, 0)
            }
            Shape::Decimal { length, decimals } => {
                let flags = column_flag::NOT_NULL | column_flag::BINARY;
                (column_type::NEWDECIMAL, length, BINARY, flags, decimals)
            }
            Shape::LongText => {
                let length = text(LONG_TEXT_CHARACTERS);
                (column_type::LONG_BLOB, length, collation, 0, NOT_FIXED)
            }
        };
        Column {
            name,
            table: None,
            kind,
            length,
            charset,
            flags,
            decimals,
        }
    }
}
