//! Finds the table that a statement-format write changes.

use kingbus_base::sql::Token;

use crate::cursor::Cursor;
use crate::{Name, Statement};

/// The words before a parenthesis that do not call a stored function, as far as services and checksum tools
/// use them.
const BUILT_IN: &str = "AND BIT_XOR CAST COALESCE CONCAT CONCAT_WS CONV CONVERT COUNT CRC32 \
    CURRENT_TIMESTAMP CURRENT_USER IF IFNULL IN INDEX ISNULL LOWER LPAD MD5 NAME_CONST NOW OR RIGHT ROUND \
    SHA1 SUBSTRING TRIM UNIX_TIMESTAMP USER UTC_TIMESTAMP VALUE VALUES VERSION WHERE";

/// Enough for the verb, its modifiers and a qualified name.
const HEAD_TOKENS: usize = 8;

/// The statements of services and tools are shorter.
const STATEMENT_BYTES_MAX: usize = 64 << 10;

/// Returns the first table that a write names.
pub(crate) fn named(statement: &Statement<'_>) -> Option<Name> {
    let head: Vec<_> = statement.scan().take(HEAD_TOKENS).collect();
    take(&mut Cursor(&head), statement)
}

/// Returns that table if the statement can change others only through triggers, foreign keys or views.
pub fn only(statement: &Statement<'_>) -> Option<Name> {
    if statement.is_uncertain || statement.text.len() > STATEMENT_BYTES_MAX {
        return None;
    }
    let tokens = statement.tokens();
    let mut at = Cursor(&tokens);
    let name = take(&mut at, statement)?;
    let has_one_table = Cursor(&tokens).sees(&["INSERT", "REPLACE"])
        || at.end().is_some()
        || at.sees(&["SET", "WHERE", "ORDER", "LIMIT"]);
    (has_one_table && !may_call_function(at)).then_some(name)
}

fn take(at: &mut Cursor<'_>, statement: &Statement<'_>) -> Option<Name> {
    at.require(&["INSERT", "REPLACE", "UPDATE", "DELETE"])?;
    while at.take_any(&[
        "LOW_PRIORITY",
        "HIGH_PRIORITY",
        "DELAYED",
        "QUICK",
        "IGNORE",
    ]) {}
    at.take_any(&["INTO", "FROM"]);
    at.table(&statement.database)
}

/// A stored function can write any table.
fn may_call_function(at: Cursor<'_>) -> bool {
    let is_call = |pair: &[Token<'_>]| {
        pair[1] == Token::Symbol('(')
            && pair[0].name().is_some()
            && !BUILT_IN.split(' ').any(|word| pair[0].is(word))
    };
    let is_qualified_call =
        |three: &[Token<'_>]| matches!(three, [Token::Symbol('.'), _, Token::Symbol('(')]);
    at.0.windows(2).any(is_call) || at.0.windows(3).any(is_qualified_call)
}

#[test]
fn only_target_is_found_unless_others_may_be_written() {
    let checksum = "REPLACE INTO `percona`.`checksums` (db, tbl, this_cnt, this_crc) SELECT 'd', 't', \
        COUNT(*) AS cnt, COALESCE(LOWER(CONV(BIT_XOR(CAST(CRC32(CONCAT_WS('#', `id`, convert(`a` using \
        utf8mb4), CONCAT(ISNULL(`a`)))) AS UNSIGNED)), 10, 16)), 0) AS crc FROM `d`.`t` FORCE \
        INDEX(`PRIMARY`) WHERE ((`id` >= '1')) AND ((`id` <= '9')) /*checksum chunk*/";
    for (text, table) in [
        (checksum, Some("checksums")),
        ("UPDATE t SET a = 1", Some("t")),
        ("UPDATE t, u SET u.a = 1", None),
        ("INSERT INTO t SELECT next_id()", None),
    ] {
        let statement = Statement {
            database: "d".into(),
            text: text.into(),
            ..Statement::default()
        };
        let found = only(&statement);
        assert_eq!(found.as_ref().map(|name| &*name.1), table, "{text}");
    }
}
