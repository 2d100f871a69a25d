//! Parses DDL far enough to tell which databases and tables it affects.

use kingbus_base::sql::Token;

use super::charsets::fold_case;
use super::cursor::Cursor;
use super::effects::DdlKind;
use super::statement::TOKENS_MAX;

/// A database and a table in it.
pub type Name = (String, String);

/// The effect of a statement on databases and tables.
#[derive(Debug)]
pub enum Ddl<'a> {
    /// No effect.
    Other,
    /// DDL whose targets could not be determined.
    Unreadable,
    Database {
        name: String,
        is_new: bool,
        if_missing: bool,
        replaces: bool,
        /// The name, which ALTER DATABASE may omit, and the options.
        body: Cursor<'a>,
    },
    DropDatabase(String),
    Create {
        table: Name,
        if_missing: bool,
        replaces: bool,
        is_sequence: bool,
        like: Option<Name>,
        body: Cursor<'a>,
    },
    /// Creates a temporary table or drops views. Other DDL with these names may refer to those
    /// objects instead of base tables.
    Shadow(Vec<Name>),
    Alter {
        table: Name,
        renamed: Option<Name>,
        clauses: Cursor<'a>,
        /// ALTER IGNORE TABLE, which deletes the rows that violate a constraint.
        ignores_errors: bool,
    },
    /// CREATE INDEX or DROP INDEX.
    Index {
        table: Name,
        statement: Cursor<'a>,
    },
    Drop(Vec<Name>),
    Rename(Vec<(Name, Name)>),
    /// Removes or replaces rows of these tables without changing their definitions.
    Rows(DdlKind, Vec<Name>),
    /// REPAIR TABLE, which may lose rows. Consumers receive it like [`Ddl::Other`].
    Repair(Vec<Name>),
    /// A trigger of pt-online-schema-change, which copies a table's rows to one that can have any name.
    /// Consumers receive it like [`Ddl::Other`].
    CopyTrigger {
        table: Name,
        copy: Name,
    },
}

/// The ALTER TABLE operations that remove or replace rows. The server does not allow them together
/// with a change of the definition.
const ROW_OPERATIONS: [(&str, DdlKind); 7] = [
    ("EXCHANGE PARTITION", DdlKind::ExchangePartition),
    ("DROP PARTITION", DdlKind::DropPartition),
    ("TRUNCATE PARTITION", DdlKind::TruncatePartition),
    ("DISCARD TABLESPACE", DdlKind::DiscardTablespace),
    ("DISCARD PARTITION", DdlKind::DiscardTablespace),
    ("IMPORT TABLESPACE", DdlKind::ImportTablespace),
    ("IMPORT PARTITION", DdlKind::ImportTablespace),
];

impl<'a> Ddl<'a> {
    /// Parses a statement that ran with this default database.
    pub fn parse(tokens: &'a [Token<'a>], database: &str) -> Ddl<'a> {
        let statement = tokens.strip_suffix(&[Token::Symbol(';')]).unwrap_or(tokens);
        match Ddl::read(Cursor(statement), database) {
            Some(Ddl::Other) => Ddl::Other,
            Some(ddl) if tokens.len() < TOKENS_MAX => ddl,
            Some(_) | None => Ddl::Unreadable,
        }
    }

    /// Converts the affected names to lowercase, as `lower_case_table_names` does. The net effect
    /// of a rename depends on which names are equal.
    pub fn fold_case(&mut self) {
        let fold = |name: &mut Name| *name = (fold_case(&name.0), fold_case(&name.1));
        match self {
            Ddl::Other | Ddl::Unreadable => {}
            Ddl::Database { name, .. } | Ddl::DropDatabase(name) => *name = fold_case(name),
            Ddl::Create { table, .. } | Ddl::Index { table, .. } => fold(table),
            Ddl::Alter { table, renamed, .. } => renamed.iter_mut().chain([table]).for_each(fold),
            Ddl::CopyTrigger { table, copy } => [table, copy].into_iter().for_each(fold),
            Ddl::Shadow(tables)
            | Ddl::Drop(tables)
            | Ddl::Rows(_, tables)
            | Ddl::Repair(tables) => tables.iter_mut().for_each(fold),
            Ddl::Rename(pairs) => pairs
                .iter_mut()
                .flat_map(|(from, to)| [from, to])
                .for_each(fold),
        }
    }

    fn read(mut at: Cursor<'a>, database: &str) -> Option<Ddl<'a>> {
        let statement = at;
        let indexes = [
            "INDEX",
            "UNIQUE INDEX",
            "FULLTEXT INDEX",
            "SPATIAL INDEX",
            "VECTOR INDEX",
        ];
        let replaces = at.take("CREATE OR REPLACE");
        let creates = replaces || at.take("CREATE");
        let alters = at.take("ALTER");
        let ignores_errors = at.sees(&["IGNORE", "ONLINE IGNORE"]);
        while alters && at.take_any(&["ONLINE", "IGNORE"]) {}
        Some(
            if creates && at.sees(&["TABLE", "EXTERNAL TABLE", "SEQUENCE"]) {
                Ddl::create_table(at, database, replaces)?
            } else if creates && at.take("TEMPORARY TABLE") {
                at.take("IF NOT EXISTS");
                Ddl::Shadow(vec![at.table(database)?])
            } else if alters && at.take("TABLE") {
                at.take("IF EXISTS");
                Ddl::alter_table(at, database, ignores_errors)?
            } else if at.take_any(&["DROP TABLE", "DROP TABLES", "DROP SEQUENCE"]) {
                Ddl::Drop(dropped(at, database)?)
            } else if at.take("DROP VIEW") {
                Ddl::Shadow(dropped(at, database)?)
            } else if at.take_any(&["RENAME TABLE", "RENAME TABLES"]) {
                // Which tables exist is not known here.
                (!at.sees(&["IF EXISTS"])).then_some(())?;
                let pairs = at.list().map(|mut pair| {
                    let from = pair.table(database)?;
                    pair.lock_timeout();
                    pair.require(&["TO"])?;
                    let to = pair.table(database)?;
                    pair.end().map(|()| (from, to))
                });
                Ddl::Rename(pairs.collect::<Option<_>>()?)
            } else if creates && at.take_any(&indexes) || at.take("DROP INDEX") {
                at.seek("ON");
                let table = at.table(database)?;
                Ddl::Index { table, statement }
            } else if at.take_any(&["TRUNCATE TABLE", "TRUNCATE"]) {
                Ddl::Rows(DdlKind::Truncate, vec![at.table(database)?])
            } else if at.take_any(&["REPAIR TABLE", "REPAIR TABLES"]) {
                let tables = at.list().filter_map(|mut item| item.table(database));
                Ddl::Repair(tables.collect())
            } else if creates && let Some(trigger) = Ddl::copy_trigger(at, database) {
                trigger
            } else {
                Ddl::of_database(statement, database)
            },
        )
    }

    fn copy_trigger(mut at: Cursor<'a>, database: &str) -> Option<Ddl<'a>> {
        at.seek("TRIGGER").then_some(())?;
        at.table(database)?.1.starts_with("pt_osc_").then_some(())?;
        at.seek("ON").then_some(())?;
        let table = at.table(database)?;
        at.require(&["FOR EACH ROW"])?;
        at.take("BEGIN");
        // Later versions first declare a handler for a missing table.
        if at.take("DECLARE") {
            at.seek("END").then_some(())?;
            at.symbol(';');
        }
        at.require(&["DELETE IGNORE FROM", "REPLACE INTO"])?;
        let copy = at.table(&table.0)?;
        Some(Ddl::CopyTrigger { table, copy })
    }

    fn create_table(mut at: Cursor<'a>, database: &str, replaces: bool) -> Option<Ddl<'a>> {
        let is_sequence = at.take("SEQUENCE");
        at.take_any(&["TABLE", "EXTERNAL TABLE"]);
        let (if_missing, table) = (at.take("IF NOT EXISTS"), at.table(database)?);
        let body = at;
        let mut inner = at.group().filter(|_| at.0.is_empty()).unwrap_or(body);
        let like = match inner.take("LIKE") {
            true => inner.table(database).filter(|_| inner.0.is_empty()),
            false => None,
        };
        Some(Ddl::Create {
            table,
            if_missing,
            replaces,
            is_sequence,
            like,
            body,
        })
    }

    fn alter_table(mut at: Cursor<'a>, database: &str, ignores_errors: bool) -> Option<Ddl<'a>> {
        let (table, mut renamed) = (at.table(database)?, None);
        at.lock_timeout();
        // These move rows between a partition and a table that appears or vanishes.
        (!at.sees(&["CONVERT PARTITION", "CONVERT TABLE"])).then_some(())?;
        let is_modifier =
            |clause: &Cursor<'_>| clause.sees(&["ALGORITHM", "LOCK", "WITH", "WITHOUT"]);
        if let Some(mut first) = at.list().find(|clause| !is_modifier(clause))
            && let Some((_, kind)) = ROW_OPERATIONS.iter().find(|(words, _)| first.take(words))
        {
            let mut tables = vec![table];
            if first.seek("WITH TABLE") {
                tables.push(first.table(database)?);
            }
            return Some(Ddl::Rows(*kind, tables));
        }
        for mut clause in at.list() {
            if clause.take("RENAME") && !clause.take_any(&["COLUMN", "INDEX", "KEY"]) {
                let _ = clause.take_any(&["TO", "AS"]) || clause.symbol('=');
                renamed = Some(clause.table(database)?);
            }
        }
        Some(Ddl::Alter {
            table,
            renamed,
            clauses: at,
            ignores_errors,
        })
    }

    /// Parses database DDL. The binlog records the affected database as the statement's default
    /// database.
    fn of_database(mut at: Cursor<'a>, database: &str) -> Ddl<'a> {
        let name = database.to_owned();
        if at.take_any(&["DROP DATABASE", "DROP SCHEMA"]) {
            return Ddl::DropDatabase(name);
        }
        let replaces = at.take_any(&["CREATE OR REPLACE DATABASE", "CREATE OR REPLACE SCHEMA"]);
        let is_new = replaces || at.take_any(&["CREATE DATABASE", "CREATE SCHEMA"]);
        if !is_new && !at.take_any(&["ALTER DATABASE", "ALTER SCHEMA"]) {
            return Ddl::Other;
        }
        let if_missing = at.take("IF NOT EXISTS");
        Ddl::Database {
            name,
            is_new,
            if_missing,
            replaces,
            body: at,
        }
    }
}

/// Parses the rest of DROP TABLE or DROP VIEW.
fn dropped(mut at: Cursor<'_>, database: &str) -> Option<Vec<Name>> {
    at.take("IF EXISTS");
    let names = at.list().map(|mut one| {
        let name = one.table(database)?;
        one.take_any(&["RESTRICT", "CASCADE"]);
        one.end().map(|()| name)
    });
    names.collect()
}
