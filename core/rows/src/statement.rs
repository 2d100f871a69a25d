//! Classifies statements in the binlog: transaction control, DDL, or statement-based DML.

use kingbus_base::reader::Reader;
use kingbus_binlog::event::{Query, collation};

use super::charset::Charset;
use crate::schema::{Statement, tokens};

/// The effect of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StatementKind {
    /// Starts a transaction. The changes of an XA transaction, which has an ID, take effect at its
    /// `XA COMMIT`.
    Begin(Option<String>),
    Commit,
    Savepoint(String),
    /// Rolls back changes to transactional tables, entirely or to a savepoint.
    Rollback(Option<String>),
    /// Irrelevant to consumers of row changes.
    Nothing,
    /// `xa commit` or `xa rollback` of the transaction with this ID.
    EndXa(&'static str, String),
    Define,
    /// Statement-based DML: the changed rows are not in the binlog.
    Change,
}

/// Classifies a statement. Transaction control statements have a fixed form, because the server
/// generates them.
pub(super) fn classify(statement: &Statement<'_>) -> StatementKind {
    let mut words = tokens(&statement.text, statement.sql_mode)
        .filter_map(|one| one.name().map(str::to_uppercase));
    match words.next().as_deref().unwrap_or_default() {
        "BEGIN" => StatementKind::Begin(None),
        "COMMIT" => StatementKind::Commit,
        "SAVEPOINT" => StatementKind::Savepoint(words.next().unwrap_or_default()),
        "ROLLBACK" => StatementKind::Rollback(words.nth(1)),
        "RELEASE" => StatementKind::Nothing,
        "XA" => {
            let name = statement
                .text
                .splitn(3, ' ')
                .nth(2)
                .unwrap_or_default()
                .to_owned();
            match words.next().as_deref() {
                Some("START") => StatementKind::Begin(Some(name)),
                Some("COMMIT") => StatementKind::EndXa("xa commit", name),
                Some("ROLLBACK") => StatementKind::EndXa("xa rollback", name),
                _ => StatementKind::Nothing,
            }
        }
        "INSERT" | "UPDATE" | "DELETE" | "REPLACE" | "LOAD" | "CALL" | "WITH" | "DO" | "SELECT" => {
            StatementKind::Change
        }
        _ => StatementKind::Define,
    }
}

/// Returns the statement of an event, converted to UTF-8.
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
        is_uncertain: query.error_code != 0 || text.contains(char::REPLACEMENT_CHARACTER),
        text,
        sql_mode,
        server_charset: collation(server.into()).map(|(charset, _)| charset),
    }
}

/// Reads `sql_mode` and the client and server collations. The server writes these status variables
/// first.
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
            ("COMMIT", StatementKind::Commit),
            ("SAVEPOINT `a`", StatementKind::Savepoint("A".to_owned())),
            (
                "ROLLBACK TO `A`",
                StatementKind::Rollback(Some("A".to_owned())),
            ),
            ("ROLLBACK", StatementKind::Rollback(None)),
            ("XA START X'61',X'',1", StatementKind::Begin(Some(name()))),
            ("XA END X'61',X'',1", StatementKind::Nothing),
            (
                "XA COMMIT X'61',X'',1",
                StatementKind::EndXa("xa commit", name()),
            ),
            ("GRANT SELECT ON *.* TO a", StatementKind::Define),
            ("-- why\nINSERT INTO t VALUES (1)", StatementKind::Change),
            ("(SELECT f())", StatementKind::Change),
            ("/*!50003 DELETE FROM t */", StatementKind::Change),
            ("", StatementKind::Define),
        ] {
            let statement = Statement {
                text: text.into(),
                ..Statement::default()
            };
            assert_eq!(classify(&statement), expected, "{text}");
        }
    }
}
