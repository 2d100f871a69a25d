//! Parses a data type in any of its spellings.

use kingbus_base::sql::Token;

use super::options::CHARSET;
use crate::charsets::charset_of;
use crate::column::{Family, StringType};
use crate::cursor::Cursor;
use crate::statement::Statement;
use crate::statement::sql_mode::{MAXDB, REAL_AS_FLOAT};

/// Type names and their synonyms. A synonym comes before those that are a prefix of it.
const SYNONYMS: [(&str, &[&str]); 16] = [
    ("tinyint", &["INT1"]),
    ("smallint", &["INT2"]),
    ("mediumint", &["INT3", "MIDDLEINT"]),
    ("int", &["INT4", "INTEGER"]),
    ("bigint", &["INT8"]),
    ("float", &["FLOAT4"]),
    (
        "double",
        &["DOUBLE PRECISION", "FLOAT8 PRECISION", "FLOAT8"],
    ),
    ("decimal", &["DEC", "NUMERIC", "FIXED"]),
    ("year", &["SQL_TSI_YEAR"]),
    (
        "varchar",
        &["VARCHARACTER", "CHAR VARYING", "CHARACTER VARYING"],
    ),
    (
        "nvarchar",
        &["NCHAR VARCHAR", "NCHAR VARCHARACTER", "NCHAR VARYING"],
    ),
    ("char", &["CHARACTER"]),
    ("mediumblob", &["LONG VARBINARY"]),
    (
        "mediumtext",
        &["LONG CHAR VARYING", "LONG CHARACTER VARYING"],
    ),
    ("mediumtext", &["LONG VARCHAR", "LONG VARCHARACTER", "LONG"]),
    ("geomcollection", &["GEOMETRYCOLLECTION"]),
];

/// Attributes that stand for a character set.
const SHORT_CHARSETS: [(&str, &str); 3] =
    [("ASCII", "latin1"), ("UNICODE", "ucs2"), ("BYTE", "binary")];

/// A data type as it was declared.
pub(crate) struct DataType<'a> {
    pub(crate) family: Family,
    pub(crate) shape: Shape<'a>,
    pub(crate) unsigned: bool,
    pub(crate) charset: Option<String>,
    pub(super) is_timestamp: bool,
}

/// What determines `COLUMN_TYPE`, together with the character set.
pub(crate) enum Shape<'a> {
    /// A type without a character set, as it is printed.
    Plain(String),
    String(StringType),
    /// The smallest TEXT or BLOB for this many characters.
    TextFor(u32),
    /// The literals of an ENUM or SET.
    Members(Vec<&'a Token<'a>>),
}

impl<'a> DataType<'a> {
    pub(super) fn parse(at: &mut Cursor<'a>, statement: &Statement<'_>) -> Option<DataType<'a>> {
        let sql_mode = statement.sql_mode;
        let national = if at.take("NATIONAL") { "n" } else { "" };
        let name = match SYNONYMS.iter().find(|(_, synonyms)| at.take_any(synonyms)) {
            Some((name, _)) => name,
            None => at.name()?,
        };
        let name = format!("{national}{name}").to_ascii_lowercase();
        let name = match name.as_str() {
            "real" if sql_mode & REAL_AS_FLOAT != 0 => "float",
            "real" => "double",
            "timestamp" if sql_mode & MAXDB != 0 => "datetime",
            name => name,
        };
        let arguments = at.group().into_iter().flat_map(Cursor::list);
        if let "enum" | "set" = name {
            let family = if name == "set" {
                Family::Set
            } else {
                Family::Enum
            };
            let literals = arguments.map(|one| match one.0 {
                [literal @ (Token::Text(_) | Token::Bytes(_))] => Some(literal),
                _ => None,
            });
            return DataType::new(family, Shape::Members(literals.collect::<Option<_>>()?))
                .with_charset(at);
        }
        let lengths = arguments.map(|mut one| one.length().filter(|_| one.0.is_empty()));
        let lengths: Vec<u32> = lengths.collect::<Option<_>>()?;
        match string(name, &lengths, statement) {
            Some(string) => string.with_charset(at),
            None => other(name, &lengths).or_else(|| number(name, &lengths, at)),
        }
    }

    fn new(family: Family, shape: Shape<'a>) -> DataType<'a> {
        DataType {
            family,
            shape,
            unsigned: false,
            charset: None,
            is_timestamp: false,
        }
    }

    fn with_charset(mut self, at: &mut Cursor<'_>) -> Option<DataType<'a>> {
        at.take("COMPRESSED");
        // This BINARY selects a collation, not the character set.
        at.take("BINARY");
        if at.take_any(&CHARSET) {
            self.charset = Some(charset_of(at.name()?));
        } else if let Some((_, charset)) = SHORT_CHARSETS.iter().find(|(word, _)| at.take(word)) {
            self.charset = Some((*charset).to_owned());
        }
        at.take("BINARY");
        Some(self)
    }
}

fn string<'a>(name: &str, lengths: &[u32], statement: &Statement<'_>) -> Option<DataType<'a>> {
    let shape = match (name, lengths) {
        ("char" | "nchar" | "binary", []) => Shape::String(StringType::Char(1)),
        ("char" | "nchar" | "binary", &[len]) => Shape::String(StringType::Char(len)),
        ("varchar" | "nvarchar" | "varbinary", &[len]) => Shape::String(StringType::Varchar(len)),
        ("tinytext" | "tinyblob", []) => Shape::String(StringType::Text(1)),
        ("text" | "blob", [0]) if statement.is_before(80_000) => Shape::String(StringType::Text(2)),
        ("text" | "blob", []) => Shape::String(StringType::Text(2)),
        ("text" | "blob", &[len]) => Shape::TextFor(len),
        ("mediumtext" | "mediumblob", []) => Shape::String(StringType::Text(3)),
        ("json", []) if statement.flavor.is_mariadb() => Shape::String(StringType::Text(4)),
        ("longtext" | "longblob", []) => Shape::String(StringType::Text(4)),
        _ => return None,
    };
    let charset = match name {
        "nchar" | "nvarchar" => Some("utf8"),
        "json" => Some("utf8mb4"),
        _ => (name.ends_with("binary") || name.ends_with("blob")).then_some("binary"),
    };
    Some(DataType {
        charset: charset.map(str::to_owned),
        ..DataType::new(Family::Text, shape)
    })
}

fn number<'a>(name: &str, lengths: &[u32], at: &mut Cursor<'_>) -> Option<DataType<'a>> {
    let (mut unsigned, mut zerofill) = (name == "serial", false);
    while at.sees(&["SIGNED", "UNSIGNED", "ZEROFILL"]) {
        zerofill |= at.sees(&["ZEROFILL"]);
        unsigned |= !at.sees(&["SIGNED"]);
        at.pass();
    }
    let integer = |bytes, default_width| {
        let text = match lengths {
            [] | [0] if zerofill => format!("{name}({default_width})"),
            [width] if zerofill => format!("{name}({width})"),
            _ => name.to_owned(),
        };
        (Family::Int(bytes), text)
    };
    let (family, mut text) = match (name, lengths) {
        ("year", [] | [4]) => {
            return Some(DataType::new(
                Family::Temporal,
                Shape::Plain(name.to_owned()),
            ));
        }
        ("bool" | "boolean", []) | ("tinyint", [1]) if !unsigned => {
            (Family::Int(1), "tinyint(1)".to_owned())
        }
        ("tinyint", [] | [_]) => integer(1, 3),
        ("smallint", [] | [_]) => integer(2, 5),
        ("mediumint", [] | [_]) => integer(3, 8),
        ("int", [] | [_]) => integer(4, 10),
        ("bigint", [] | [_]) => integer(8, 20),
        ("serial", []) => (Family::Int(8), "bigint".to_owned()),
        ("float", [] | [..=24]) => (Family::Real, "float".to_owned()),
        ("float", [_]) | ("double", []) => (Family::Real, "double".to_owned()),
        ("float" | "double", [digits, scale]) => {
            (Family::Real, format!("{name}({digits},{scale})"))
        }
        ("decimal", [] | [0] | [0, 0]) => (Family::Decimal, "decimal(10,0)".to_owned()),
        ("decimal", [digits]) => (Family::Decimal, format!("decimal({digits},0)")),
        ("decimal", [digits, scale]) => (Family::Decimal, format!("decimal({digits},{scale})")),
        _ => return None,
    };
    text.extend(unsigned.then_some(" unsigned"));
    text.extend(zerofill.then_some(" zerofill"));
    Some(DataType {
        unsigned,
        ..DataType::new(family, Shape::Plain(text))
    })
}

fn other<'a>(name: &str, lengths: &[u32]) -> Option<DataType<'a>> {
    let (family, length) = match (name, lengths) {
        ("bit", []) => (Family::Bit, 1),
        ("bit", &[bits]) => (Family::Bit, bits),
        ("date" | "time" | "datetime" | "timestamp", []) => (Family::Temporal, 0),
        ("time" | "datetime" | "timestamp", &[digits]) => (Family::Temporal, digits),
        ("json", []) => (Family::Json, 0),
        ("uuid" | "inet4" | "inet6", []) => (Family::Text, 0),
        ("vector", []) => (Family::Vector, 2_048),
        ("vector", &[dimensions]) => (Family::Vector, dimensions),
        ("geometry" | "point" | "linestring" | "polygon" | "geomcollection", [])
        | ("multipoint" | "multilinestring" | "multipolygon", []) => (Family::Geometry, 0),
        _ => return None,
    };
    let text = match length {
        0 => name.to_owned(),
        _ => format!("{name}({length})"),
    };
    Some(DataType {
        is_timestamp: name == "timestamp",
        ..DataType::new(family, Shape::Plain(text))
    })
}
