//! Parses DDL far enough to tell which databases and tables it affects.

use std::borrow::Cow;

use super::tokens::{Cursor, Token, tokens};

/// Maximum tokens read per statement: enough for 4,096 columns and 8,192 partitions.
const TOKENS_MAX: usize = 1 << 19;

/// A database and a table in it.
pub type Name = (String, String);

/// A statement, and the session that ran it.
#[derive(Clone, Debug, Default)]
pub struct Statement<'a> {
    /// The default database.
    pub database: Cow<'a, str>,
    /// The SQL.
    pub text: Cow<'a, str>,
    /// `@@sql_mode`, as a bit mask.
    pub sql_mode: u64,
    /// `@@character_set_server`.
    pub server_charset: Option<&'static str>,
    /// Whether the statement failed partway or its exact text is unknown.
    pub is_uncertain: bool,
}

impl Statement<'_> {
    pub(crate) fn to_static(&self) -> Statement<'static> {
        Statement {
            database: self.database.to_string().into(),
            text: self.text.to_string().into(),
            ..*self
        }
    }

    pub(crate) fn tokens(&self) -> Vec<Token<'_>> {
        tokens(&self.text, self.sql_mode).take(TOKENS_MAX).collect()
    }
}

/// The effect of a statement on databases and tables.
#[derive(Debug)]
pub(crate) enum Ddl<'a> {
    /// No effect.
    Other,
    /// DDL whose targets could not be determined.
    Unreadable,
    Database {
        name: String,
        charset: Option<String>,
        is_new: bool,
        if_missing: bool,
    },
    DropDatabase(String),
    Create {
        table: Name,
        if_missing: bool,
        like: Option<Name>,
        body: Cursor<'a>,
    },
    /// A temporary table that may shadow this table in later statements.
    Shadow(Name),
    Alter {
        table: Name,
        renamed: Option<Name>,
        clauses: Cursor<'a>,
    },
    DropKey(Name),
    Drop(Vec<Name>),
    Rename(Vec<(Name, Name)>),
    /// Affects this table without changing its columns.
    Keep(Name),
}

impl<'a> Ddl<'a> {
    /// Parses a statement that ran with this default database.
    pub(crate) fn parse(tokens: &'a [Token<'a>], database: &str) -> Ddl<'a> {
        match Ddl::read(Cursor(tokens), database) {
            Some(Ddl::Other) => Ddl::Other,
            Some(ddl) if tokens.len() < TOKENS_MAX => ddl,
            Some(_) | None => Ddl::Unreadable,
        }
    }

    fn read(mut at: Cursor<'a>, database: &str) -> Option<Ddl<'a>> {
        let table = |at: &mut Cursor<'_>| {
            let first = at.name()?.to_owned();
            match at.symbol('.') {
                true => Some((first, at.name()?.to_owned())),
                false => Some((database.to_owned(), first)),
            }
        };
        let indexes = [
            "CREATE INDEX",
            "CREATE UNIQUE",
            "CREATE FULLTEXT",
            "CREATE SPATIAL",
        ];
        Some(if at.take("CREATE TABLE") {
            let (if_missing, name) = (at.take("IF NOT EXISTS"), table(&mut at)?);
            let body = at;
            at.symbol('(');
            let like = if at.take("LIKE") {
                Some(table(&mut at)?)
            } else {
                None
            };
            Ddl::Create {
                table: name,
                if_missing,
                like,
                body,
            }
        } else if at.take("CREATE TEMPORARY TABLE") {
            at.take("IF NOT EXISTS");
            Ddl::Shadow(table(&mut at)?)
        } else if at.take_any(&["ALTER TABLE", "ALTER IGNORE TABLE"]) {
            let (name, mut renamed) = (table(&mut at)?, None);
            for mut clause in at.list() {
                if clause.take("RENAME") && !clause.take_any(&["COLUMN", "INDEX", "KEY"]) {
                    let _ = clause.take_any(&["TO", "AS"]) || clause.symbol('=');
                    renamed = Some(table(&mut clause)?);
                }
            }
            Ddl::Alter {
                table: name,
                renamed,
                clauses: at,
            }
        } else if at.take_any(&["DROP TABLE", "DROP TABLES"]) {
            at.take("IF EXISTS");
            Ddl::Drop(
                at.list()
                    .map(|mut one| table(&mut one))
                    .collect::<Option<_>>()?,
            )
        } else if at.take_any(&["RENAME TABLE", "RENAME TABLES"]) {
            let pairs = at.list().map(|mut pair| {
                let from = table(&mut pair)?;
                pair.take("TO").then_some((from, table(&mut pair)?))
            });
            Ddl::Rename(pairs.collect::<Option<_>>()?)
        } else if at.take("DROP INDEX") {
            let is_key = at.name()?.eq_ignore_ascii_case("PRIMARY");
            at.take("ON");
            (if is_key { Ddl::DropKey } else { Ddl::Keep })(table(&mut at)?)
        } else if at.take_any(&["TRUNCATE TABLE", "TRUNCATE"])
            || at.take_any(&indexes) && at.seek("ON")
        {
            Ddl::Keep(table(&mut at)?)
        } else {
            Ddl::of_database(at, database)?
        })
    }

    /// Parses database DDL. The binlog records the affected database as the statement's default
    /// database.
    fn of_database(mut at: Cursor<'a>, database: &str) -> Option<Ddl<'a>> {
        let name = database.to_owned();
        if at.take_any(&["DROP DATABASE", "DROP SCHEMA"]) {
            return Some(Ddl::DropDatabase(name));
        }
        let is_new = at.take_any(&["CREATE DATABASE", "CREATE SCHEMA"]);
        if !is_new && !at.take_any(&["ALTER DATABASE", "ALTER SCHEMA"]) {
            return Some(Ddl::Other);
        }
        let if_missing = at.take("IF NOT EXISTS");
        if is_new {
            at.name()?;
        }
        Some(Ddl::Database {
            name,
            charset: at.charset_option(),
            is_new,
            if_missing,
        })
    }

    /// Returns the tables that the statement creates, alters or drops.
    pub(crate) fn tables(&self) -> Vec<&Name> {
        match self {
            Ddl::Other | Ddl::Unreadable | Ddl::Database { .. } | Ddl::DropDatabase(_) => {
                Vec::new()
            }
            Ddl::Create { table, .. }
            | Ddl::Shadow(table)
            | Ddl::DropKey(table)
            | Ddl::Keep(table) => vec![table],
            Ddl::Alter { table, renamed, .. } => [table].into_iter().chain(renamed).collect(),
            Ddl::Drop(tables) => tables.iter().collect(),
            Ddl::Rename(pairs) => pairs.iter().flat_map(|(from, to)| [from, to]).collect(),
        }
    }
}
