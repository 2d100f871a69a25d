//! A column of a table definition. These types are [stored](super::stored).

use serde::{Deserialize, Serialize};

use super::charsets::{char_bytes_max, is_same_name, is_utf8};
use super::grammar::{ColumnClause, Shape};
use super::members;
use super::statement::{Author, Statement};
use crate::{ColumnDefault, Encoding};

/// A longer VARCHAR becomes a TEXT type.
const VARCHAR_BYTES_MAX: u32 = 65_535;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Column {
    pub name: String,
    pub family: Family,
    pub unsigned: bool,
    pub charset: Option<String>,
    /// The members of an ENUM or SET; empty if all are unknown. One with U+FFFD is unknown.
    pub values: Vec<String>,
    /// As `COLUMN_TYPE` in the `information_schema` of MySQL 8.4.
    pub column_type: Option<String>,
    pub nullable: Option<bool>,
    /// Set for [`Family::Text`], if known.
    pub(crate) string_type: Option<StringType>,
    pub(crate) attributes: Attributes,
    #[serde(skip)]
    pub default: Option<Box<ColumnDefault>>,
}

/// A column type, at the granularity that a table map can confirm.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Family {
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

/// The attributes that determine whether a column can be part of an implicit primary key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Attributes {
    pub(crate) is_auto_increment: bool,
    pub(crate) is_invisible: bool,
    pub(crate) is_virtual: bool,
}

/// A character or binary string type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StringType {
    /// With this many characters.
    Char(u32),
    Varchar(u32),
    /// A TEXT or BLOB type whose length takes this many bytes.
    Text(u8),
}

impl Column {
    /// Builds a declared column. `charset` is the one that it gets if its type has one.
    pub(crate) fn new(
        clause: &ColumnClause<'_>,
        charset: Option<&str>,
        statement: &Statement<'_>,
    ) -> Column {
        let mut column = Column {
            name: clause.name.to_owned(),
            family: clause.data_type.family,
            unsigned: clause.data_type.unsigned,
            charset: charset.map(str::to_owned),
            values: Vec::new(),
            column_type: None,
            nullable: clause.nullable,
            string_type: None,
            attributes: clause.attributes,
            default: clause.default.clone().map(Box::new),
        };
        match &clause.data_type.shape {
            Shape::Plain(text) => (column.column_type, column.charset) = (Some(text.clone()), None),
            Shape::String(declared) => column.set_string_type(Some(*declared)),
            Shape::TextFor(chars) => column.set_string_type(column.text_for(*chars)),
            Shape::Members(literals) => {
                let may_be_cut = statement.author != Author::Client && column.may_hide_bytes();
                if let Some(members) = members::stored(literals, charset, statement)
                    && !(may_be_cut && members.iter().any(String::is_empty))
                {
                    column.set_members(members);
                }
            }
        }
        column
    }

    /// Applies `CONVERT TO CHARACTER SET`. A TEXT type grows to hold as many characters as before.
    pub(crate) fn convert(&mut self, charset: Option<&str>) {
        let is_fixed = self
            .column_type
            .as_deref()
            .and_then(Encoding::of_type)
            .is_some();
        if is_fixed
            || self.is_binary()
            || !matches!(self.family, Family::Text | Family::Enum | Family::Set)
        {
            return;
        }
        let chars_max = self.chars_max();
        let old = std::mem::replace(&mut self.charset, charset.map(str::to_owned));
        let keeps_members = |(from, to)| members::survive_conversion(&self.values, from, to);
        match self.string_type {
            Some(StringType::Text(_)) => {
                self.set_string_type(chars_max.and_then(|chars| self.text_for(chars)))
            }
            Some(StringType::Char(_) | StringType::Varchar(_)) => {
                self.set_string_type(self.string_type);
                // Which TEXT type it becomes depends on whether its default is an expression.
                if matches!(self.string_type, Some(StringType::Text(_))) {
                    self.set_string_type(None);
                }
            }
            None if old.as_deref().zip(charset).is_some_and(keeps_members) => {}
            None => self.forget_members(),
        }
    }

    pub(crate) fn has_members(&self) -> bool {
        matches!(self.family, Family::Enum | Family::Set)
    }

    pub(crate) fn forget_members(&mut self) {
        self.values.clear();
        self.column_type = None;
    }

    /// Whether `CONVERT TO` can have left invalid bytes in a member. The server prints it only up to them.
    pub(crate) fn may_have_invalid_members(&self) -> bool {
        self.has_members() && self.char_bytes_max() != Some(1)
    }

    /// Whether `CONVERT TO` can have left an incomplete character at the end of a member. The server does
    /// not print it, although it shifts the later members of a value.
    fn may_hide_bytes(&self) -> bool {
        self.family == Family::Set
            && self
                .charset
                .as_deref()
                .is_some_and(|name| !is_utf8(name) && char_bytes_max(name) != Some(1))
    }

    /// Returns the number of characters that always fit in a string column.
    pub(crate) fn chars_max(&self) -> Option<u32> {
        match self.string_type? {
            StringType::Char(chars) | StringType::Varchar(chars) => Some(chars),
            StringType::Text(size) => Some(text_bytes_max(size) / self.char_bytes_max()?),
        }
    }

    pub(crate) fn char_bytes_max(&self) -> Option<u32> {
        char_bytes_max(self.charset.as_deref()?)
    }

    pub(crate) fn set_string_type(&mut self, declared: Option<StringType>) {
        let varchar_max = VARCHAR_BYTES_MAX / self.char_bytes_max().unwrap_or(4);
        self.string_type = match declared {
            Some(StringType::Varchar(chars)) if chars > varchar_max => self.text_for(chars),
            _ => declared,
        };
        let (short, long) = if self.is_binary() {
            ("binary", "blob")
        } else {
            ("char", "text")
        };
        // An unknown character set may be binary, which makes it another type.
        self.column_type = self
            .charset
            .as_ref()
            .and(self.string_type)
            .map(|known| match known {
                StringType::Char(chars) => format!("{short}({chars})"),
                StringType::Varchar(chars) => format!("var{short}({chars})"),
                StringType::Text(1) => format!("tiny{long}"),
                StringType::Text(2) => long.to_owned(),
                StringType::Text(3) => format!("medium{long}"),
                StringType::Text(_) => format!("long{long}"),
            });
    }

    fn text_for(&self, chars: u32) -> Option<StringType> {
        let bytes = chars.saturating_mul(self.char_bytes_max()?);
        (1..=4)
            .find(|size| bytes <= text_bytes_max(*size))
            .map(StringType::Text)
    }

    fn set_members(&mut self, members: Vec<String>) {
        let literal = |member: &String| {
            if self.is_binary() && !member.chars().all(members::is_in_bmp) {
                return format!("x'{}'", hex::encode(member));
            }
            format!("'{}'", members::escape_as_shown(member))
        };
        let list = members.iter().map(literal).collect::<Vec<_>>().join(",");
        let name = if self.family == Family::Set {
            "set"
        } else {
            "enum"
        };
        self.values = members;
        self.column_type = self.has_all_members().then(|| format!("{name}({list})"));
    }

    /// Returns the members of an ENUM or SET, with None for an unknown one.
    pub fn members(&self) -> impl Iterator<Item = Option<&String>> {
        self.values
            .iter()
            .map(|member| (!member.contains(char::REPLACEMENT_CHARACTER)).then_some(member))
    }

    pub(crate) fn has_all_members(&self) -> bool {
        self.members().all(|member| member.is_some())
    }

    pub fn is_auto_increment(&self) -> bool {
        self.attributes.is_auto_increment
    }

    fn is_binary(&self) -> bool {
        self.charset.as_deref() == Some("binary")
    }
}

pub(crate) fn text_bytes_max(size: u8) -> u32 {
    !u32::MAX.unbounded_shl(8 * u32::from(size))
}

/// Finds a column by its name.
pub(crate) fn position(columns: &[Column], name: &str) -> Option<usize> {
    columns
        .iter()
        .position(|column| is_same_name(&column.name, name))
}
