//! Refuses the statements with which a read-only account could still damage the query server.
//!
//! A snapshot's read lock needs `RELOAD`, which also allows deleting the binlog. Other statements
//! need no privilege at all. A request is refused if any of its [readings] has such a statement.

use std::collections::BTreeSet;

use super::readings::{self, Inside};
use super::route::ADMINISTRATIVE;
use crate::result::SqlError;
use crate::sql;

/// More first words to refuse, besides [`ADMINISTRATIVE`].
const HARMFUL: &[&str] = &[
    // These are logged without a check of privileges, and so give a replica an errant GTID.
    "drop trigger if",
    "set default role",
    DROP_TEMPORARY,
    // These show passwords or their hashes.
    "show create user",
    "show grants",
    "show relaylog",
    // Any account can end a replicated XA transaction, and a prepared one outlives its session.
    "xa commit",
    "xa prepare",
    "xa rollback",
];

/// MySQL logs it only before 8.0.
const DROP_TEMPORARY: &str = "drop temporary";

/// These rotate the binlog or relay log. On MariaDB, the last three mean `RESET`.
const HARMFUL_FLUSHES: &[&str] = &["binary", "logs", "relay", "master", "replica", "slave"];

/// The first words of MariaDB's compound statements.
const COMPOUND: &[&str] = &["case", "declare", "for", "if", "loop", "repeat", "while"];

/// What dynamic SQL may start with. It is a single statement, so the rest does not matter.
const DYNAMIC: &[&str] = &[
    "call", "delete", "do", "explain", "insert", "replace", "select", "table", "update", "with",
];

/// Returns the request as it may be forwarded, in which every `FLUSH` is `LOCAL`.
pub(crate) fn vet(text: &[u8], is_before_8_0: bool) -> Result<Vec<u8>, SqlError> {
    let text = match str::from_utf8(text) {
        Ok(text) => sql::with_local_flushes(text).into_bytes(),
        Err(_) => text.to_vec(),
    };
    // Readings advance in the order of their offsets, and merge when they meet.
    let mut readings = BTreeSet::from([(0, Inside::Code, Stage::Start)]);
    while let Some((at, inside, stage)) = readings.pop_first() {
        let rest = &text[at..];
        // A statement with an unclosed quote is not executed.
        let is_complete = rest.is_empty() && !matches!(inside, Inside::Quotes(_))
            || inside == Inside::Code && rest.starts_with(b";");
        if let Stage::Refused(harm) = stage
            && is_complete
            && (is_before_8_0 || harm != Harm::Statement(DROP_TEMPORARY))
        {
            return Err(harm.error());
        }
        for (token, len, inside) in readings::steps(inside, rest).into_iter().flatten() {
            let stages = stage.after(token, &rest[len..]).into_iter().flatten();
            readings.extend(stages.map(|stage| (at + len, inside, stage)));
        }
    }
    Ok(text)
}

/// What one reading has seen of the current statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Start,
    /// These first words of a statement that may have to be refused.
    Words(&'static str),
    Harmless,
    Refused(Harm),
    /// The assignments of `SET`, each of which can be `PASSWORD` on MariaDB.
    Set,
    /// `SET STATEMENT ... FOR`.
    SetStatement,
    Flush,
    /// Before an option of `FLUSH LOCAL`.
    FlushOption,
    /// After the first word of such an option.
    FlushList,
    Begin,
    /// A statement can start at any word, until the end of the request.
    Compound,
    Prepare,
    Execute,
    /// Before the text of `PREPARE` or `EXECUTE IMMEDIATE`.
    Dynamic,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Harm {
    Statement(&'static str),
    Flush,
    Dynamic,
}

impl Stage {
    /// Returns the possible stages after a token, which `rest` follows.
    fn after(self, token: &[u8], rest: &[u8]) -> [Option<Stage>; 2] {
        let is = |word| is_any(token, &[word]);
        let next = match self {
            _ if token.is_empty() => self,
            // Here a text in double quotes could name a variable.
            Stage::Compound if is("prepare") || is("immediate") => Stage::Refused(Harm::Dynamic),
            Stage::Compound => return [Some(self), Some(Stage::Start)],
            _ if is(";") => Stage::Start,
            Stage::Begin => Stage::Compound,
            Stage::Start if is("set") => return [Some(Stage::Words("set")), Some(Stage::Set)],
            Stage::Start if is("flush") => Stage::Flush,
            Stage::Start if is("begin") => return [Some(Stage::Begin), Some(Stage::Start)],
            Stage::Start if is("prepare") => Stage::Prepare,
            Stage::Start if is("execute") => Stage::Execute,
            Stage::Start if is_any(token, COMPOUND) => return Stage::Compound.after(token, rest),
            Stage::Start => after_words("", token),
            Stage::Words("set") if is("statement") => Stage::SetStatement,
            Stage::Words(words) => after_words(words, token),
            Stage::Set if is(",") => return [Some(self), Some(Stage::Words("set"))],
            Stage::SetStatement if is("for") => return [Some(self), Some(Stage::Start)],
            Stage::Flush if is("local") || is("no_write_to_binlog") => Stage::FlushOption,
            Stage::Flush => Stage::Refused(Harm::Flush),
            Stage::FlushOption if is_any(token, HARMFUL_FLUSHES) => Stage::Refused(Harm::Flush),
            Stage::FlushOption if is("table") || is("tables") => Stage::Harmless,
            Stage::FlushOption => Stage::FlushList,
            Stage::FlushList if is(",") => Stage::FlushOption,
            Stage::Prepare if is("from") => Stage::Dynamic,
            Stage::Execute if is("immediate") => Stage::Dynamic,
            Stage::Execute => Stage::Harmless,
            Stage::Dynamic => {
                let first = readings::word(rest.trim_ascii_start());
                if (is("'") || is("\"")) && is_any(first, DYNAMIC) {
                    Stage::Harmless
                } else {
                    Stage::Refused(Harm::Dynamic)
                }
            }
            Stage::Harmless
            | Stage::Refused(_)
            | Stage::Set
            | Stage::SetStatement
            | Stage::FlushList
            | Stage::Prepare => self,
        };
        [Some(next), None]
    }
}

/// Matches one more word against the statements to refuse.
fn after_words(words: &str, token: &[u8]) -> Stage {
    for statement in ADMINISTRATIVE.iter().chain(HARMFUL) {
        let Some(rest) = statement.strip_prefix(words) else {
            continue;
        };
        let rest = rest.trim_start();
        let next = readings::word(rest.as_bytes());
        if token.eq_ignore_ascii_case(next) {
            return match rest.len() - next.len() {
                0 => Stage::Refused(Harm::Statement(statement)),
                left => Stage::Words(&statement[..statement.len() - left]),
            };
        }
    }
    Stage::Harmless
}

fn is_any(token: &[u8], words: &[&str]) -> bool {
    words
        .iter()
        .any(|word| token.eq_ignore_ascii_case(word.as_bytes()))
}

impl Harm {
    fn error(self) -> SqlError {
        let text = match self {
            Harm::Statement(words) => format!(
                "kingbus does not forward '{} ...', which could change the query server or show \
                 its passwords. Connect to that server directly. If these words are only part of \
                 a string, pass it as a parameter",
                words.to_uppercase()
            ),
            Harm::Flush => "kingbus does not forward this FLUSH, which could change the query \
                server's binlog or replication. Use FLUSH LOCAL TABLES, or connect to that server \
                directly"
                .to_owned(),
            Harm::Dynamic => "kingbus cannot check this dynamic SQL, so it does not forward it. \
                Send the statement itself, or a string literal that starts with SELECT"
                .to_owned(),
        };
        SqlError::new(1235, "42000", text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn harmful_statement_is_found_wherever_a_server_would_execute_it() {
        let requests: &[&[u8]] = &[
            b"%",
            b"% -- comment",
            b"COMMIT; %; DO 1",
            b"/*!%*/",
            b"/*M!100100 % */",
            b"/*!99999 SELECT */ %",
            b"/*!99999 /* */ ' */ % # '",
            b"/*M! SELECT */ %",
            b"SELECT 2*/* ' */3; % # '",
            b"DO 1--1; %",
            b"DO 1 --\xa0'\n; %",
            b"\xa0%",
            b"DO '\\'; % # '",
            b"DO '\\''; %",
            b"DO '\xbf\\\\''; %",
            b"SELECT 1 \xbf`; %",
            b"SELECT 1 [a]]']; %",
            b"SET STATEMENT max_statement_time = 1e1FOR %",
            b"BEGIN NOT ATOMIC %; END",
            b"BEGIN %; END",
            b"BEGIN BEGIN %; END; END",
            b"BEGIN NOT ATOMIC DO 1; a: LOOP %; END LOOP; END",
            b"IF 0 THEN DO 1; ELSE %; END IF",
            b"REPEAT %; UNTIL 1 END REPEAT",
            b"PREPARE s FROM '%'",
            b"EXECUTE IMMEDIATE CONCAT('', '%')",
        ];
        for statement in [
            "reset master",
            "CREATE OR REPLACE USER u",
            "FLUSH LOCAL BINARY LOGS",
            "FLUSH STATUS, MASTER",
            "FLUSH NO_WRITE_TO_BINLOG SLAVE",
            "SET @a = 1, PASSWORD = @b",
            "SET DEFAULT ROLE NONE",
            "DROP TRIGGER IF EXISTS t",
            "DROP TEMPORARY TABLE IF EXISTS t",
            "XA ROLLBACK 0x61",
            "SHOW RELAYLOG EVENTS",
            "PREPARE s FROM @text",
        ] {
            for request in requests {
                let parts: Vec<_> = request.split(|byte| *byte == b'%').collect();
                let text = parts.join(statement.as_bytes());
                assert!(vet(&text, true).is_err(), "{}", text.escape_ascii());
            }
        }
    }

    #[test]
    fn ordinary_statements_are_unchanged() {
        for text in [
            "FLUSH /*!40101 LOCAL */ TABLES",
            "FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS",
            "FLUSH LOCAL TABLES logs, master WITH READ LOCK",
            "/*M!100100 SET @@max_statement_time = 0 */",
            "SELECT /*!40001 SQL_NO_CACHE */ stop, password FROM reset WHERE a = '; flush logs'",
            r"SELECT 'don\'t; stop'",
            "BEGIN; SELECT stop FROM t",
            "SET STATEMENT max_statement_time = 1 FOR SELECT stop FROM t",
            "PREPARE s FROM 'SELECT ?'; EXECUTE s USING @password",
            "BEGIN NOT ATOMIC SELECT 1; END",
            "DROP TEMPORARY TABLE IF EXISTS t",
        ] {
            assert_eq!(vet(text.as_bytes(), false).expect(text), text.as_bytes());
        }
    }

    #[test]
    fn flush_is_never_logged() {
        let vetted = vet(b"flush/**/TABLES; FLUSH STATUS", false).expect("forwarded");
        assert_eq!(vetted, b"flush LOCAL/**/TABLES; FLUSH LOCAL STATUS");
        for text in ["FLUSH /*!99999 LOCAL */ TABLES", "/*M! FLUSH TABLES */"] {
            assert!(vet(text.as_bytes(), false).is_err(), "{text}");
        }
    }
}
