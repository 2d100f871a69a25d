//! Derives a table's columns and primary key from CREATE TABLE and ALTER TABLE. Anything that is
//! not understood yields `None`. These types are persisted: see
//! [`History::encode`](super::History).

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::tokens::{Cursor, Token};

/// Keywords that start a table element other than a column. All are reserved words.
const NON_COLUMN_KEYWORDS: [&str; 10] = [
    "CONSTRAINT",
    "PRIMARY",
    "UNIQUE",
    "KEY",
    "INDEX",
    "FULLTEXT",
    "SPATIAL",
    "FOREIGN",
    "CHECK",
    "PARTITION",
];

/// The metadata of a table that a table map omits with MINIMAL row metadata.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Definition {
    pub(crate) columns: Vec<Column>,
    /// The default for columns without their own.
    charset: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Column {
    pub(crate) name: String,
    pub(crate) family: Family,
    pub(crate) unsigned: bool,
    pub(crate) charset: Option<String>,
    /// The members of an ENUM or SET; empty if unknown.
    pub(crate) values: Vec<String>,
    /// Its position in the primary key.
    pub(crate) key: Option<u16>,
}

/// A column type, at the granularity that a table map can confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Family {
    /// An integer of this many bytes.
    Int(u8),
    Real,
    Decimal,
    Bit,
    Temporal,
    Text,
    Enum,
    Set,
    Json,
    Geometry,
    Vector,
}

/// Where ALTER TABLE puts a column.
enum Position<'a> {
    First,
    After(&'a str),
}

/// A column that ALTER TABLE adds, or that replaces `old`.
struct Clause<'a> {
    old: Option<&'a str>,
    column: Column,
    position: Option<Position<'a>>,
}

/// The clauses of an ALTER TABLE. They all refer to columns by their names before the statement.
#[derive(Default)]
struct Alteration<'a> {
    columns: Vec<Clause<'a>>,
    dropped: Vec<&'a str>,
    drops_key: bool,
    key: Vec<&'a str>,
    charset: Option<String>,
    /// The character set of CONVERT TO, applied to all text columns.
    converts: Option<String>,
}

impl Definition {
    /// Parses the part of CREATE TABLE after the name. `charset` is the database's default.
    pub(super) fn create(mut body: Cursor<'_>, charset: Option<&str>) -> Option<Definition> {
        let parts = body.group()?;
        // A query can add columns.
        if body
            .0
            .iter()
            .chain(parts.0)
            .any(|token| token.is("SELECT") || token.is("TABLE"))
        {
            return None;
        }
        let mut alteration = Alteration {
            charset: body.charset_option(),
            ..Alteration::default()
        };
        parts.list().try_for_each(|part| alteration.add(part))?;
        let empty = Definition {
            columns: Vec::new(),
            charset: charset.map(str::to_owned),
        };
        empty.with(alteration, charset)
    }

    /// Returns the definition after these ALTER TABLE clauses.
    pub(super) fn alter(&self, clauses: Cursor<'_>, charset: Option<&str>) -> Option<Definition> {
        let mut alteration = Alteration::default();
        clauses
            .list()
            .try_for_each(|clause| alteration.clause(clause, self))?;
        self.with(alteration, charset)
    }

    pub(super) fn without_key(&self) -> Option<Definition> {
        self.with(
            Alteration {
                drops_key: true,
                ..Alteration::default()
            },
            None,
        )
    }

    /// Applies an alteration as the server does: existing columns are dropped or changed in place,
    /// then new and moved columns are positioned in clause order.
    fn with(&self, alteration: Alteration<'_>, of_database: Option<&str>) -> Option<Definition> {
        let named = |charset: String| match charset.as_str() {
            "default" => of_database.map(str::to_owned),
            _ => Some(charset),
        };
        let converts = alteration.converts.map(named);
        let charset = alteration.charset.map(named).or(converts.clone());
        let charset = charset.unwrap_or_else(|| self.charset.clone());
        let stays = |old: &Column| Column {
            key: old.key.filter(|_| !alteration.drops_key),
            ..old.clone()
        };
        let mut kept: Vec<Option<Column>> = self.columns.iter().map(stays).map(Some).collect();
        for name in alteration.dropped {
            kept[place(&self.columns, name)?] = None;
        }
        let mut placed = Vec::new();
        for Clause {
            old,
            mut column,
            position,
        } in alteration.columns
        {
            if column.family == Family::Text {
                column.charset = column.charset.or_else(|| charset.clone());
            }
            if let Some(old) = old {
                let slot = &mut kept[place(&self.columns, old)?];
                column.key = column.key.or(slot.as_ref()?.key);
                *slot = Some(column.clone());
            } else if let Some(namesake) = place(&self.columns, &column.name) {
                column.key = column.key.or(stays(&self.columns[namesake]).key);
            }
            if old.is_none() || position.is_some() {
                placed.push(Clause {
                    old,
                    column,
                    position,
                });
            }
        }
        let mut columns: Vec<Column> = kept.into_iter().flatten().collect();
        placed
            .into_iter()
            .try_for_each(|clause| clause.place_among(&mut columns))?;
        // The key refers to the old names. If a renamed column and a new one with its old name both
        // match, the first wins.
        let mut taken = BTreeSet::new();
        for column in &mut columns {
            column.key = column.key.filter(|nth| taken.insert(*nth));
        }
        for (name, nth) in alteration.key.into_iter().zip(0..u16::MAX) {
            let at = place(&columns, name)?;
            columns[at].key = Some(nth);
        }
        if let Some(charset) = converts {
            let texts = columns
                .iter_mut()
                .filter(|column| column.family == Family::Text);
            for column in texts.filter(|column| column.charset.as_deref() != Some("binary")) {
                column.charset.clone_from(&charset);
            }
        }
        Some(Definition { columns, charset })
    }
}

impl Clause<'_> {
    fn place_among(self, columns: &mut Vec<Column>) -> Option<()> {
        if self.old.is_some() {
            columns.remove(place(columns, &self.column.name)?);
        }
        let at = match self.position {
            Some(Position::First) => 0,
            Some(Position::After(name)) => place(columns, name)? + 1,
            None => columns.len(),
        };
        columns.insert(at, self.column);
        Some(())
    }
}

fn place(columns: &[Column], name: &str) -> Option<usize> {
    let name = name.to_lowercase();
    columns
        .iter()
        .position(|column| column.name.to_lowercase() == name)
}

impl<'a> Alteration<'a> {
    fn clause(&mut self, mut at: Cursor<'a>, before: &Definition) -> Option<()> {
        if at.take_any(&["ADD COLUMN", "ADD"]) {
            return at
                .group()
                .unwrap_or(at)
                .list()
                .try_for_each(|part| self.add(part));
        } else if at.take("DROP PRIMARY KEY") {
            self.drops_key = true;
        } else if at.take_any(&["DROP COLUMN", "DROP"]) {
            if !at.take_any(&NON_COLUMN_KEYWORDS) {
                self.dropped.push(at.name()?);
            }
        } else if at.take_any(&["CHANGE COLUMN", "CHANGE"]) {
            let old = at.name()?;
            self.columns.push(column(Some(old), at)?);
        } else if at.take_any(&["MODIFY COLUMN", "MODIFY"]) {
            self.columns.push(column(Some(at.0.first()?.name()?), at)?);
        } else if at.take("RENAME COLUMN") {
            let old = at.name()?;
            at.take("TO");
            let column = Column {
                name: at.name()?.to_owned(),
                key: None,
                ..before.columns[place(&before.columns, old)?].clone()
            };
            self.columns.push(Clause {
                old: Some(old),
                column,
                position: None,
            });
        } else if at.take("CONVERT TO") {
            self.converts = Some(at.charset()?);
        } else if !at.take_any(&["ALTER", "RENAME", "ORDER BY"]) {
            self.charset = at.charset_option().or(self.charset.take());
        }
        Some(())
    }

    /// Adds a column, an index or a constraint.
    fn add(&mut self, mut at: Cursor<'a>) -> Option<()> {
        if !NON_COLUMN_KEYWORDS
            .iter()
            .any(|word| at.0.first().is_some_and(|first| first.is(word)))
        {
            self.columns.push(column(None, at)?);
        } else if at.seek("PRIMARY KEY") {
            while at.name().is_some() {}
            self.key = at
                .group()?
                .list()
                .map(|mut part| part.name())
                .collect::<Option<_>>()?;
        }
        Some(())
    }
}

/// Parses a column's name, type and attributes.
fn column<'a>(old: Option<&'a str>, mut at: Cursor<'a>) -> Option<Clause<'a>> {
    let name = at.name()?.to_owned();
    let _ = at.0.get(1).is_some_and(|second| second.is("VARBINARY")) && at.take("LONG");
    let kind = at.name()?.to_ascii_uppercase();
    let (family, charset) = family(&kind)?;
    let choices = at
        .group()
        .filter(|_| matches!(family, Family::Enum | Family::Set));
    let mut column = Column {
        name,
        family,
        unsigned: kind == "SERIAL",
        charset: charset.map(str::to_owned),
        values: choices.and_then(values).unwrap_or_default(),
        key: None,
    };
    let mut position = None;
    loop {
        if let Some(charset) = at.charset() {
            column.charset.get_or_insert(charset);
        } else if at.take_any(&["UNSIGNED", "ZEROFILL"]) {
            column.unsigned = true;
        } else if at.take("KEY") {
            column.key = Some(0);
        } else if at.take("FIRST") {
            position = Some(Position::First);
        } else if at.take("AFTER") {
            position = Some(Position::After(at.name()?));
        } else if at.take_any(&["REFERENCES", "CONSTRAINT"]) || at.symbol('.') {
            // A name follows, which may look like a keyword.
            at.pass();
        } else if let Some((_, charset)) = SHORT_CHARSETS.iter().find(|(word, _)| at.take(word)) {
            column.charset = Some((*charset).to_owned());
        } else if !at.take_any(&["UNIQUE KEY", "BY KEY", "LINEAR KEY"]) && !at.pass() {
            return Some(Clause {
                old,
                column,
                position,
            });
        }
    }
}

/// Attributes that stand for a character set.
const SHORT_CHARSETS: [(&str, &str); 3] =
    [("ASCII", "latin1"), ("UNICODE", "ucs2"), ("BYTE", "binary")];

fn values(list: Cursor<'_>) -> Option<Vec<String>> {
    let value = |one: Cursor<'_>| match one.0 {
        [Token::Text(value)] => Some(value.trim_end_matches(' ').to_owned()),
        _ => None,
    };
    list.list().map(value).collect()
}

/// Returns the family of a type keyword, and the character set that it implies.
fn family(kind: &str) -> Option<(Family, Option<&'static str>)> {
    let family = match kind {
        "TINYINT" | "INT1" | "BOOL" | "BOOLEAN" => Family::Int(1),
        "SMALLINT" | "INT2" => Family::Int(2),
        "MEDIUMINT" | "INT3" | "MIDDLEINT" => Family::Int(3),
        "INT" | "INT4" | "INTEGER" => Family::Int(4),
        "BIGINT" | "INT8" | "SERIAL" => Family::Int(8),
        "FLOAT" | "FLOAT4" | "FLOAT8" | "DOUBLE" | "REAL" => Family::Real,
        "DECIMAL" | "DEC" | "NUMERIC" | "FIXED" => Family::Decimal,
        "BIT" => Family::Bit,
        "DATE" | "TIME" | "DATETIME" | "TIMESTAMP" | "YEAR" => Family::Temporal,
        "CHAR" | "CHARACTER" | "VARCHAR" | "VARCHARACTER" | "LONG" => Family::Text,
        "TINYTEXT" | "TEXT" | "MEDIUMTEXT" | "LONGTEXT" => Family::Text,
        "NATIONAL" | "NCHAR" | "NVARCHAR" => return Some((Family::Text, Some("utf8"))),
        "BINARY" | "VARBINARY" | "TINYBLOB" | "BLOB" | "MEDIUMBLOB" | "LONGBLOB" => {
            return Some((Family::Text, Some("binary")));
        }
        "ENUM" => Family::Enum,
        "SET" => Family::Set,
        "JSON" => Family::Json,
        "VECTOR" => Family::Vector,
        "GEOMETRY" | "POINT" | "LINESTRING" | "POLYGON" | "MULTIPOINT" | "MULTILINESTRING"
        | "MULTIPOLYGON" | "GEOMETRYCOLLECTION" | "GEOMCOLLECTION" => Family::Geometry,
        _ => return None,
    };
    Some((family, None))
}
