//! Reads the tokens of a client's statement, in which a variable is one token.

use kingbus_base::sql::{self, Dialect, Lexer, NonAscii};

/// A client's character set is not decoded, and its statement may be passed on to MySQL or MariaDB.
const DIALECT: Dialect = Dialect {
    ansi_quotes: false,
    no_backslash_escapes: false,
    is_mariadb: false,
    any_version_length: true,
    non_ascii: NonAscii::Unicode,
};

/// No supported statement has more tokens.
const TOKENS_MAX: usize = 512;

/// A token and its position in the text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sql) struct Token {
    pub(in crate::sql) kind: Kind,
    /// Its first byte.
    pub(in crate::sql) start: usize,
    /// One past its last byte.
    pub(in crate::sql) end: usize,
}

/// Kinds of tokens. Names are kept as written; compare them case-insensitively.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sql) enum Kind {
    /// A keyword or name.
    Word(String),
    /// A name in back-quotes.
    Quoted(String),
    /// A string in single or double quotes.
    Text(String),
    /// Digits, optionally with a decimal point.
    Number(String),
    /// `@name`.
    UserVariable(String),
    /// `@@name` or `@@scope.name`.
    SystemVariable(String),
    /// Anything else.
    Symbol(char),
}

/// Tokenizes a statement, dropping comments. The content of `/*! ... */` is treated as SQL, as in
/// MySQL.
///
/// On error (an unclosed quote, too many tokens), returns the offset.
pub(in crate::sql) fn tokens(sql: &str) -> Result<Vec<Token>, usize> {
    let mut lexer = Lexer::new(sql, DIALECT);
    let mut tokens = Vec::new();
    while let Some(token) = next_token(&mut lexer)? {
        if tokens.len() == TOKENS_MAX {
            return Err(token.start);
        }
        tokens.push(token);
    }
    Ok(tokens)
}

/// Returns the words and zeros of each statement of a request, in lower case and separated by spaces.
/// A long statement loses some in the middle.
pub(crate) fn keywords(sql: &str) -> impl Iterator<Item = String> {
    let mut lexer = Lexer::new(sql, DIALECT);
    let mut all = std::iter::from_fn(move || next_token(&mut lexer).ok()?)
        .map(|token| token.kind)
        .fuse()
        .peekable();
    std::iter::from_fn(move || {
        all.peek()?;
        let mut words = Vec::new();
        for kind in all.by_ref().take_while(|kind| *kind != Kind::Symbol(';')) {
            match kind {
                Kind::Word(word) | Kind::SystemVariable(word) => words.push(word.to_lowercase()),
                Kind::Quoted(name) => {
                    words.push(format!("`{}`", name.to_lowercase().replace(' ', "")))
                }
                Kind::Number(zero) if zero == "0" => words.push(zero),
                Kind::Text(_) | Kind::Number(_) | Kind::UserVariable(_) | Kind::Symbol(_) => {}
            }
            if words.len() > TOKENS_MAX {
                words.drain(TOKENS_MAX / 2..TOKENS_MAX * 3 / 4);
            }
        }
        Some(words.join(" "))
    })
}

/// Adds `LOCAL` to each `FLUSH` statement of a request, which keeps it out of the binlog.
pub(crate) fn with_local_flushes(sql: &str) -> String {
    let mut lexer = Lexer::new(sql, DIALECT);
    let mut out = String::new();
    let mut copied = 0;
    let mut is_first = true;
    let mut flush_end = None;
    loop {
        let Ok(Some(Token { kind, .. })) = next_token(&mut lexer) else {
            return out + &sql[copied..];
        };
        let is = |keyword| matches!(&kind, Kind::Word(word) if word.eq_ignore_ascii_case(keyword));
        if let Some(end) = flush_end.filter(|_| !is("local") && !is("no_write_to_binlog")) {
            out += &sql[copied..end];
            out += " LOCAL";
            copied = end;
        }
        flush_end = (is_first && is("flush")).then_some(lexer.offset());
        is_first = kind == Kind::Symbol(';');
    }
}

/// Returns the next token, or `None` at the end. The error is the offset of an unclosed quote.
fn next_token(lexer: &mut Lexer<'_>) -> Result<Option<Token>, usize> {
    // An unclosed comment ends the statement.
    let Some(first) = lexer
        .skip_comments()
        .and_then(|()| lexer.rest().chars().next())
    else {
        return Ok(None);
    };
    let start = lexer.offset();
    let kind = match first {
        '\'' | '"' => Kind::Text(quoted(lexer)?),
        '`' => Kind::Quoted(quoted(lexer)?),
        '@' => variable(lexer)?,
        '0'..='9' => Kind::Number(lexer.run(|c| c.is_ascii_digit() || c == '.').to_owned()),
        c if DIALECT.is_letter(c) => Kind::Word(lexer.run(|c| DIALECT.is_letter(c)).to_owned()),
        c => {
            lexer.advance(c.len_utf8());
            Kind::Symbol(c)
        }
    };
    let end = lexer.offset();
    Ok(Some(Token { kind, start, end }))
}

fn variable(lexer: &mut Lexer<'_>) -> Result<Kind, usize> {
    // The point separates a variable's scope.
    let is_in_name = |c| DIALECT.is_letter(c) || c == '.';
    lexer.advance(1);
    Ok(match lexer.rest().chars().next() {
        Some('@') => {
            lexer.advance(1);
            Kind::SystemVariable(lexer.run(is_in_name).to_owned())
        }
        Some('\'' | '"' | '`') => Kind::UserVariable(quoted(lexer)?),
        _ => Kind::UserVariable(lexer.run(is_in_name).to_owned()),
    })
}

fn quoted(lexer: &mut Lexer<'_>) -> Result<String, usize> {
    let start = lexer.offset();
    match lexer.next() {
        Some(sql::Token::Text(text) | sql::Token::Name(text)) => Ok(text),
        _ => Err(start),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(sql: &str) -> Vec<Kind> {
        tokens(sql)
            .expect("tokens")
            .into_iter()
            .map(|token| token.kind)
            .collect()
    }

    #[test]
    fn comments_and_white_space_are_skipped() {
        let word = |text: &str| Kind::Word(text.to_owned());
        let expected = vec![word("SELECT"), Kind::Number("1".to_owned())];
        for sql in [
            "SELECT 1",
            " \t\r\nSELECT\n1 ",
            "/* a */ SELECT /* b */ 1 -- c",
            "# a\nSELECT 1 --",
            "/*!40101 SELECT 1 */",
            "/*!SELECT*/ 1 /* open",
        ] {
            assert_eq!(kinds(sql), expected, "{sql}");
        }
    }

    #[test]
    fn keyword_is_found_after_any_version_or_an_undecodable_byte() {
        let found: Vec<_> = keywords("/*!100001SET*/ a; INTO\u{fffd}OUTFILE").collect();
        assert_eq!(found, ["set a", "into outfile"]);
    }

    #[test]
    fn quotes_are_resolved() {
        assert_eq!(
            kinds(r#"'it''s' "a\"b" '\n\\\Z\b' `x``y`"#),
            vec![
                Kind::Text("it's".to_owned()),
                Kind::Text("a\"b".to_owned()),
                Kind::Text("\n\\\x1a\x08".to_owned()),
                Kind::Quoted("x`y".to_owned()),
            ]
        );
        assert_eq!(tokens("SELECT 'open"), Err(7));
        assert_eq!(tokens(r"'\"), Err(0));
    }

    #[test]
    fn variables_are_one_token() {
        assert_eq!(
            kinds("@a @'b c' @@x @@GLOBAL.y"),
            vec![
                Kind::UserVariable("a".to_owned()),
                Kind::UserVariable("b c".to_owned()),
                Kind::SystemVariable("x".to_owned()),
                Kind::SystemVariable("GLOBAL.y".to_owned()),
            ]
        );
    }
}
