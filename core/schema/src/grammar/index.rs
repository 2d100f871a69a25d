//! Parses indexes and constraints.

use super::Alteration;
use super::mariadb::{is_period, refine_kind};
use super::options::engine_option;
use crate::charsets::fold_case;
use crate::cursor::Cursor;
use crate::foreign_keys::{Action, Reference};
use crate::indexes::{IndexKind, KeyPart};

/// Keywords that start a table element other than a column. All are reserved words.
pub(super) const KEYWORDS: [&str; 9] = [
    "CONSTRAINT",
    "PRIMARY",
    "UNIQUE",
    "KEY",
    "INDEX",
    "FULLTEXT",
    "SPATIAL",
    "FOREIGN",
    "CHECK",
];

/// The referential actions that change rows.
pub(crate) const CASCADES: [&str; 4] = [
    "ON DELETE CASCADE",
    "ON DELETE SET NULL",
    "ON UPDATE CASCADE",
    "ON UPDATE SET NULL",
];

/// A new index.
pub(crate) struct IndexClause<'a> {
    pub(crate) name: Option<&'a str>,
    pub(crate) kind: IndexKind,
    /// An expression is `None`.
    pub(crate) parts: Vec<Option<KeyPart>>,
}

/// A new foreign key.
pub(crate) struct ForeignKeyClause<'a> {
    pub(crate) symbol: Option<&'a str>,
    pub(crate) index_name: Option<&'a str>,
    /// The parent's database is empty if it is that of the child.
    pub(crate) reference: Reference,
}

impl<'a> Alteration<'a> {
    /// Parses a whole CREATE INDEX or DROP INDEX statement.
    pub(crate) fn index_statement(mut at: Cursor<'a>) -> Option<Self> {
        let mut alteration = Alteration::default();
        if at.take("DROP INDEX") {
            at.take("IF EXISTS");
            alteration.dropped_indexes.push(at.name()?);
            at.require(&["ON"])?;
            at.unqualified()?;
        } else {
            at.require(&["CREATE"])?;
            let replaces = at.take("OR REPLACE");
            let (kind, name) = (refine_kind(index_kind(&mut at)?, &mut at)?, at.name());
            alteration.dropped_indexes.extend(name.filter(|_| replaces));
            index_options(&mut at)?;
            at.require(&["ON"])?;
            at.unqualified()?;
            alteration.index(name, kind, &mut at)?;
        }
        alteration.complete_period_keys()?;
        at.lock_timeout();
        while at.take_any(&["ALGORITHM", "LOCK"]) {
            at.value()?;
        }
        at.end().map(|()| alteration)
    }

    /// Parses a table element that starts with one of [`KEYWORDS`].
    pub(super) fn constraint(&mut self, at: &mut Cursor<'a>) -> Option<()> {
        let symbol = match at.take("CONSTRAINT") && !at.sees(&KEYWORDS) {
            true => Some(at.unqualified()?),
            false => None,
        };
        if at.take("CHECK") {
            at.group()?;
            at.take_any(&["ENFORCED", "NOT ENFORCED"]);
        } else if at.take("FOREIGN KEY") {
            let index_name = at.unqualified();
            let mut parts = *at;
            self.index(symbol.or(index_name), IndexKind::Other, at)?;
            let reference = references(column_names(&mut parts)?, at)?;
            self.foreign_keys.push(ForeignKeyClause {
                symbol,
                index_name,
                reference,
            });
        } else {
            let kind = refine_kind(index_kind(at)?, at)?;
            let name = if at.sees(&["USING"]) {
                None
            } else {
                at.unqualified()
            };
            index_options(at)?;
            self.index(name.or(symbol), kind, at)?;
        }
        Some(())
    }

    /// Parses the key parts and options of an index.
    fn index(&mut self, name: Option<&'a str>, kind: IndexKind, at: &mut Cursor<'a>) -> Option<()> {
        let mut parts: Vec<_> = at.group()?.list().collect();
        if parts.pop_if(|last| is_period(*last)).is_some() {
            self.period_keys.push(self.indexes.len());
        }
        let parts = parts.into_iter().map(key_part).collect::<Option<_>>()?;
        self.indexes.push(IndexClause { name, kind, parts });
        index_options(at)
    }
}

fn index_kind(at: &mut Cursor<'_>) -> Option<IndexKind> {
    let kind = if at.take("PRIMARY") {
        IndexKind::Primary
    } else if at.take("UNIQUE") {
        IndexKind::Unique
    } else if at.take_any(&["FULLTEXT", "SPATIAL", "VECTOR"]) || at.sees(&["KEY", "INDEX"]) {
        IndexKind::Other
    } else {
        return None;
    };
    at.take_any(&["KEY", "INDEX"]);
    Some(kind)
}

fn key_part(mut at: Cursor<'_>) -> Option<Option<KeyPart>> {
    let mut part = None;
    if at.group().is_none() {
        let column = at.name()?.to_owned();
        let prefix = match at.group() {
            Some(mut prefix) => Some(prefix.length()?),
            None => None,
        };
        part = Some(KeyPart { column, prefix });
    }
    at.take_any(&["ASC", "DESC"]);
    at.end().map(|()| part)
}

fn index_options(at: &mut Cursor<'_>) -> Option<()> {
    let with_value = [
        "USING",
        "TYPE",
        "COMMENT",
        "KEY_BLOCK_SIZE",
        "WITH PARSER",
        "ENGINE_ATTRIBUTE",
        "SECONDARY_ENGINE_ATTRIBUTE",
    ];
    loop {
        if at.take_any(&with_value) {
            at.value()?;
        } else if !at.take_any(&["VISIBLE", "INVISIBLE", "IGNORED", "NOT IGNORED"])
            && !engine_option(at)
        {
            return Some(());
        }
    }
}

/// Parses the REFERENCES clause of a foreign key on these columns.
pub(super) fn references(columns: Vec<String>, at: &mut Cursor<'_>) -> Option<Reference> {
    at.require(&["REFERENCES"])?;
    let mut reference = Reference {
        columns,
        parent: at.table("")?,
        parent_columns: column_names(at).unwrap_or_default(),
        on_delete: None,
        on_update: None,
    };
    at.take_any(&["MATCH FULL", "MATCH PARTIAL", "MATCH SIMPLE"]);
    loop {
        let action = if at.take("ON DELETE") {
            &mut reference.on_delete
        } else if at.take("ON UPDATE") {
            &mut reference.on_update
        } else {
            return Some(reference);
        };
        if at.take("CASCADE") {
            *action = Some(Action::Cascade);
        } else if at.take("SET NULL") {
            *action = Some(Action::SetNull);
        } else {
            at.require(&["RESTRICT", "NO ACTION", "SET DEFAULT"])?;
        }
    }
}

fn column_names(at: &mut Cursor<'_>) -> Option<Vec<String>> {
    at.group()?
        .list()
        .map(|mut part| part.name().map(fold_case))
        .collect()
}
