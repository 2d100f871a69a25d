//! Parses TABLE_MAP, which describes a table's columns at the time its rows were written.
//!
//! Types are always present. MySQL 8.0 adds signedness and character sets, and
//! `binlog_row_metadata=FULL` adds names, keys and the values of ENUM and SET. Missing metadata is
//! never guessed: an unnamed column is identified by its position, starting with `@1`.

mod code;
pub mod consistency;
mod mariadb;

use std::borrow::Cow;

use kingbus_base::reader::Reader;
use kingbus_binlog::Flavor;
use kingbus_schema::charset::Charset;
use kingbus_schema::{Definition, Encoding, fold_case};

use self::consistency::{geometry_type, is_consistent};
use super::text::put_text;
use crate::Decimals;
use crate::error::RowError;
use crate::value::decimal::Shape;
use crate::value::time::{fraction_len, old_datetime_len, old_time_len};

/// MySQL's limit on columns per table.
const COLUMNS_MAX: usize = 4_096;

/// The optional metadata fields that follow the types.
mod field {
    pub(crate) const SIGNS: u8 = 1;
    pub(crate) const DEFAULT_CHARSET: u8 = 2;
    pub(crate) const CHARSETS: u8 = 3;
    pub(crate) const NAMES: u8 = 4;
    pub(crate) const SET_VALUES: u8 = 5;
    pub(crate) const ENUM_VALUES: u8 = 6;
    pub(crate) const GEOMETRY_TYPES: u8 = 7;
    pub(crate) const KEY: u8 = 8;
    pub(crate) const KEY_WITH_PREFIX: u8 = 9;
    pub(crate) const ENUM_DEFAULT_CHARSET: u8 = 10;
    pub(crate) const ENUM_CHARSETS: u8 = 11;
}

/// How the values of a column are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// An integer of this many bytes.
    Int(u8),
    Float,
    Double,
    Decimal(Shape),
    Null,
    Year,
    Date,
    /// With this many fractional digits.
    Time(u8),
    DateTime(u8),
    Timestamp(u8),
    /// The formats before MySQL 5.6. Only MariaDB has fractional digits in them, and its table maps do
    /// not say how many.
    OldTime(u8),
    OldDateTime(u8),
    OldTimestamp(u8),
    /// With this many bits.
    Bit(u8),
    /// Stored in this many bytes.
    Enum(u8),
    Set(u8),
    /// With a length prefix of this many bytes.
    Text(u8),
    /// At most this many bytes, stored without padding.
    Char(u16),
    Json(u8),
    Geometry(u8),
    Vector(u8),
}

impl Kind {
    /// Reads the bytes of the next value.
    #[inline(always)]
    pub(crate) fn take<'a>(self, r: &mut Reader<'a>) -> Option<&'a [u8]> {
        let len = match self {
            Kind::Bit(bits) => usize::from(bits.div_ceil(8)),
            Kind::Int(len) | Kind::Enum(len) | Kind::Set(len) => usize::from(len),
            Kind::Null => 0,
            Kind::Year => 1,
            Kind::Date => 3,
            Kind::Float => 4,
            Kind::Double => 8,
            Kind::OldTime(digits) => old_time_len(digits),
            Kind::OldDateTime(digits) => old_datetime_len(digits),
            Kind::Time(digits) => 3 + fraction_len(digits),
            Kind::Timestamp(digits) | Kind::OldTimestamp(digits) => 4 + fraction_len(digits),
            Kind::DateTime(digits) => 5 + fraction_len(digits),
            Kind::Decimal(shape) => shape.len(),
            Kind::Char(..256) => usize::from(r.u8()?),
            Kind::Char(_) => usize::from(r.u16()?),
            Kind::Text(prefix)
            | Kind::Json(prefix)
            | Kind::Geometry(prefix)
            | Kind::Vector(prefix) => match prefix {
                1 => usize::from(r.u8()?),
                2 => usize::from(r.u16()?),
                3 => r.u24()? as usize,
                _ => r.u32()? as usize,
            },
        };
        r.bytes(len)
    }
}

/// A column.
#[derive(Clone, Debug)]
pub struct Column {
    pub kind: Kind,
    /// The JSON key, preformatted: `"name":`.
    pub label: Vec<u8>,
    pub name: String,
    pub unsigned: bool,
    pub nullable: bool,
    /// The maximum length of a VARCHAR or VARBINARY.
    pub varchar_bytes: Option<u16>,
    /// The WKB code of a spatial column's type, or 0 for GEOMETRY.
    pub geometry_type: Option<u8>,
    pub charset: Charset,
    pub encoding: Encoding,
    /// The members of an ENUM or SET; empty if all are unknown.
    pub values: Vec<Option<String>>,
    /// Whether its values are text from a [`SELECT`](crate::value::selected).
    pub is_textual: bool,
    pub decimals: Decimals,
}

/// How much column metadata is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum MetadataLevel {
    /// Only types (before MySQL 8.0).
    Types,
    /// Also signedness and character sets.
    Signs,
    /// Completed from the schema history.
    History,
    /// Full metadata from the binlog.
    Names,
}

/// A table.
#[derive(Clone, Debug)]
pub struct Table {
    pub database: String,
    pub name: String,
    pub columns: Vec<Column>,
    /// The columns of the primary key, in its order.
    pub key: Vec<usize>,
    pub known: MetadataLevel,
    pub flavor: Flavor,
}

/// Parses only the table ID, database and name, for filtering.
pub fn names(body: &[u8]) -> Option<(u64, &[u8], &[u8])> {
    let mut r = Reader::new(body);
    let id = r.u48()?;
    let _flags = r.u16()?;
    Some((id, short_text(&mut r)?, short_text(&mut r)?))
}

fn short_text<'a>(r: &mut Reader<'a>) -> Option<&'a [u8]> {
    let len = r.u8()?;
    let text = r.bytes(usize::from(len))?;
    r.u8()?;
    Some(text)
}

impl Table {
    /// Parses the body of a TABLE_MAP. The error describes what is malformed or unsupported.
    pub fn parse(body: &[u8], flavor: Flavor) -> Result<Table, Box<RowError>> {
        let short = || Box::new(RowError::TruncatedTableMap);
        let (_, database, name) = names(body).ok_or_else(short)?;
        let mut r = Reader::new(body);
        let before = 8 + 2 + database.len() + 2 + name.len();
        r.bytes(before).ok_or_else(short)?;
        let count = r.lenenc().ok_or_else(short)?;
        let count = usize::try_from(count)
            .ok()
            .filter(|count| *count <= COLUMNS_MAX);
        let count = count.ok_or(RowError::TooManyColumns)?;
        let types = r.bytes(count).ok_or_else(short)?;
        let mut shapes = Reader::new(r.lenenc_bytes().ok_or_else(short)?);
        let nullable = r.bytes(count.div_ceil(8)).ok_or_else(short)?;
        let mut table = Table {
            database: String::from_utf8_lossy(database).into_owned(),
            name: String::from_utf8_lossy(name).into_owned(),
            columns: Vec::with_capacity(count),
            key: Vec::new(),
            known: MetadataLevel::Types,
            flavor,
        };
        for (number, code) in types.iter().enumerate() {
            let is_compressed = matches!(*code, code::BLOB_COMPRESSED | code::VARCHAR_COMPRESSED);
            let varchar_bytes = Reader::new(shapes.rest()).u16().filter(|_| {
                matches!(
                    *code,
                    code::VARCHAR | code::VAR_STRING | code::VARCHAR_COMPRESSED
                )
            });
            let kind = kind(*code, &mut shapes).ok_or_else(|| RowError::UnsupportedType {
                number: number + 1,
                database: table.database.clone(),
                name: table.name.clone(),
                code: *code,
            })?;
            table.columns.push(Column {
                nullable: nullable[number / 8] >> (number % 8) & 1 != 0,
                varchar_bytes: varchar_bytes
                    .map(|bytes| bytes.saturating_sub(is_compressed.into())),
                encoding: if is_compressed {
                    Encoding::Compressed
                } else {
                    Encoding::Plain
                },
                ..Column::new(kind, format!("@{}", number + 1))
            });
        }
        table.read_more(r).ok_or_else(short)?;
        Ok(table)
    }

    /// Parses the optional metadata after the types.
    fn read_more(&mut self, mut r: Reader<'_>) -> Option<()> {
        // ENUM and SET values are decoded last, because their character sets may come after them.
        let (mut enums, mut sets) = (None, None);
        let has_charset = match self.flavor {
            Flavor::MySql => Kind::is_text,
            Flavor::MariaDb => |kind: Kind| kind.is_text() || matches!(kind, Kind::Geometry(_)),
        };
        while !r.is_empty() {
            let field = r.u8()?;
            let mut of = Reader::new(r.lenenc_bytes()?);
            self.known = self.known.max(MetadataLevel::Signs);
            match field {
                field::SIGNS => {
                    let numbers = self
                        .columns
                        .iter_mut()
                        .filter(|column| column.kind.has_sign());
                    for (number, column) in numbers.enumerate() {
                        let byte = of.rest().get(number / 8)?;
                        column.unsigned = byte & (0x80 >> (number % 8)) != 0;
                    }
                }
                field::DEFAULT_CHARSET => self.default_charset(has_charset, &mut of)?,
                field::CHARSETS => self.charsets(has_charset, &mut of)?,
                field::ENUM_DEFAULT_CHARSET => self.default_charset(Kind::is_choice, &mut of)?,
                field::ENUM_CHARSETS => self.charsets(Kind::is_choice, &mut of)?,
                field::NAMES => {
                    self.known = MetadataLevel::Names;
                    for column in &mut self.columns {
                        let name = of.lenenc_bytes()?;
                        *column = column.called(String::from_utf8_lossy(name).into_owned());
                    }
                }
                field::GEOMETRY_TYPES => {
                    for column in self
                        .columns
                        .iter_mut()
                        .filter(|column| matches!(column.kind, Kind::Geometry(_)))
                    {
                        column.geometry_type = u8::try_from(of.lenenc()?).ok();
                    }
                }
                field::SET_VALUES => sets = Some(of),
                field::ENUM_VALUES => enums = Some(of),
                field::KEY => {
                    while !of.is_empty() {
                        self.key.push(usize::try_from(of.lenenc()?).ok()?);
                    }
                }
                field::KEY_WITH_PREFIX => {
                    while !of.is_empty() {
                        self.key.push(usize::try_from(of.lenenc()?).ok()?);
                        let _prefix = of.lenenc()?;
                    }
                }
                _ => {}
            }
        }
        for (of, is) in [
            (
                enums,
                (|kind| matches!(kind, Kind::Enum(_))) as fn(Kind) -> bool,
            ),
            (sets, |kind| matches!(kind, Kind::Set(_))),
        ] {
            let Some(mut of) = of else { continue };
            for column in self.columns.iter_mut().filter(|column| is(column.kind)) {
                for _ in 0..of.lenenc()? {
                    let value = of.lenenc_bytes()?;
                    column.values.push(column.charset.member(value));
                }
            }
        }
        self.key
            .iter()
            .all(|column| *column < self.columns.len())
            .then_some(())
    }

    /// Reads a default collation for the matching columns, then exceptions by index among those
    /// columns.
    fn default_charset(&mut self, is: fn(Kind) -> bool, of: &mut Reader<'_>) -> Option<()> {
        let charset = Charset::of_collation(of.lenenc()?);
        let mut columns: Vec<&mut Column> = self
            .columns
            .iter_mut()
            .filter(|column| is(column.kind))
            .collect();
        columns
            .iter_mut()
            .for_each(|column| column.charset = charset);
        while !of.is_empty() {
            let at = usize::try_from(of.lenenc()?).ok()?;
            columns.get_mut(at)?.charset = Charset::of_collation(of.lenenc()?);
        }
        Some(())
    }

    fn charsets(&mut self, is: fn(Kind) -> bool, of: &mut Reader<'_>) -> Option<()> {
        for column in self.columns.iter_mut().filter(|column| is(column.kind)) {
            column.charset = Charset::of_collation(of.lenenc()?);
        }
        Some(())
    }

    /// Whether a definition is consistent with the table map.
    pub fn fits(&self, definition: &Definition) -> bool {
        let has_signs = self.known > MetadataLevel::Types;
        let mut pairs = self.columns.iter().zip(&definition.columns);
        let extra = self.columns.len().checked_sub(definition.columns.len());
        extra.is_some_and(|extra| extra <= self.hash_columns().min(definition.unique_keys()))
            && pairs.all(|(column, defined)| is_consistent(column, defined, has_signs, self.flavor))
    }

    /// Whether a definition [fits](Self::fits), and has the column names that the table map has, if any.
    pub fn is_defined_by(&self, definition: &Definition) -> bool {
        let mut pairs = self.columns.iter().zip(&definition.columns);
        self.fits(definition)
            && (self.known != MetadataLevel::Names
                || pairs.all(|(own, defined)| {
                    *own.name == *defined.name || fold_case(&own.name) == fold_case(&defined.name)
                }))
    }

    /// Fills in missing metadata from a definition, provided that it is consistent with the table
    /// map.
    pub fn complete(&mut self, definition: &Definition) {
        let (defined, has_signs) = (&definition.columns, self.known > MetadataLevel::Types);
        if !self.fits(definition) {
            return;
        } else if self.known == MetadataLevel::Names {
            return self.refine_types(definition);
        }
        for (column, defined) in self.columns.iter_mut().zip(defined) {
            *column = column.called(defined.name.clone());
            column.values = defined.members().map(|member| member.cloned()).collect();
            if !has_signs {
                column.unsigned = defined.unsigned;
                column.geometry_type = defined.column_type.as_deref().and_then(geometry_type);
            }
            if column.kind.is_text() && (!has_signs || column.charset == Charset::Unknown) {
                column.charset = Charset::named(defined.charset.as_deref().unwrap_or_default());
            }
        }
        self.refine_types(definition);
        self.key = definition.key();
        self.known = MetadataLevel::History;
    }

    /// Returns the number of JSON columns.
    pub(crate) fn documents(&self) -> usize {
        let documents = self.columns.iter();
        documents
            .filter(|column| matches!(column.kind, Kind::Json(_)))
            .count()
    }
}

impl Column {
    pub fn new(kind: Kind, name: String) -> Column {
        let column = Column {
            kind,
            label: Vec::new(),
            name: String::new(),
            unsigned: false,
            nullable: true,
            varchar_bytes: None,
            geometry_type: None,
            charset: match kind {
                Kind::Geometry(_) => Charset::Binary,
                _ => Charset::Utf8,
            },
            encoding: Encoding::Plain,
            values: Vec::new(),
            is_textual: false,
            decimals: Decimals::default(),
        };
        column.called(name)
    }

    /// Restores the trailing zeros of a BINARY value, which the binlog omits.
    pub(crate) fn padded<'a>(&self, bytes: &'a [u8]) -> Cow<'a, [u8]> {
        let mut bytes = Cow::from(bytes);
        if let (Kind::Char(len), Charset::Binary) = (self.kind, self.charset)
            && bytes.len() < len.into()
        {
            bytes.to_mut().resize(len.into(), 0);
        }
        bytes
    }

    pub fn is_point(&self) -> bool {
        self.geometry_type == Some(1)
    }

    /// Estimates the memory that the column takes.
    pub fn memory_bytes(&self) -> usize {
        let members: usize = self.values.iter().flatten().map(String::len).sum();
        size_of::<Column>()
            + self.name.len()
            + self.label.len()
            + size_of_val(&*self.values)
            + members
    }

    fn called(&self, name: String) -> Column {
        let mut label = Vec::new();
        put_text(&mut label, &name);
        label.push(b':');
        Column {
            label,
            name,
            ..self.clone()
        }
    }
}

impl Kind {
    fn has_sign(self) -> bool {
        matches!(
            self,
            Kind::Int(_) | Kind::Year | Kind::Float | Kind::Double | Kind::Decimal(_)
        )
    }

    /// Whether the type has a character set. That of a vector is `binary`.
    fn is_text(self) -> bool {
        matches!(self, Kind::Text(_) | Kind::Char(_) | Kind::Vector(_))
    }

    fn is_choice(self) -> bool {
        matches!(self, Kind::Enum(_) | Kind::Set(_))
    }
}

/// Determines a column's kind from its type code and type metadata.
fn kind(code: u8, shape: &mut Reader<'_>) -> Option<Kind> {
    Some(match code {
        code::TINY => Kind::Int(1),
        code::SHORT => Kind::Int(2),
        code::INT24 => Kind::Int(3),
        code::LONG => Kind::Int(4),
        code::LONGLONG => Kind::Int(8),
        code::NULL => Kind::Null,
        code::TIMESTAMP => Kind::OldTimestamp(0),
        code::DATE | code::NEWDATE => Kind::Date,
        code::TIME => Kind::OldTime(0),
        code::DATETIME => Kind::OldDateTime(0),
        code::YEAR => Kind::Year,
        code::FLOAT | code::DOUBLE => {
            shape.u8()?;
            match code {
                code::FLOAT => Kind::Float,
                _ => Kind::Double,
            }
        }
        code::TIMESTAMP2 => Kind::Timestamp(shape.u8()?),
        code::DATETIME2 => Kind::DateTime(shape.u8()?),
        code::TIME2 => Kind::Time(shape.u8()?),
        code::NEWDECIMAL => {
            let (precision, scale) = (shape.u8()?, shape.u8()?);
            let is_right = precision > 0 && scale <= precision;
            is_right.then_some(Kind::Decimal(Shape { precision, scale }))?
        }
        code::BIT => {
            let (bits, bytes) = (shape.u8()?, shape.u8()?);
            Kind::Bit(
                bytes
                    .checked_mul(8)?
                    .checked_add(bits)
                    .filter(|bits| *bits <= 64)?,
            )
        }
        code::VARCHAR | code::VAR_STRING | code::VARCHAR_COMPRESSED => {
            Kind::Text(if shape.u16()? > 255 { 2 } else { 1 })
        }
        code::TINY_BLOB..=code::BLOB | code::BLOB_COMPRESSED => Kind::Text(length_bytes(shape)?),
        code::JSON => Kind::Json(length_bytes(shape)?),
        code::GEOMETRY => Kind::Geometry(length_bytes(shape)?),
        code::VECTOR => Kind::Vector(length_bytes(shape)?),
        code::STRING => {
            let (real, len) = (shape.u8()?, shape.u8()?);
            match real {
                code::ENUM => Kind::Enum(Some(len).filter(|len| *len <= 8)?),
                code::SET => Kind::Set(Some(len).filter(|len| *len <= 8)?),
                // Two bits of a long CHAR's length are stored, inverted, in its type byte.
                _ => Kind::Char(u16::from(real & 0x30 ^ 0x30) << 4 | u16::from(len)),
            }
        }
        _ => return None,
    })
}

fn length_bytes(shape: &mut Reader<'_>) -> Option<u8> {
    shape.u8().filter(|len| (1..=4).contains(len))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a table map with these column types, type metadata and optional metadata.
    fn parse(types: &[u8], shapes: &[u8], more: &[u8]) -> Result<Table, Box<RowError>> {
        let head = b"\x01\0\0\0\0\0\0\0\x01d\0\x01t\0";
        let (count, len) = ([types.len() as u8], [shapes.len() as u8]);
        Table::parse(
            &[head, &count[..], types, &len, shapes, &[0], more].concat(),
            Flavor::MySql,
        )
    }

    #[test]
    fn shapes_that_no_column_has_are_refused() {
        for (code, shape, is) in [
            (code::NEWDECIMAL, [1, 1], true),
            (code::NEWDECIMAL, [0, 0], false),
            (code::NEWDECIMAL, [4, 5], false),
            (code::BIT, [0, 8], true),
            (code::BIT, [1, 8], false),
        ] {
            assert_eq!(parse(&[code], &shape, &[]).is_ok(), is, "{code} {shape:?}");
        }
    }

    #[test]
    fn member_that_its_character_set_lacks_is_unknown() {
        for (collation, member) in [(33, None), (45, Some("🐢"))] {
            let fields = [
                field::ENUM_CHARSETS,
                1,
                collation,
                field::SET_VALUES,
                6,
                1,
                4,
            ];
            let more = [&fields, "🐢".as_bytes()].concat();
            let table = parse(&[code::STRING], &[code::SET, 1], &more).expect("a table");
            assert_eq!(table.columns[0].values[0].as_deref(), member);
        }
    }

    #[test]
    fn key_and_character_sets_are_read_in_both_their_forms() {
        let texts = |more: &[u8]| parse(&[code::BLOB, code::BLOB], &[2, 2], more);
        for more in [
            &[field::KEY, 2, 1, 0, field::CHARSETS, 2, 8, 63][..],
            &[
                field::KEY_WITH_PREFIX,
                4,
                1,
                9,
                0,
                0,
                field::DEFAULT_CHARSET,
                3,
                8,
                1,
                63,
            ],
        ] {
            let table = texts(more).expect("a table");
            let charsets = table.columns.iter().map(|column| column.charset.name());
            assert!(
                table.key == [1, 0] && charsets.eq(["windows-1252", "binary"]),
                "{table:?}"
            );
        }
        assert!(texts(&[field::KEY, 1, 2]).is_err(), "no such column");
    }
}
