//! Splits SQL text into tokens.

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
    pub fn is(&self, keyword: &str) -> bool {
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

/// The settings that decide how a statement is read.
#[derive(Clone, Copy, Debug, Default)]
pub struct Dialect {
    pub ansi_quotes: bool,
    pub no_backslash_escapes: bool,
    /// Whether `/*M! .. */` is SQL too.
    pub is_mariadb: bool,
    /// Whether all digits after `/*!` are the version. MySQL takes five, or six before white space.
    pub any_version_length: bool,
    pub non_ascii: NonAscii,
}

/// The meaning of unquoted characters outside ASCII.
#[derive(Clone, Copy, Debug, Default)]
pub enum NonAscii {
    /// All are letters, as in multi-byte character sets.
    #[default]
    Letters,
    /// U+00A0 is white space, as in single-byte character sets.
    LettersAndNbsp,
    /// Unicode's classes apply, so that an undecodable byte ends a word.
    Unicode,
}

/// The tokens of a statement, without comments. The content of `/*! .. */` is treated as SQL: the
/// server removes the `!` from those it skipped before it writes the statement to the binlog.
#[derive(Clone)]
pub struct Lexer<'a> {
    text: &'a str,
    rest: &'a str,
    dialect: Dialect,
    is_in_version_comment: bool,
}

impl<'a> Iterator for Lexer<'a> {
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

impl<'a> Lexer<'a> {
    pub fn new(text: &'a str, dialect: Dialect) -> Lexer<'a> {
        Lexer {
            text,
            rest: text,
            dialect,
            is_in_version_comment: false,
        }
    }

    /// Returns the offset of the first byte that has not been read.
    pub fn offset(&self) -> usize {
        self.text.len() - self.rest.len()
    }

    pub fn rest(&self) -> &'a str {
        self.rest
    }

    /// Reads characters for as long as they belong.
    pub fn run(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        self.advance(self.rest.find(|c| !belongs(c)).unwrap_or(self.rest.len()))
    }

    fn token(&mut self, first: char) -> Option<Token<'a>> {
        let word = self.rest.split(|c| !self.dialect.is_letter(c)).next()?;
        // In `db.1e3`, neither the dot nor what follows it starts a number.
        let before = &self.text[..self.offset()];
        let is_qualified = match first {
            '.' => before.ends_with(|c| self.dialect.is_letter(c)),
            _ => before.ends_with('.'),
        };
        if !is_qualified && let Some(literal) = self.literal(word) {
            return Some(literal);
        }
        if !word.is_empty() {
            self.advance(word.len());
            // Even a reserved word is an identifier in `a.b`.
            let after_dot = self.rest.strip_prefix('.').unwrap_or_default();
            let is_qualifier = after_dot.starts_with(|c| self.dialect.is_letter(c));
            return Some(match is_qualified || is_qualifier {
                true => Token::Name(word.to_owned()),
                false => Token::Word(word),
            });
        }
        self.advance(first.len_utf8());
        let escapes = !self.dialect.no_backslash_escapes;
        match (first, self.dialect.ansi_quotes) {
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

    /// Skips white space and comments. Returns `None` if a comment does not end.
    pub fn skip_comments(&mut self) -> Option<()> {
        loop {
            let rest = self.rest.trim_start_matches(|c| self.dialect.is_space(c));
            self.rest = match rest.as_bytes() {
                [b'/', b'*', b'!', ..] => {
                    self.is_in_version_comment = true;
                    match digits_len(&rest[3..]) {
                        len if self.dialect.any_version_length => &rest[3 + len..],
                        6 if rest[9..].starts_with(|c| self.dialect.is_space(c)) => &rest[9..],
                        5.. => &rest[8..],
                        _ => &rest[3..],
                    }
                }
                [b'/', b'*', b'M', b'!', ..] if self.dialect.is_mariadb => {
                    self.is_in_version_comment = true;
                    rest[4..].trim_start_matches(|c: char| c.is_ascii_digit())
                }
                [b'/', b'*', ..] => rest[2..].split_once("*/")?.1,
                [b'*', b'/', ..] if self.is_in_version_comment => {
                    self.is_in_version_comment = false;
                    &rest[2..]
                }
                _ if self.dialect.starts_line_comment(rest) => {
                    rest.split_once('\n').map_or("", |(_, next_line)| next_line)
                }
                _ => {
                    self.rest = rest;
                    return Some(());
                }
            };
        }
    }

    /// Reads this many bytes.
    pub fn advance(&mut self, len: usize) -> &'a str {
        let taken;
        (taken, self.rest) = self.rest.split_at(len);
        taken
    }
}

impl Dialect {
    /// Whether a character can be part of a keyword or an unquoted identifier.
    pub fn is_letter(self, c: char) -> bool {
        if c.is_ascii() {
            return c.is_ascii_alphanumeric() || c == '_' || c == '$';
        }
        match self.non_ascii {
            NonAscii::Letters | NonAscii::LettersAndNbsp => !self.is_space(c),
            NonAscii::Unicode => c.is_alphanumeric(),
        }
    }

    fn starts_line_comment(self, text: &str) -> bool {
        let is_separator = |c: char| c.is_ascii_control() || self.is_space(c);
        match text.strip_prefix("--") {
            Some(rest) => rest.chars().next().is_none_or(is_separator),
            None => text.starts_with('#'),
        }
    }

    fn is_space(self, c: char) -> bool {
        match self.non_ascii {
            NonAscii::Letters => matches!(c, ' ' | '\t'..='\r'),
            NonAscii::LettersAndNbsp => matches!(c, ' ' | '\t'..='\r' | '\u{a0}'),
            NonAscii::Unicode => c.is_whitespace(),
        }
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
