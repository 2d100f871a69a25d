//! Parses account management statements.

use kingbus_protocol::accounts::{Privileges, Requires};
use kingbus_protocol::auth::Plugin;

use super::Parser;
use super::statement::{AccountStatement, Identified, Statement};
use super::token::Kind;
use crate::node_request::Secret;
use crate::result::SqlError;

/// Privileges commonly granted to binlog readers that have no effect, because kingbus has no
/// tables.
const IGNORED_PRIVILEGES: &str = "USAGE, RELOAD, SHOW DATABASES, LOCK TABLES, EVENT, \
    TRIGGER, SHOW VIEW, \
    BACKUP_ADMIN, REPLICATION_APPLIER, GRANT OPTION";

impl Parser<'_> {
    /// Parses an account management statement.
    pub(super) fn of_account(&mut self) -> Result<Option<Statement>, SqlError> {
        if self.words(&["grant"]) {
            return self.grant("to");
        }
        if self.words(&["revoke"]) {
            if self.revokes_everything() {
                let revoke = AccountStatement::Revoke(Privileges::ALL);
                return Ok(self.user().map(|name| Statement::Account(name, revoke)));
            }
            return self.grant("from");
        }
        if self.words(&["flush", "privileges"]) {
            // Account changes take effect at once, but scripts send this out of habit.
            return Ok(Some(Statement::Set(Vec::new())));
        }
        Ok(self.user_statement())
    }

    /// Consumes `ALL [PRIVILEGES], GRANT OPTION FROM` if it is next.
    fn revokes_everything(&mut self) -> bool {
        let at = self.at;
        let is_all = self.words(&["all", "privileges"]) || self.word("all");
        let is = is_all && self.symbol(',') && self.words(&["grant", "option", "from"]);
        if !is {
            self.at = at;
        }
        is
    }

    fn user_statement(&mut self) -> Option<Statement> {
        if self.words(&["create", "user"]) {
            let unless_there = self.words(&["if", "not", "exists"]);
            let name = self.user()?;
            let password = self.identified()?;
            let requires = self.requires()?.unwrap_or_default();
            self.defaults();
            return Some(Statement::Account(
                name,
                AccountStatement::Create {
                    password,
                    requires,
                    unless_there,
                },
            ));
        }
        if self.words(&["alter", "user"]) {
            let _ = self.words(&["if", "exists"]);
            let name = self.user()?;
            return self.alter(name);
        }
        if self.words(&["drop", "user"]) {
            let if_there = self.words(&["if", "exists"]);
            return Some(Statement::Account(
                self.user()?,
                AccountStatement::Drop { if_there },
            ));
        }
        if self.words(&["set", "password"]) {
            let name = match self.word("for") {
                true => self.user()?,
                false => None,
            };
            self.assign()?;
            let password = Identified {
                plugin: None,
                text: Secret(self.password_call().or_else(|| self.text())?),
                copied: false,
                current: self.current_password()?,
            };
            let retain = self.retains();
            return Some(Statement::Account(
                name,
                AccountStatement::Alter {
                    password: Some((password, retain)),
                    discard_old: false,
                    requires: None,
                },
            ));
        }
        None
    }

    fn alter(&mut self, name: Option<String>) -> Option<Statement> {
        let discard_old = self.words(&["discard", "old", "password"]);
        let is_given = |word: &str| word.eq_ignore_ascii_case("identified");
        let password = match matches!(self.peek(), Some(Kind::Word(word)) if is_given(word)) {
            true => {
                let mut password = self.identified()?;
                password.current = self.current_password()?;
                Some((password, self.retains()))
            }
            false => None,
        };
        let requires = self.requires()?;
        self.defaults();
        Some(Statement::Account(
            name,
            AccountStatement::Alter {
                password,
                discard_old,
                requires,
            },
        ))
    }

    /// Parses an optional REPLACE clause.
    fn current_password(&mut self) -> Option<Option<Secret>> {
        match self.word("replace") {
            true => self.text().map(|text| Some(Secret(text))),
            false => Some(None),
        }
    }

    fn retains(&mut self) -> bool {
        self.words(&["retain", "current", "password"])
    }

    /// Parses a user, whose host may only be `%`. The inner None means USER().
    pub(super) fn user(&mut self) -> Option<Option<String>> {
        let at = self.at;
        let is_current = self.word("current_user");
        if is_current || self.word("user") {
            let called = self.symbol('(') && self.symbol(')');
            if is_current || called {
                return Some(None);
            }
            // An account that is literally named `user`.
            self.at = at;
        }
        let name = self.name()?.to_owned();
        match self.peek() {
            Some(Kind::UserVariable(host)) if host == "%" => self.at += 1,
            Some(Kind::UserVariable(_)) => return None,
            _ => {}
        }
        Some(Some(name))
    }

    /// Parses a required IDENTIFIED clause.
    fn identified(&mut self) -> Option<Identified> {
        self.word("identified").then_some(())?;
        let mut plugin = match self.word("with") || self.word("via") {
            true => Some(Plugin::from_name(self.name()?.as_bytes())?),
            false => None,
        };
        let mut copied = self.word("as") || self.word("using");
        if !copied {
            self.word("by").then_some(())?;
            copied = self.word("password");
            plugin = plugin.or(copied.then_some(Plugin::Native));
        }
        let text = match self.peek()? {
            Kind::Word(_) if copied => {
                copied = false;
                self.password_call()?
            }
            Kind::Number(zero) if copied && zero == "0" => self.hexadecimal()?,
            _ => self.text()?,
        };
        Some(Identified {
            plugin,
            text: Secret(text),
            copied,
            current: None,
        })
    }

    /// Parses MariaDB's `PASSWORD('text')` if it is next.
    fn password_call(&mut self) -> Option<String> {
        let text = (self.word("password") && self.symbol('(')).then(|| self.text())??;
        self.symbol(')').then_some(text)
    }

    /// Parses `0x...`, as SHOW CREATE USER prints it with `print_identified_with_as_hex`.
    fn hexadecimal(&mut self) -> Option<String> {
        self.at += 1;
        let Kind::Word(word) = self.next()? else {
            return None;
        };
        let digits = word.strip_prefix(['x', 'X'])?;
        let digits = digits.is_ascii().then_some(digits.as_bytes())?;
        let bytes = digits.chunks(2).map(|pair| {
            let pair = std::str::from_utf8(pair).ok()?;
            u8::from_str_radix(pair, 16).ok()
        });
        String::from_utf8(bytes.collect::<Option<Vec<u8>>>()?).ok()
    }

    /// Parses an optional REQUIRE clause.
    fn requires(&mut self) -> Option<Option<Requires>> {
        if !self.word("require") {
            return Some(None);
        }
        if self.word("none") {
            Some(Some(Requires::Nothing))
        } else if self.word("ssl") {
            Some(Some(Requires::Tls))
        } else if self.word("x509") {
            Some(Some(Requires::Certificate))
        } else {
            None
        }
    }

    /// Skips the options that describe what kingbus does anyway. SHOW CREATE USER prints them.
    fn defaults(&mut self) {
        const OPTIONS: [&[&str]; 7] = [
            &["password", "expire", "default"],
            &["password", "expire", "never"],
            &["account", "unlock"],
            &["password", "history", "default"],
            &["password", "reuse", "interval", "default"],
            &["password", "require", "current", "default"],
            &["password", "require", "current", "optional"],
        ];
        while OPTIONS.iter().any(|option| self.words(option)) {}
    }

    /// Parses GRANT or REVOKE.
    fn grant(&mut self, of: &str) -> Result<Option<Statement>, SqlError> {
        let mut rights = Privileges::default();
        loop {
            let mut named = Vec::new();
            while let Some(Kind::Word(word)) = self.peek()
                && !word.eq_ignore_ascii_case("on")
                && !word.eq_ignore_ascii_case(of)
            {
                named.push(word.to_uppercase());
                self.at += 1;
            }
            let named = named.join(" ");
            match named.as_str() {
                "SELECT" => rights.query = true,
                "CLONE_ADMIN" => rights.clone = true,
                "REPLICATION SLAVE" | "REPLICATION REPLICA" => rights.replicate = true,
                "REPLICATION CLIENT" | "PROCESS" | "BINLOG MONITOR" | "SLAVE MONITOR"
                | "REPLICA MONITOR" => rights.monitor = true,
                "SUPER"
                | "CREATE USER"
                | "BINLOG_ADMIN"
                | "CONNECTION_ADMIN"
                | "REPLICATION_SLAVE_ADMIN" => rights.admin = true,
                "ALL" | "ALL PRIVILEGES" => {
                    rights = Privileges {
                        clone: rights.clone,
                        ..Privileges::ALL
                    }
                }
                // A role.
                _ if named.is_empty() || self.word(of) => return Ok(None),
                other if IGNORED_PRIVILEGES.split(", ").any(|known| known == other) => {}
                other => {
                    let text = format!(
                        "kingbus does not have the privilege {other}. Use REPLICATION SLAVE to read the \
                         binlog, REPLICATION CLIENT to view the status, SELECT to use the query server, \
                         or SUPER to administer"
                    );
                    return Err(SqlError::new(1235, "42000", text));
                }
            }
            if !self.symbol(',') {
                break;
            }
        }
        let for_all = self.word("on") && self.symbol('*') && self.symbol('.') && self.symbol('*');
        if !for_all || !self.word(of) {
            return Ok(None);
        }
        let Some(name) = self.user() else {
            return Ok(None);
        };
        let _ = self.words(&["with", "grant", "option"]);
        let spoken = match of {
            "to" => AccountStatement::Grant(rights),
            _ => AccountStatement::Revoke(rights),
        };
        Ok(Some(Statement::Account(name, spoken)))
    }
}
