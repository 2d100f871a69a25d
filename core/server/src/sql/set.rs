//! Parses SET statements.

use super::statement::{Assignment, Expression, Statement};
use super::token::Kind;
use super::{Parser, scope_and_name};
use crate::result::SqlError;

impl Parser<'_> {
    /// Parses the assignments after SET.
    pub(super) fn set(&mut self) -> Result<Option<Statement>, SqlError> {
        let mut assignments = Vec::new();
        loop {
            if self.sets_globally() {
                let text = "Access denied; you need (at least one of) the SUPER or \
                            SYSTEM_VARIABLES_ADMIN privilege(s) for this operation";
                return Err(SqlError::new(1227, "42000", text));
            }
            let Some(assignment) = self.assignment() else {
                return Ok(None);
            };
            assignments.push(assignment);
            if !self.symbol(',') {
                return Ok(Some(Statement::Set(assignments)));
            }
        }
    }

    /// Whether the next assignment has global scope.
    fn sets_globally(&self) -> bool {
        match self.peek() {
            Some(Kind::Word(word)) => ["global", "persist", "persist_only"]
                .iter()
                .any(|w| word.eq_ignore_ascii_case(w)),
            Some(Kind::SystemVariable(name)) => {
                let scope = scope_and_name(name).0;
                ["global", "persist", "persist_only"]
                    .iter()
                    .any(|w| scope.eq_ignore_ascii_case(w))
            }
            _ => false,
        }
    }

    fn assignment(&mut self) -> Option<Assignment> {
        if let Some(Kind::UserVariable(name)) = self.peek() {
            self.at += 1;
            self.assign()?;
            return Some(Assignment::User(name.to_lowercase(), self.expression()?));
        }
        if self.word("names") {
            return self.names();
        }
        if self.words(&["character", "set"]) || self.word("charset") {
            return self.names();
        }
        let _ = self.word("session") || self.word("local");
        if self.word("transaction") {
            // Isolation level and access mode, which have commas of their own.
            self.at = self.tokens.len();
            return Some(Assignment::Ignored);
        }
        let name = match self.next()? {
            Kind::Word(name) | Kind::Quoted(name) => name.as_str(),
            Kind::SystemVariable(name) => scope_and_name(name).1,
            Kind::Text(_) | Kind::Number(_) | Kind::UserVariable(_) | Kind::Symbol(_) => {
                return None;
            }
        };
        self.assign()?;
        if name.eq_ignore_ascii_case("password") {
            return None;
        }
        let name = name.to_ascii_lowercase();
        let start = self.at;
        let value = self.value();
        if matches!(self.peek(), None | Some(Kind::Symbol(',' | ';'))) && value.is_some() {
            return Some(Assignment::System(name, value?));
        }
        // An unsupported expression; nothing in kingbus depends on its value.
        self.at = start;
        self.skip_value().then_some(Assignment::Ignored)
    }

    /// Parses the value of a system variable. Bare words are strings; the inner None means DEFAULT.
    fn value(&mut self) -> Option<Option<Expression>> {
        let next = self.tokens.get(self.at + 1);
        let calls = next.is_some_and(|next| next.kind == Kind::Symbol('('));
        match self.peek()? {
            Kind::Word(word) if word.eq_ignore_ascii_case("default") => {
                self.at += 1;
                Some(None)
            }
            Kind::Word(word) if !calls => {
                self.at += 1;
                Some(Some(Expression::Text(word.clone())))
            }
            _ => self.expression().map(Some),
        }
    }

    /// Consumes `=` or `:=`.
    pub(super) fn assign(&mut self) -> Option<()> {
        let _ = self.symbol(':');
        self.symbol('=').then_some(())
    }

    /// Parses the rest of SET NAMES or SET CHARACTER SET.
    fn names(&mut self) -> Option<Assignment> {
        if self.word("default") {
            return Some(Assignment::Names(None));
        }
        let charset = self.name()?.to_owned();
        if self.word("collate") {
            self.name()?;
        }
        Some(Assignment::Names(Some(charset)))
    }

    /// Skips a value up to the next comma outside parentheses; false if the value is empty.
    fn skip_value(&mut self) -> bool {
        let start = self.at;
        let mut depth = 0_u32;
        while let Some(kind) = self.peek() {
            match kind {
                Kind::Symbol(',' | ';') if depth == 0 => break,
                Kind::Symbol('(') => depth += 1,
                Kind::Symbol(')') => depth = depth.saturating_sub(1),
                _ => {}
            }
            self.at += 1;
        }
        self.at > start
    }
}
