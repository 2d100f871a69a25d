//! The tokens of a statement that a server has accepted.

use std::iter;

/// Bits of `sql_mode`.
const ANSI_QUOTES: u64 = 1 << 2;
const NO_BACKSLASH_ESCAPES: u64 = 1 << 20;

/// A piece of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Token<'a> {
    /// A keyword, a name without quotes, or a number.
    Word(&'a str),
    /// A name in quotes.
    Name(String),
    /// A string.
    Text(String),
    Symbol(char),
}

impl Token<'_> {
    /// Whether it is this keyword.
    pub(crate) fn is(&self, keyword: &str) -> bool {
        matches!(self, Token::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    /// What it names.
    pub(crate) fn name(&self) -> Option<&str> {
        match self {
            Token::Word(name) => Some(name),
            Token::Name(name) | Token::Text(name) => Some(name),
            Token::Symbol(_) => None,
        }
    }
}

/// All of them, without comments. What stands in `/*! .. */` counts: a server takes the `!` out of those that
/// it passed over before it writes the statement into the binlog.
pub(crate) fn tokens(mut rest: &str, sql_mode: u64) -> impl Iterator<Item = Token<'_>> {
    let is_letter = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii();
    iter::from_fn(move || {
        rest = behind_comments(rest)?;
        let first = rest.chars().next()?;
        if is_letter(first) {
            let word;
            (word, rest) = rest.split_at(rest.find(|c| !is_letter(c)).unwrap_or(rest.len()));
            return Some(Token::Word(word));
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

fn behind_comments(mut rest: &str) -> Option<&str> {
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

/// Tokens that are still to be read.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cursor<'a>(pub(super) &'a [Token<'a>]);

impl<'a> Cursor<'a> {
    /// Takes these keywords, if they come next.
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

    /// Takes the first of these that comes next.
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

    /// What stands in the parentheses that come next. One that is never closed takes the rest.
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

    /// Passes over a token or a group. False: there is none.
    pub(super) fn pass(&mut self) -> bool {
        self.group().is_some() || self.0.split_off_first().is_some()
    }

    /// Goes behind these keywords, outside of parentheses. False: they do not come.
    pub(super) fn seek(&mut self, keywords: &str) -> bool {
        while !self.take(keywords) {
            if !self.pass() {
                return false;
            }
        }
        true
    }

    /// The parts between commas.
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

    /// The character set that comes next, by its name or by a collation.
    pub(super) fn charset(&mut self) -> Option<String> {
        self.take_any(&["CHARACTER SET", "CHAR SET", "CHARSET", "COLLATE"])
            .then_some(())?;
        self.symbol('=');
        Some(self.name()?.split('_').next()?.to_ascii_lowercase())
    }

    /// The character set among these options.
    pub(super) fn charset_option(mut self) -> Option<String> {
        loop {
            if let Some(charset) = self.charset() {
                return Some(charset);
            }
            self.pass().then_some(())?;
        }
    }
}
