//! Parses a column definition.

use kingbus_base::sql::Token;

use super::index::{ForeignKeyClause, IndexClause, references};
use super::{Alteration, DataType};
use crate::ColumnDefault;
use crate::charsets::{charset_of, fold_case, is_generic_collation};
use crate::column::Attributes;
use crate::cursor::Cursor;
use crate::indexes::{IndexKind, KeyPart};
use crate::statement::{Author, Statement};

/// Earlier versions ignore REFERENCES in a column definition.
const INLINE_REFERENCES_SINCE: u32 = 90_000;

/// Attributes that take one value and affect neither the type nor a key.
const NEUTRAL_ATTRIBUTES: [&str; 7] = [
    "REF_SYSTEM_ID",
    "COMMENT",
    "COLUMN_FORMAT",
    "STORAGE",
    "SRID",
    "ENGINE_ATTRIBUTE",
    "SECONDARY_ENGINE_ATTRIBUTE",
];

/// A column that is added, or that replaces `old`.
pub(crate) struct ColumnClause<'a> {
    pub(crate) old: Option<&'a str>,
    pub(crate) name: &'a str,
    pub(crate) data_type: DataType<'a>,
    pub(crate) nullable: Option<bool>,
    pub(crate) attributes: Attributes,
    pub(crate) position: Option<Position<'a>>,
    pub(crate) is_generated: bool,
    /// It has a default other than NULL.
    pub(crate) has_default: bool,
    pub(crate) default: Option<ColumnDefault>,
    is_primary: bool,
    is_unique: bool,
}

/// Where ALTER TABLE puts a column.
#[derive(Clone, Copy)]
pub(crate) enum Position<'a> {
    First,
    After(&'a str),
}

impl<'a> Alteration<'a> {
    /// Parses what follows the name of a column.
    pub(super) fn column(
        &mut self,
        old: Option<&'a str>,
        name: &'a str,
        at: &mut Cursor<'a>,
        statement: &Statement<'_>,
    ) -> Option<()> {
        let is_serial = at.sees(&["SERIAL"]);
        let data_type = DataType::parse(at, statement)?;
        let mut column = ColumnClause {
            old,
            name,
            nullable: match data_type.is_timestamp {
                true => statement.has_explicit_timestamp_defaults,
                false => Some(true),
            },
            data_type,
            attributes: Attributes::default(),
            position: None,
            is_generated: false,
            has_default: false,
            default: None,
            is_primary: false,
            is_unique: false,
        };
        if is_serial {
            column.make_serial();
        }
        while column.attribute(at, statement)? || neutral_attribute(at)? {}
        let mut kinds = Vec::new();
        kinds.extend(column.is_primary.then_some(IndexKind::Primary));
        // MariaDB creates only the primary key for a column that has both attributes.
        let is_merged = column.is_primary && statement.flavor.is_mariadb();
        kinds.extend((column.is_unique && !is_merged).then_some(IndexKind::Unique));
        if at.sees(&["REFERENCES"]) {
            let reference = references(vec![fold_case(name)], at)?;
            if !statement.is_before(INLINE_REFERENCES_SINCE) || statement.flavor.is_mariadb() {
                self.foreign_keys.push(ForeignKeyClause {
                    symbol: None,
                    index_name: None,
                    reference,
                });
                kinds.push(IndexKind::Other);
            }
        }
        self.indexes
            .extend(kinds.into_iter().map(|kind| IndexClause {
                name: None,
                kind,
                parts: vec![Some(KeyPart::whole(name))],
            }));
        if at.take("FIRST") {
            column.position = Some(Position::First);
        } else if at.take("AFTER") {
            column.position = Some(Position::After(at.name()?));
        }
        self.columns.push(column);
        Some(())
    }
}

impl ColumnClause<'_> {
    /// Consumes an attribute that matters, and returns whether there was one. The last one wins.
    fn attribute(&mut self, at: &mut Cursor<'_>, statement: &Statement<'_>) -> Option<bool> {
        if at.take("NULL") {
            // MySQL 5.7 ignores it on a generated column.
            if !(self.is_generated && statement.is_before(80_000)) {
                self.nullable = Some(true);
            }
        } else if at.take("NOT NULL") {
            self.nullable = Some(false);
        } else if at.take("DEFAULT") {
            self.has_default = !at.sees(&["NULL"]);
            self.default = default_value(at)?;
        } else if at.take("AUTO_INCREMENT") {
            self.attributes.is_auto_increment = true;
            // The server's own text has NOT NULL wherever it applies.
            match statement.author {
                Author::Client => self.nullable = Some(false),
                Author::Either if self.nullable != Some(false) => self.nullable = None,
                Author::Either | Author::Server => {}
            }
        } else if at.take("SERIAL DEFAULT VALUE") {
            self.make_serial();
        } else if at.take_any(&["PRIMARY KEY", "KEY"]) {
            (self.is_primary, self.nullable) = (true, Some(false));
        } else if at.take_any(&["UNIQUE KEY", "UNIQUE"]) {
            self.is_unique = true;
        } else if at.take("COLLATE") {
            let name = at.name()?;
            if !is_generic_collation(name) {
                self.data_type.charset = Some(charset_of(name));
            }
        } else if at.take_any(&["GENERATED ALWAYS AS", "AS"]) {
            if at.take_any(&["ROW START", "ROW END"]) {
                self.nullable = Some(false);
                return Some(true);
            }
            at.group()?;
            self.is_generated = true;
            self.attributes.is_virtual =
                at.take("VIRTUAL") || !at.take_any(&["STORED", "PERSISTENT"]);
        } else if at.take("INVISIBLE") {
            self.attributes.is_invisible = true;
        } else if at.take("VISIBLE") {
            self.attributes.is_invisible = false;
        } else {
            return Some(false);
        }
        Some(true)
    }

    fn make_serial(&mut self) {
        self.attributes.is_auto_increment = true;
        (self.is_unique, self.nullable) = (true, Some(false));
    }
}

/// Consumes any other attribute, and returns whether there was one.
fn neutral_attribute(at: &mut Cursor<'_>) -> Option<bool> {
    if at.take("ON UPDATE") {
        default_value(at)?;
    } else if at.take_any(&NEUTRAL_ATTRIBUTES) {
        at.value()?;
    } else if at.take_any(&["CHECK", "CONSTRAINT CHECK"]) {
        at.group()?;
    } else if at.take("CONSTRAINT") {
        at.name()?;
        at.require(&["CHECK"])?;
        at.group()?;
    } else {
        return Some(at.take_any(&[
            "ENFORCED",
            "NOT ENFORCED",
            "NOT SECONDARY",
            "COMPRESSED",
            "WITHOUT SYSTEM VERSIONING",
        ]));
    }
    Some(true)
}

/// Consumes a literal, the current time or a parenthesized expression.
pub(super) fn default_value(at: &mut Cursor<'_>) -> Option<Option<ColumnDefault>> {
    if at.take_any(&["CURRENT_TIMESTAMP", "NOW", "LOCALTIME", "LOCALTIMESTAMP"]) {
        at.group();
        return Some(Some(ColumnDefault::CurrentTimestamp));
    }
    if at.group().is_some() || at.take("NULL") {
        return Some(None);
    }
    for (word, number) in [("TRUE", "1"), ("FALSE", "0")] {
        if at.take(word) {
            return Some(Some(ColumnDefault::Text(number.to_owned())));
        }
    }
    // MariaDB allows a function call or a column without parentheses.
    if let [Token::Word(_), Token::Symbol('('), ..] | [Token::Name(_), ..] = at.0 {
        at.pass();
        at.group();
        return Some(None);
    }
    at.take_any(&["DATE", "TIME", "TIMESTAMP", "N"]);
    if let [Token::Word(charset), Token::Text(_) | Token::Bytes(_), ..] = at.0
        && charset.starts_with('_')
    {
        at.pass();
    }
    let text = |text: &str| Some(ColumnDefault::Text(text.to_owned()));
    let mut default;
    (default, at.0) = match at.0 {
        [Token::Symbol('\\'), Token::Word("N"), rest @ ..] => (None, rest),
        [Token::Symbol('-'), Token::Number(number), rest @ ..] => {
            (text(&format!("-{number}")), rest)
        }
        [Token::Symbol('+'), Token::Number(number), rest @ ..]
        | [Token::Number(number), rest @ ..] => (text(number), rest),
        [Token::Text(string), rest @ ..] => (text(string), rest),
        [Token::Bytes(bytes), rest @ ..] => (Some(ColumnDefault::Bytes(bytes.clone())), rest),
        _ => return None,
    };
    // Adjacent strings are concatenated.
    while let [Token::Text(more), rest @ ..] = at.0 {
        if let Some(ColumnDefault::Text(text)) = &mut default {
            text.push_str(more);
        }
        at.0 = rest;
    }
    Some(default)
}
