//! What a statement in the binlog does: most end a transaction, define something, or change rows that are
//! not in the binlog.

use kingbus_base::reader::Reader;
use kingbus_binlog::event::{Query, collation};

use super::charset::Charset;
use crate::schema::{Statement, tokens};

/// What it does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Does {
    /// Begins a transaction whose changes follow. Those of an XA transaction, which has a name, count when
    /// `XA COMMIT` names it.
    Begin(Option<String>),
    Commit,
    Savepoint(String),
    /// Takes back the changes of transactional tables, all or since a savepoint.
    Rollback(Option<String>),
    /// Nothing that somebody who follows rows has to know.
    Nothing,
    /// `xa commit` or `xa rollback` of the transaction with this name.
    EndXa(&'static str, String),
    Define,
    /// Changes rows, of which the binlog says nothing more.
    Change,
}

/// Says what a statement does. The server itself words those that control transactions.
pub(super) fn does(statement: &Statement<'_>) -> Does {
    let mut words = tokens(&statement.text, statement.sql_mode)
        .filter_map(|one| one.name().map(str::to_uppercase));
    match words.next().as_deref().unwrap_or_default() {
        "BEGIN" => Does::Begin(None),
        "COMMIT" => Does::Commit,
        "SAVEPOINT" => Does::Savepoint(words.next().unwrap_or_default()),
        "ROLLBACK" => Does::Rollback(words.nth(1)),
        "RELEASE" => Does::Nothing,
        "XA" => {
            let name = statement
                .text
                .splitn(3, ' ')
                .nth(2)
                .unwrap_or_default()
                .to_owned();
            match words.next().as_deref() {
                Some("START") => Does::Begin(Some(name)),
                Some("COMMIT") => Does::EndXa("xa commit", name),
                Some("ROLLBACK") => Does::EndXa("xa rollback", name),
                _ => Does::Nothing,
            }
        }
        "INSERT" | "UPDATE" | "DELETE" | "REPLACE" | "LOAD" | "CALL" | "WITH" | "DO" | "SELECT" => {
            Does::Change
        }
        _ => Does::Define,
    }
}

/// The statement of an event, in UTF-8.
pub(super) fn statement<'a>(query: &Query<'a>) -> Statement<'a> {
    let (sql_mode, [client, server]) = session(query.status).unwrap_or_default();
    let text = match query.statement.is_ascii() {
        true => String::from_utf8_lossy(query.statement),
        false => Charset::of_collation(client.into())
            .text(query.statement)
            .into(),
    };
    Statement {
        database: String::from_utf8_lossy(query.schema),
        is_doubtful: query.error_code != 0 || text.contains(char::REPLACEMENT_CHARACTER),
        text,
        sql_mode,
        server_charset: collation(server.into()).map(|(charset, _)| charset),
    }
}

/// `sql_mode`, and the collations of client and server. A server writes these settings first.
fn session(status: &[u8]) -> Option<(u64, [u16; 2])> {
    const FLAGS: u8 = 0;
    const SQL_MODE: u8 = 1;
    const AUTO_INCREMENT: u8 = 3;
    const COLLATIONS: u8 = 4;
    const CATALOG: u8 = 6;
    let (mut r, mut sql_mode) = (Reader::new(status), 0);
    loop {
        match r.u8()? {
            FLAGS | AUTO_INCREMENT => _ = r.u32()?,
            CATALOG => _ = r.lenenc_bytes()?,
            SQL_MODE => sql_mode = r.u64()?,
            COLLATIONS => {
                let [client, _connection, server] = [r.u16()?, r.u16()?, r.u16()?];
                return Some((sql_mode, [client, server]));
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn statements_are_told_apart() {
        let name = || "X'61',X'',1".to_owned();
        for (text, expected) in [
            ("COMMIT", Does::Commit),
            ("SAVEPOINT `a`", Does::Savepoint("A".to_owned())),
            ("ROLLBACK TO `A`", Does::Rollback(Some("A".to_owned()))),
            ("ROLLBACK", Does::Rollback(None)),
            ("XA START X'61',X'',1", Does::Begin(Some(name()))),
            ("XA END X'61',X'',1", Does::Nothing),
            ("XA COMMIT X'61',X'',1", Does::EndXa("xa commit", name())),
            ("GRANT SELECT ON *.* TO a", Does::Define),
            ("-- why\nINSERT INTO t VALUES (1)", Does::Change),
            ("(SELECT f())", Does::Change),
            ("/*!50003 DELETE FROM t */", Does::Change),
            ("", Does::Define),
        ] {
            let statement = Statement {
                text: text.into(),
                ..Statement::default()
            };
            assert_eq!(does(&statement), expected, "{text}");
        }
    }
}
