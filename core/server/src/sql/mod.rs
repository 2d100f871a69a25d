//! Parses SQL text into a [`Statement`], and returns MySQL-style errors for anything unsupported.

mod account_errors;
mod accounts;
mod operate;
mod select;
mod set;
mod show;
mod statement;
mod token;

pub use self::statement::Events;
pub(super) use self::statement::{
    AccountStatement, Assignment, Condition, Expression, Function, Identified, Item, Operation,
    Show, ShowKind, Statement,
};
use self::token::{Kind, Token, tokens};
pub(super) use self::token::{keywords, with_local_flushes};
use super::passthrough::route::is_administrative;
use super::result::SqlError;

/// First keywords of MySQL statements, used to tell unsupported statements from syntax errors.
const KNOWN: &str = "alter analyze binlog cache call change check checksum clone create deallocate delete \
    desc describe do drop execute explain flush get grant handler help import insert \
    install kill load lock optimize prepare purge release rename repair replace reset \
    resignal restart revoke savepoint select set show shutdown signal start stop table \
    truncate uninstall unlock update values with xa";

/// Parses a statement, or returns the error for the client.
pub(super) fn parse(sql: &str) -> Result<Statement, SqlError> {
    let tokens = tokens(sql).map_err(|at| syntax_error(sql, at))?;
    let mut parser = Parser {
        sql,
        tokens: &tokens,
        at: 0,
        parameters: 0,
    };
    if parser.at_end() {
        return Err(SqlError::new(1065, "42000", "Query was empty"));
    }
    match parser.statement()? {
        Some(statement) if parser.at_end() => Ok(statement),
        Some(_) | None if parser.is_known() => Err(parser
            .account_error()
            .unwrap_or_else(|| parser.unsupported())),
        Some(_) | None => Err(syntax_error(sql, tokens[0].start)),
    }
}

/// Counts the `?` placeholders in a statement.
pub(super) fn parameters(sql: &str) -> usize {
    let tokens = tokens(sql).unwrap_or_default();
    let is = |token: &&Token| token.kind == Kind::Symbol('?');
    tokens.iter().filter(is).count()
}

/// Builds MySQL's error for a syntax error at offset `at`.
fn syntax_error(sql: &str, at: usize) -> SqlError {
    let near = sql[at..].trim_end();
    let near = &near[..near.floor_char_boundary(80)];
    let line = sql[..at].matches('\n').count() + 1;
    let text = format!(
        "You have an error in your SQL syntax; check the manual that corresponds to your MySQL \
         server version for the right syntax to use near '{near}' at line {line}"
    );
    SqlError::new(1064, "42000", text)
}

/// A cursor over the tokens. Its methods return None if the text does not match.
struct Parser<'a> {
    sql: &'a str,
    tokens: &'a [Token],
    at: usize,
    /// Number of `?` seen so far.
    parameters: usize,
}

impl<'a> Parser<'a> {
    fn statement(&mut self) -> Result<Option<Statement>, SqlError> {
        if let Some(statement) = self.of_account()? {
            return Ok(Some(statement));
        }
        self.at = 0;
        if self.word("set") {
            return self.set();
        }
        Ok(if self.word("select") {
            self.select()
        } else if self.word("show") {
            self.show()
        } else if self.word("use") {
            self.name().map(|name| Statement::Use(name.to_owned()))
        } else {
            let operation = self.operation().map(Statement::Operate);
            operation.or_else(|| self.transaction_control())
        })
    }

    /// Parses transaction control statements, which clients routinely send.
    fn transaction_control(&mut self) -> Option<Statement> {
        self.at = 0;
        let begins = self.word("begin") || self.words(&["start", "transaction"]);
        let ends = !begins && (self.word("commit") || self.word("rollback"));
        if !begins && !ends {
            return None;
        }
        self.at = self.tokens.len();
        Some(Statement::Transaction(begins))
    }

    /// Whether the statement starts like a MySQL statement.
    fn is_known(&self) -> bool {
        match &self.tokens[0].kind {
            Kind::Word(word) => KNOWN
                .split(' ')
                .any(|known| word.eq_ignore_ascii_case(known)),
            Kind::Symbol('(') => true,
            _ => false,
        }
    }

    /// Builds the error for an unsupported statement.
    fn unsupported(&self) -> SqlError {
        let words: Vec<String> = self
            .tokens
            .iter()
            .map_while(|token| match &token.kind {
                Kind::Word(word) => Some(word.to_uppercase()),
                _ => None,
            })
            .take(3)
            .collect();
        if is_administrative(self.sql) {
            let text = format!(
                "kingbus does not support '{}', and never forwards administrative statements. To run it on \
                 a MySQL server, connect to that server directly",
                words.join(" ")
            );
            return SqlError::new(1235, "42000", text);
        }
        let text = format!(
            "kingbus cannot answer '{}' itself. To forward queries, run `kingbus query-server set` and use \
             an account with the query privilege. Administrative statements are never forwarded. For the \
             binlog, try SHOW REPLICA STATUS, SHOW BINARY LOGS or `kingbus status`",
            words.join(" ")
        );
        SqlError::new(1235, "42000", text)
    }

    fn token(&self) -> Option<&'a Token> {
        self.tokens.get(self.at)
    }

    fn peek(&self) -> Option<&'a Kind> {
        self.token().map(|token| &token.kind)
    }

    /// Consumes the next token.
    fn next(&mut self) -> Option<&'a Kind> {
        self.at += 1;
        self.tokens.get(self.at - 1).map(|token| &token.kind)
    }

    /// Consumes this keyword if it is next.
    fn word(&mut self, keyword: &str) -> bool {
        let is = matches!(self.peek(), Some(Kind::Word(w)) if w.eq_ignore_ascii_case(keyword));
        self.at += usize::from(is);
        is
    }

    /// Consumes these keywords if they are next.
    fn words(&mut self, keywords: &[&str]) -> bool {
        let at = self.at;
        let are = keywords.iter().all(|keyword| self.word(keyword));
        if !are {
            self.at = at;
        }
        are
    }

    /// Consumes this character if it is next.
    fn symbol(&mut self, symbol: char) -> bool {
        let is = self.peek() == Some(&Kind::Symbol(symbol));
        self.at += usize::from(is);
        is
    }

    /// Consumes an identifier or a string.
    fn name(&mut self) -> Option<&'a str> {
        match self.next()? {
            Kind::Word(name) | Kind::Quoted(name) | Kind::Text(name) => Some(name),
            Kind::Number(_) | Kind::UserVariable(_) | Kind::SystemVariable(_) | Kind::Symbol(_) => {
                None
            }
        }
    }

    fn text(&mut self) -> Option<String> {
        match self.next()? {
            Kind::Text(text) => Some(text.clone()),
            _ => None,
        }
    }

    fn number(&mut self) -> Option<u64> {
        match self.next()? {
            Kind::Number(digits) => digits.parse().ok(),
            _ => None,
        }
    }

    /// Whether the statement ends here, apart from semicolons.
    fn at_end(&self) -> bool {
        let rest = self.tokens.get(self.at..).unwrap_or(&[]);
        rest.iter().all(|token| token.kind == Kind::Symbol(';'))
    }
}

/// Splits `GLOBAL.x` into `GLOBAL` and `x`; the scope is empty if absent.
fn scope_and_name(variable: &str) -> (&str, &str) {
    variable.split_once('.').unwrap_or(("", variable))
}
