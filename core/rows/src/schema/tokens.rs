//! Tokenizes a statement that a MySQL server has already accepted.

use std::iter;

/// Bits of `sql_mode`.
const ANSI_QUOTES: u64 = 1 << 2;
const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;

/// A token of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    /// A keyword, a name without quotes, or a number.
    ControlMessage(&'a str),
    /// A name in quotes.
    Name(String),
    /// A string.
    Text(String),
    Symbol(char),
}

impl Token<'_> {
    /// Whether it is this keyword.
    pub(crate) fn is(&self, keyword: &str) -> bool {
        matches!(self, Token::ControlMessage(word) if word.eq_ignore_ascii_case(keyword))
    }

    /// Returns the token as an identifier.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Token::ControlMessage(name) => Some(name),
            Token::Name(name) | Token::Text(name) => Some(name),
            Token::Symbol(_) => None,
        }
    }
}

/// Tokenizes a statement, dropping comments. The content of `/*! .. */` is treated as SQL: the
/// server removes the `!` from those it skipped before it writes the statement to the binlog.
pub(crate) fn tokens(mut rest: &str, sql_mode: u64) -> impl Iterator<Item = Token<'_>> {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii();
    iter::from_fn(move || {
        rest = skip_comments(rest)?;
        let first = rest.chars().next()?;
        if is_letter(first) {
            let word;
            (word, rest) = rest.split_at(rest.find(|c| !is_letter(c)).unwrap_or(rest.len()));
            return Some(Token::ControlMessage(word));
        }
        rest = &rest[1..];
        match first {
            '`' => quoted(&mut rest, first, false).map(Token::Name),
            '"' if sql_mode & ANSI_QUOTES != 0 => quoted(&mut rest, first, false).map(Token::Name),
            '"' | '\'' => {
                quoted(&mut rest, first, sql_mode & NO_BACKSLASH_ESCAPES == 0).map(Token::Text)
            }
            _ => Some(Token::Symbol(first)),
        }
    })
}

fn skip_comments(mut rest: &str) -> Option<&str> {
    loop {
        rest = rest.trim_ascii_start();
        rest = match rest.as_bytes() {
            [b'/', b'*', b'!', ..] => rest[3..].trim_start_matches(|c: char| c.is_ascii_digit()),
            [b'/', b'*', ..] => rest[2..].split_once("*/")?.1,
            [b'*', b'/', ..] => &rest[2..],
            [b'#', ..] | [b'-', b'-', 0..=b' ', ..] => rest.split_once('\n')?.1,
            _ => return Some(rest),
        };
    }
}

/// Reads up to the closing quote.
fn quoted(rest: &mut &str, quote: char, escapes: bool) -> Option<String> {
    let (mut text, mut chars) = (String::new(), rest.chars());
    loop {
        match chars.next()? {
            c if c == quote && chars.as_str().starts_with(quote) => text.extend(chars.next()),
            c if c == quote => break,
            '\\' if escapes => match chars.next()? {
                '0' => text.push('\0'),
                'b' => text.push('\x08'),
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                'Z' => text.push('\x1a'),
                c @ ('%' | '_') => text.extend(['\\', c]),
                c => text.push(c),
            },
            c => text.push(c),
        }
    }
    *rest = chars.as_str();
    Some(text)
}

/// A cursor over the remaining tokens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a>(pub(super) &'a [Token<'a>]);

impl<'a> Cursor<'a> {
    /// Consumes these keywords if they are next.
    pub(super) fn take(&mut self, keywords: &str) -> bool {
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
    pub(super) fn take_any(&mut self, choices: &[&str]) -> bool {
        choices.iter().any(|keywords| self.take(keywords))
    }

    pub(super) fn symbol(&mut self, symbol: char) -> bool {
        let is = self.0.first() == Some(&Token::Symbol(symbol));
        self.0 = &self.0[usize::from(is)..];
        is
    }

    pub(super) fn name(&mut self) -> Option<&'a str> {
        let name = self.0.first()?.name()?;
        self.0 = &self.0[1..];
        Some(name)
    }

    /// Consumes a parenthesized group and returns its content. An unclosed group extends to the
    /// end.
    pub(super) fn group(&mut self) -> Option<Cursor<'a>> {
        self.symbol('(').then_some(())?;
        let mut depth = 1;
        let end = self.0.iter().position(|token| {
            depth +=
                i32::from(*token == Token::Symbol('(')) - i32::from(*token == Token::Symbol(')'));
            depth == 0
        });
        let (inside, rest) = self.0.split_at(end.unwrap_or(self.0.len()));
        self.0 = rest.get(1..).unwrap_or_default();
        Some(Cursor(inside))
    }

    /// Skips a token or a group; false at the end.
    pub(super) fn pass(&mut self) -> bool {
        self.group().is_some() || self.0.split_off_first().is_some()
    }

    /// Advances past these keywords, ignoring parenthesized groups; false if they are not found.
    pub(super) fn seek(&mut self, keywords: &str) -> bool {
        while !self.take(keywords) {
            if !self.pass() {
                return false;
            }
        }
        true
    }

    /// Splits the tokens at top-level commas.
    pub(super) fn list(mut self) -> impl Iterator<Item = Cursor<'a>> {
        iter::from_fn(move || {
            let all = self.0;
            all.first()?;
            while self.0.first() != Some(&Token::Symbol(',')) && self.pass() {}
            let part = Cursor(&all[..all.len() - self.0.len()]);
            self.symbol(',');
            Some(part)
        })
    }

    /// Consumes a character set or collation clause, and returns the character set.
    pub(super) fn charset(&mut self) -> Option<String> {
        self.take_any(&["CHARACTER SET", "CHAR SET", "CHARSET", "COLLATE"])
            .then_some(())?;
        self.symbol('=');
        Some(self.name()?.split('_').next()?.to_ascii_lowercase())
    }

    /// Finds the character set among these options.
    pub(super) fn charset_option(mut self) -> Option<String> {
        loop {
            if let Some(charset) = self.charset() {
                return Some(charset);
            }
            self.pass().then_some(())?;
        }
    }
}
