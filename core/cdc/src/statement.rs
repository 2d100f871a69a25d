//! Classifies statements in the binlog: transaction control, DDL, or statement-based DML.

use kingbus_base::reader::Reader;
use kingbus_base::sql::Token;
use kingbus_binlog::Flavor;
use kingbus_binlog::event::{Header, Query, charset, flags};
use kingbus_schema::charset::Charset;
use kingbus_schema::{Author, Statement, is_utf8, sql_mode};

use crate::line::Op;

/// The effect of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StatementKind {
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
    EndXa(Op, String),
    Define,
    /// Statement-based DML: the changed rows are not in the binlog.
    Change,
}

/// Classifies a statement. Transaction control statements have a fixed form, because the server
/// generates them.
pub(crate) fn classify(statement: &Statement<'_>) -> StatementKind {
    let mut words = statement
        .scan()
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
                Some("COMMIT") => StatementKind::EndXa(Op::XaCommit, name),
                Some("ROLLBACK") => StatementKind::EndXa(Op::XaRollback, name),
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
pub(crate) fn statement<'a>(
    query: &Query<'a>,
    head: &Header,
    flavor: Flavor,
    server_version: u32,
) -> Statement<'a> {
    let mut statement = Statement {
        database: String::from_utf8_lossy(query.schema),
        text: String::from_utf8_lossy(query.statement),
        author: author(query.statement),
        server_version: Some(server_version),
        flavor,
        may_use_temporary_table: head.flags & flags::THREAD_SPECIFIC != 0,
        is_uncertain: query.error_code != 0,
        ..Statement::default()
    };
    read_session(Reader::new(query.status), &mut statement, &mut Vec::new());
    // Types have other meanings in that mode.
    statement.is_uncertain |= flavor.is_mariadb() && statement.sql_mode & sql_mode::ORACLE != 0;
    if statement.author == Author::Server {
        statement.sql_mode &= !sql_mode::NO_BACKSLASH_ESCAPES;
        statement.client_charset = None;
    }
    let needs_conversion =
        |name: &&str| !is_utf8(name) && *name != "binary" && !query.statement.is_ascii();
    let Some(client) = statement.client_charset.filter(needs_conversion) else {
        return statement;
    };
    if statement.author == Author::Either {
        // The encoding is ambiguous, which matters for identifiers.
        let is_ambiguous = |token: Token<'_>| {
            !matches!(token, Token::Text(_)) && token.name().is_some_and(|name| !name.is_ascii())
        };
        let has_ambiguous_name = statement.scan().any(is_ambiguous);
        statement.is_uncertain |= has_ambiguous_name;
        return statement;
    }
    statement.text = Charset::named(client).text(query.statement).into();
    // An invalid sequence may have swallowed a quote, and the server does not treat a double-byte
    // backslash as an escape.
    let has = |pair: &[u8]| query.statement.windows(2).any(|bytes| bytes == pair);
    statement.is_uncertain |= statement.text.contains(char::REPLACEMENT_CHARACTER)
        || statement.text.contains('\\')
            && (client == "sjis" && has(b"\x81\x5f") || client == "ujis" && has(b"\xa1\xc0"));
    statement
}

/// Returns the databases that a statement has accessed, or none if the event does not list them.
pub(crate) fn accessed_databases(query: &Query<'_>) -> Vec<String> {
    let mut databases = Vec::new();
    read_session(
        Reader::new(query.status),
        &mut Statement::default(),
        &mut databases,
    );
    databases
}

/// Tells from its layout who wrote a statement. The event has no flag for that.
fn author(bytes: &[u8]) -> Author {
    // Only CREATE TABLE ... SELECT has this table option. It precedes those with a string.
    let is_atomic = |line: &str| {
        let options = line.split('\'').next().unwrap_or_default();
        options.starts_with(')') && options.contains(" START TRANSACTION")
    };
    if !bytes.starts_with(b"CREATE TABLE ") && !bytes.starts_with(b"CREATE OR REPLACE TABLE ") {
        return Author::Client;
    }
    let text = String::from_utf8_lossy(bytes);
    if text.contains(" (\n  ") && text.contains("\n)") && has_server_encoding(bytes) {
        match text.lines().any(is_atomic) {
            true => Author::Server,
            false => Author::Either,
        }
    } else {
        Author::Client
    }
}

/// Whether a table definition is UTF-8, except for the members and defaults of binary columns, which
/// MariaDB writes as they are.
fn has_server_encoding(bytes: &[u8]) -> bool {
    let has = |text: &[u8], word: &str| String::from_utf8_lossy(text).contains(word);
    // MariaDB omits a character set that the table has inherited from its database.
    let may_be_binary_table = has(bytes, "CHARSET=binary") || !has(bytes, "CHARSET=");
    let may_be_binary = |line| {
        has(line, "binary")
            || may_be_binary_table
                && [" enum(", " set(", "blob"]
                    .iter()
                    .any(|word| has(line, word))
    };
    bytes
        .split(|byte| *byte == b'\n')
        .all(|line| str::from_utf8(line).is_ok() || may_be_binary(line))
}

/// Reads the status variables up to the first one of another type. The server writes those last.
fn read_session(
    mut r: Reader<'_>,
    statement: &mut Statement<'_>,
    databases: &mut Vec<String>,
) -> Option<()> {
    const FLAGS: u8 = 0;
    const SQL_MODE: u8 = 1;
    const AUTO_INCREMENT: u8 = 3;
    const COLLATIONS: u8 = 4;
    const TIME_ZONE: u8 = 5;
    const CATALOG: u8 = 6;
    const TIME_LOCALE: u8 = 7;
    const DATABASE_COLLATION: u8 = 8;
    const UPDATED_TABLES: u8 = 9;
    const INVOKER: u8 = 11;
    const UPDATED_DATABASES: u8 = 12;
    const MICROSECONDS: u8 = 13;
    const EXPLICIT_TIMESTAMP_DEFAULTS: u8 = 16;
    const MARIADB_DEFAULT_COLLATIONS: u8 = 131;
    /// A count of updated databases that is not followed by their names.
    const TOO_MANY: u8 = 254;
    const MARIADB_EXPLICIT_DEFAULTS: u32 = 1 << 24;
    let charset = |id: u16| Some(charset(id.into()).unwrap_or("unknown"));
    loop {
        match r.u8()? {
            FLAGS if statement.flavor.is_mariadb() => {
                statement.has_explicit_timestamp_defaults =
                    Some(r.u32()? & MARIADB_EXPLICIT_DEFAULTS != 0)
            }
            FLAGS | AUTO_INCREMENT => _ = r.u32()?,
            CATALOG | TIME_ZONE => _ = r.lenenc_bytes()?,
            TIME_LOCALE => _ = r.u16()?,
            UPDATED_TABLES => _ = r.u64()?,
            INVOKER => _ = (r.lenenc_bytes()?, r.lenenc_bytes()?),
            MICROSECONDS => _ = r.u24()?,
            UPDATED_DATABASES => {
                for _ in 0..r.u8().filter(|count| *count != TOO_MANY).unwrap_or(0) {
                    let len = r.rest().iter().position(|byte| *byte == 0)?;
                    databases.push(String::from_utf8_lossy(r.bytes(len)?).into_owned());
                    r.u8()?;
                }
            }
            MARIADB_DEFAULT_COLLATIONS => {
                let pairs = r.u8()?;
                r.bytes(4 * usize::from(pairs))?;
            }
            SQL_MODE => statement.sql_mode = r.u64()?,
            COLLATIONS => {
                statement.client_charset = charset(r.u16()?);
                statement.connection_charset = charset(r.u16()?);
                statement.server_charset = charset(r.u16()?);
            }
            DATABASE_COLLATION => statement.database_charset = charset(r.u16()?),
            EXPLICIT_TIMESTAMP_DEFAULTS => {
                statement.has_explicit_timestamp_defaults = Some(r.u8()? != 0)
            }
            _ => return None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_that_the_server_wrote_is_recognized() {
        for (text, expected) in [
            ("CREATE TABLE t (a INT)", Author::Client),
            ("CREATE TABLE `t` (\n  `a` int\n)", Author::Either),
            (
                "CREATE TABLE `t` (\n  `a` int\n) START TRANSACTION COMMENT='c'",
                Author::Server,
            ),
        ] {
            assert_eq!(author(text.as_bytes()), expected, "{text}");
        }
    }

    #[test]
    fn server_writes_invalid_utf8_only_for_binary_columns() {
        for (rest, expected) in [
            (" CHARACTER SET binary\n)", Author::Either),
            ("\n) DEFAULT CHARSET=binary", Author::Either),
            ("\n)", Author::Either),
            (
                ",\n  `b` binary(1)\n) DEFAULT CHARSET=latin1",
                Author::Client,
            ),
        ] {
            let text = [b"CREATE TABLE `t` (\n  `a` enum('\xc6')", rest.as_bytes()].concat();
            assert_eq!(author(&text), expected, "{rest}");
        }
    }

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
                StatementKind::EndXa(Op::XaCommit, name()),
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
