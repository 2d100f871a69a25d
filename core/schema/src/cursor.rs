//! The primitives with which the DDL grammar consumes tokens.

use std::iter;

use kingbus_base::sql::Token;

use super::Name;

/// A cursor over the remaining tokens.
#[derive(Clone, Copy, Debug)]
pub struct Cursor<'a>(pub(crate) &'a [Token<'a>]);

impl<'a> Cursor<'a> {
    /// Consumes these keywords if they are next.
    pub(crate) fn take(&mut self, keywords: &str) -> bool {
        let mut rest = self.0.iter();
        let are = keywords
            .split(' ')
            .all(|word| rest.next().is_some_and(|token| token.is(word)));
        if are {
            self.0 = rest.as_slice();
        }
        are
    }

    /// Consumes the first alternative that matches.
    pub(crate) fn take_any(&mut self, choices: &[&str]) -> bool {
        choices.iter().any(|keywords| self.take(keywords))
    }

    /// Consumes one of these alternatives, or fails.
    pub(crate) fn require(&mut self, choices: &[&str]) -> Option<()> {
        self.take_any(choices).then_some(())
    }

    /// Whether one of these alternatives is next.
    pub(crate) fn sees(mut self, choices: &[&str]) -> bool {
        self.take_any(choices)
    }

    /// Whether one of these alternatives occurs anywhere, at any depth.
    pub(crate) fn contains(self, choices: &[&str]) -> bool {
        (0..self.0.len()).any(|start| Cursor(&self.0[start..]).sees(choices))
    }

    /// Fails if any token is left.
    pub(crate) fn end(self) -> Option<()> {
        self.0.is_empty().then_some(())
    }

    pub(crate) fn symbol(&mut self, symbol: char) -> bool {
        let is = self.0.first() == Some(&Token::Symbol(symbol));
        self.0 = &self.0[usize::from(is)..];
        is
    }

    pub(crate) fn name(&mut self) -> Option<&'a str> {
        let name = self.0.first()?.name()?;
        self.0 = &self.0[1..];
        Some(name)
    }

    /// Consumes a name with up to two qualifiers, which MySQL 5.7 allows for columns and indexes,
    /// and returns its last part.
    pub(crate) fn unqualified(&mut self) -> Option<&'a str> {
        self.symbol('.');
        let mut name = self.name()?;
        while self.symbol('.') {
            name = self.name()?;
        }
        Some(name)
    }

    /// Consumes the name of a table. `database` is the default.
    pub(crate) fn table(&mut self, database: &str) -> Option<Name> {
        self.symbol('.');
        let first = self.name()?.to_owned();
        match self.symbol('.') {
            true => Some((first, self.name()?.to_owned())),
            false => Some((database.to_owned(), first)),
        }
    }

    /// Consumes MariaDB's lock timeout, which may follow the name of a table.
    pub(crate) fn lock_timeout(&mut self) {
        if self.take("WAIT") {
            self.length();
        }
        self.take("NOWAIT");
    }

    /// Consumes a length. The server ignores its fraction.
    pub(crate) fn length(&mut self) -> Option<u32> {
        let Token::Number(number) = self.0.split_off_first()? else {
            return None;
        };
        number.split('.').next()?.parse().ok()
    }

    /// Consumes the value of an option: an optional `=`, then a name or a literal.
    pub(crate) fn value(&mut self) -> Option<&'a Token<'a>> {
        self.symbol('=');
        let value = self.0.split_off_first()?;
        (!matches!(value, Token::Symbol(_) | Token::Unterminated)).then_some(value)
    }

    /// Consumes a parenthesized group and returns its content. An unclosed group leaves the cursor
    /// at a token that no rule accepts.
    pub(crate) fn group(&mut self) -> Option<Cursor<'a>> {
        self.symbol('(').then_some(())?;
        let mut depth = 1;
        let tokens = std::mem::replace(&mut self.0, &[Token::Unterminated]);
        let end = tokens.iter().position(|token| {
            depth +=
                i32::from(*token == Token::Symbol('(')) - i32::from(*token == Token::Symbol(')'));
            depth == 0
        })?;
        self.0 = &tokens[end + 1..];
        Some(Cursor(&tokens[..end]))
    }

    /// Skips a token or a group; false at the end.
    pub(crate) fn pass(&mut self) -> bool {
        self.group().is_some() || self.0.split_off_first().is_some()
    }

    /// Advances past these keywords, ignoring parenthesized groups; false if they are not found.
    pub(crate) fn seek(&mut self, keywords: &str) -> bool {
        while !self.take(keywords) {
            if !self.pass() {
                return false;
            }
        }
        true
    }

    /// Splits the tokens at top-level commas.
    pub(crate) fn list(mut self) -> impl Iterator<Item = Cursor<'a>> {
        iter::from_fn(move || {
            let all = self.0;
            all.first()?;
            while self.0.first() != Some(&Token::Symbol(',')) && self.pass() {}
            let part = Cursor(&all[..all.len() - self.0.len()]);
            self.symbol(',');
            Some(part)
        })
    }
}
