//! Tokenizes a statement that a MySQL server has already accepted.

use super::statement::sql_mode::{ANSI_QUOTES, NO_BACKSLASH_ESCAPES};

/// A token of a statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Token<'a> {
    /// A keyword or an unquoted identifier.
    Word(&'a str),
    /// An identifier that cannot be a keyword.
    Name(String),
    /// A string.
    Text(String),
    /// A decimal number without its sign.
    Number(&'a str),
    /// A hexadecimal or bit literal.
    Bytes(Vec<u8>),
    Symbol(char),
    /// A string or comment that does not end. No grammar rule accepts it.
    Unterminated,
}

impl Token<'_> {
    /// Whether it is this keyword.
    pub(crate) fn is(&self, keyword: &str) -> bool {
        matches!(self, Token::Word(word) if word.eq_ignore_ascii_case(keyword))
    }

    /// Returns the text of an identifier or a string.
    pub fn name(&self) -> Option<&str> {
        match self {
            Token::Word(name) => Some(name),
            Token::Name(name) | Token::Text(name) => Some(name),
            Token::Number(_) | Token::Bytes(_) | Token::Symbol(_) | Token::Unterminated => None,
        }
    }
}

/// Returns the strings in a column's type, which are the members of an ENUM or SET.
pub fn string_literals(column_type: &str) -> impl Iterator<Item = String> {
    Tokens::new(column_type, 0, false).filter_map(|token| match token {
        Token::Text(text) => Some(text),
        Token::Bytes(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        _ => None,
    })
}

/// The tokens of a statement, without comments. The content of `/*! .. */` is treated as SQL: the
/// server removes the `!` from those it skipped before it writes the statement to the binlog.
#[derive(Clone)]
pub(crate) struct Tokens<'a> {
    /// Whether `/*M! .. */` is SQL too.
    pub(crate) is_mariadb: bool,
    text: &'a str,
    rest: &'a str,
    sql_mode: u64,
    /// U+00A0 is white space in single-byte character sets, and a letter in the others.
    is_nbsp_space: bool,
    is_in_version_comment: bool,
}

impl<'a> Iterator for Tokens<'a> {
    type Item = Token<'a>;

    fn next(&mut self) -> Option<Token<'a>> {
        let token = match self.skip_comments() {
            Some(()) => self.token(self.rest.chars().next()?),
            None => None,
        };
        token.or_else(|| {
            self.rest = "";
            Some(Token::Unterminated)
        })
    }
}

impl<'a> Tokens<'a> {
    pub(crate) fn new(text: &'a str, sql_mode: u64, is_nbsp_space: bool) -> Tokens<'a> {
        Tokens {
            text,
            rest: text,
            sql_mode,
            is_mariadb: false,
            is_nbsp_space,
            is_in_version_comment: false,
        }
    }

    fn token(&mut self, first: char) -> Option<Token<'a>> {
        let word = self.rest.split(|c| !self.is_letter(c)).next()?;
        // In `db.1e3`, neither the dot nor what follows it starts a number.
        let before = &self.text[..self.text.len() - self.rest.len()];
        let is_qualified = match first {
            '.' => before.ends_with(|c| self.is_letter(c)),
            _ => before.ends_with('.'),
        };
        if !is_qualified && let Some(literal) = self.literal(word) {
            return Some(literal);
        }
        if !word.is_empty() {
            self.advance(word.len());
            // Even a reserved word is an identifier in `a.b`.
            let after_dot = self.rest.strip_prefix('.').unwrap_or_default();
            let is_qualifier = after_dot.starts_with(|c| self.is_letter(c));
            return Some(match is_qualified || is_qualifier {
                true => Token::Name(word.to_owned()),
                false => Token::Word(word),
            });
        }
        self.advance(first.len_utf8());
        let escapes = self.sql_mode & NO_BACKSLASH_ESCAPES == 0;
        match (first, self.sql_mode & ANSI_QUOTES != 0) {
            ('`', _) | ('"', true) => quoted(&mut self.rest, first, false).map(Token::Name),
            ('"' | '\'', _) => quoted(&mut self.rest, first, escapes).map(Token::Text),
            _ => Some(Token::Symbol(first)),
        }
    }

    /// Reads a number, or a hexadecimal or bit literal. `word` is the run of letters that is next.
    fn literal(&mut self, word: &str) -> Option<Token<'a>> {
        let (base, digits, len) = match self.rest.as_bytes() {
            [b'0', base @ (b'x' | b'b'), ..] if word.len() > 2 => (base, &word[2..], word.len()),
            [base @ (b'x' | b'X' | b'b' | b'B'), b'\'', ..] => {
                let (digits, _) = self.rest[2..].split_once('\'')?;
                (base, digits, digits.len() + 3)
            }
            _ => {
                let len = number_len(self.rest)?;
                let is_identifier = len == digits_len(word) && len < word.len();
                return (!is_identifier).then(|| Token::Number(self.advance(len)));
            }
        };
        let (radix, per_byte) = if base.eq_ignore_ascii_case(&b'x') {
            (16, 2)
        } else {
            (2, 8)
        };
        let bytes = digits.as_bytes().rchunks(per_byte).rev();
        let bytes = bytes.map(|byte| u8::from_str_radix(str::from_utf8(byte).ok()?, radix).ok());
        let bytes = bytes.collect::<Option<_>>()?;
        self.advance(len);
        Some(Token::Bytes(bytes))
    }

    fn skip_comments(&mut self) -> Option<()> {
        loop {
            let rest = self.rest.trim_start_matches(|c| self.is_space(c));
            self.rest = match rest.as_bytes() {
                [b'/', b'*', b'!', ..] => {
                    self.is_in_version_comment = true;
                    match digits_len(&rest[3..]) {
                        6 if rest[9..].starts_with(|c| self.is_space(c)) => &rest[9..],
                        5.. => &rest[8..],
                        _ => &rest[3..],
                    }
                }
                [b'/', b'*', b'M', b'!', ..] if self.is_mariadb => {
                    self.is_in_version_comment = true;
                    rest[4..].trim_start_matches(|c: char| c.is_ascii_digit())
                }
                [b'/', b'*', ..] => rest[2..].split_once("*/")?.1,
                [b'*', b'/', ..] if self.is_in_version_comment => {
                    self.is_in_version_comment = false;
                    &rest[2..]
                }
                [b'#', ..] | [b'-', b'-'] | [b'-', b'-', 0..=b' ' | 0x7f, ..] => {
                    rest.split_once('\n').map_or("", |(_, next_line)| next_line)
                }
                _ => {
                    self.rest = rest;
                    return Some(());
                }
            };
        }
    }

    fn advance(&mut self, len: usize) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(len);
        taken
    }

    fn is_space(&self, c: char) -> bool {
        matches!(c, ' ' | '\t'..='\r') || c == '\u{a0}' && self.is_nbsp_space
    }

    fn is_letter(&self, c: char) -> bool {
        c.is_ascii_alphanumeric() || c == '_' || c == '$' || !c.is_ascii() && !self.is_space(c)
    }
}

fn digits_len(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_digit).count()
}

/// Returns the length of the number at the start of the text, such as `1`, `.5` or `1.e-3`.
fn number_len(text: &str) -> Option<usize> {
    let mut len = digits_len(text);
    if let Some(fraction) = text[len..].strip_prefix('.') {
        len += 1 + digits_len(fraction);
    }
    if matches!(&text[..len], "" | ".") {
        return None;
    }
    let exponent = match text.as_bytes()[len..] {
        [b'e' | b'E', b'0'..=b'9', ..] => len + 1,
        [b'e' | b'E', b'+' | b'-', b'0'..=b'9', ..] => len + 2,
        _ => return Some(len),
    };
    Some(exponent + digits_len(&text[exponent..]))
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
