//! Derives the members of an ENUM or SET as the server stores them, which is not always as they
//! were typed. `None` means that they cannot be determined.

use std::collections::BTreeSet;

use kingbus_base::sql::{Dialect, Lexer, Token};

use super::charsets::{char_bytes_max, char_bytes_min, encodes_as_ascii, is_utf8};
use super::statement::sql_mode::NO_BACKSLASH_ESCAPES;
use super::statement::{Author, Statement};
use crate::charset::Charset;

/// Returns the strings in a column's type, which are the members of an ENUM or SET.
pub fn string_literals(column_type: &str) -> impl Iterator<Item = String> {
    Lexer::new(column_type, Dialect::default()).filter_map(|token| match token {
        Token::Text(text) => Some(text),
        Token::Bytes(bytes) => Some(String::from_utf8_lossy(&bytes).into_owned()),
        _ => None,
    })
}

/// Escapes a string as `SHOW CREATE TABLE` does.
pub fn escape_as_shown(text: &str) -> String {
    let escapes = [
        ('\\', r"\\"),
        ('\'', "''"),
        ('\0', r"\0"),
        ('\n', r"\n"),
        ('\r', r"\r"),
    ];
    escapes.iter().fold(text.to_owned(), |text, (c, escaped)| {
        text.replace(*c, escaped)
    })
}

/// Returns the members that these literals define in a column with this character set.
pub(crate) fn stored(
    literals: &[&Token<'_>],
    charset: Option<&str>,
    statement: &Statement<'_>,
) -> Option<Vec<String>> {
    let members = match statement.author {
        Author::Client => typed(literals, charset, statement)?,
        Author::Server => shown(literals, charset, statement)?,
        Author::Either => {
            let members = shown(literals, charset, statement)?;
            let is_ambiguous = |member: &String| {
                statement.sql_mode & NO_BACKSLASH_ESCAPES != 0 && member.contains('\\')
                    || !statement.client_charset.is_none_or(is_utf8) && !member.is_ascii()
            };
            typed(literals, charset, statement)
                .filter(|typed| *typed == members && !members.iter().any(is_ambiguous))?
        }
    };
    Some(members)
}

/// Whether members keep their meaning in `CONVERT TO CHARACTER SET`, which does not convert them.
pub(crate) fn survive_conversion(members: &[String], from: &str, to: &str) -> bool {
    let mut chars = members.iter().flat_map(|member| member.chars());
    from == to
        || match is_utf8(from) && is_utf8(to) {
            true => chars.all(is_in_bmp),
            // The server prints a member that is shorter than one character as empty.
            false if char_bytes_min(from) > 1 => false,
            // It prints invalid bytes as question marks. latin1 has none.
            false if from != "latin1" && chars.clone().any(|c| c == '?') => false,
            false => chars.all(|c| encodes_as_ascii(from, c) && encodes_as_ascii(to, c)),
        }
}

/// Whether these members can have become `shown` when the server printed them.
pub(crate) fn are_shown_as(members: &[String], shown: &[String]) -> bool {
    let is_lost = |c| c == '?' || !is_in_bmp(c);
    members.len() == shown.len()
        && members
            .iter()
            .zip(shown)
            .all(|(member, shown)| member == shown || member.replace(is_lost, "\u{fffd}") == *shown)
}

/// Reads members that the server has printed. It prints `?` for what utf8mb3 cannot represent.
fn shown(
    literals: &[&Token<'_>],
    charset: Option<&str>,
    statement: &Statement<'_>,
) -> Option<Vec<String>> {
    // MariaDB can store a four-byte character in utf8mb3, and prints `?` for each byte.
    let may_be_invalid = statement.flavor.is_mariadb() && charset.is_some_and(is_utf8);
    let is_lossy = charset.is_none_or(|name| name == "binary" || char_bytes_max(name) == Some(4));
    let member = |literal: &&Token<'_>| match literal {
        Token::Bytes(bytes) => Some(decode(bytes, charset?)),
        Token::Text(text) if may_be_invalid && text.contains("????") => {
            Some(text.replace('?', "\u{fffd}"))
        }
        _ => literal
            .name()
            .map(|text| text.replace('?', if is_lossy { "\u{fffd}" } else { "?" })),
    };
    literals.iter().map(member).collect()
}

/// Converts strings to the connection's character set, and then to the column's.
fn typed(
    literals: &[&Token<'_>],
    charset: Option<&str>,
    statement: &Statement<'_>,
) -> Option<Vec<String>> {
    let Some(charset) = charset else {
        // The members are known if character sets of all kinds agree on them.
        let [wide, narrow, binary] =
            ["utf32", "ascii", "binary"].map(|name| typed(literals, Some(name), statement));
        return wide.filter(|wide| narrow.as_ref() == Some(wide) && narrow == binary);
    };
    let path = [
        statement.client_charset,
        statement.connection_charset,
        Some(charset),
    ];
    let path = path.map(|name| name.unwrap_or("utf8mb4"));
    let [mut connection, mut column] = [path[1], charset].map(Repertoire::new);
    let mut convert = |c: char| {
        if path.contains(&"binary") {
            // The bytes are copied.
            let keeps = |name| match c.is_ascii() {
                true => encodes_as_ascii(name, c),
                false => matches!(name, "binary" | "utf8mb4") || is_utf8(name) && is_in_bmp(c),
            };
            return path.into_iter().all(keeps).then_some(c);
        }
        (is_in_bmp(c) || char_bytes_max(path[0]) == Some(4)).then_some(())?;
        column.convert(connection.convert(c)?)
    };
    let member = |literal: &&Token<'_>| {
        let mut member = match literal {
            Token::Bytes(bytes) => decode(bytes, charset),
            _ => literal
                .name()?
                .chars()
                .map(&mut convert)
                .collect::<Option<_>>()?,
        };
        if charset != "binary" {
            member.truncate(member.trim_end_matches(' ').len());
        }
        Some(member)
    };
    literals.iter().map(member).collect()
}

/// Decodes a hexadecimal or bit literal, which the server pads to whole characters.
fn decode(bytes: &[u8], charset: &str) -> String {
    let padding = bytes.len().next_multiple_of(char_bytes_min(charset)) - bytes.len();
    let charset = Charset::named(charset);
    let text = charset.text(&[&vec![0; padding], bytes].concat());
    text.replace(|c| charset == Charset::Utf8mb3 && !is_in_bmp(c), "\u{fffd}")
}

pub(crate) fn is_in_bmp(c: char) -> bool {
    c.len_utf16() == 1
}

/// The characters of a character set.
struct Repertoire<'a> {
    charset: &'a str,
    /// Those of one or two bytes, listed on first use.
    listed: Option<BTreeSet<char>>,
}

impl Repertoire<'_> {
    fn new(charset: &str) -> Repertoire<'_> {
        Repertoire {
            charset,
            listed: None,
        }
    }

    /// Returns what a character becomes in this character set.
    fn convert(&mut self, c: char) -> Option<char> {
        let is_included = match self.charset {
            _ if c == char::REPLACEMENT_CHARACTER => return None,
            name if c.is_ascii() && name != "swe7" => true,
            "utf8mb4" | "utf16" | "utf16le" | "utf32" | "gb18030" => true,
            "utf8" | "utf8mb3" | "ucs2" => is_in_bmp(c),
            name => {
                let is_single_byte = char_bytes_max(name)? == 1;
                let listed = self
                    .listed
                    .get_or_insert_with(|| list(name, is_single_byte));
                // A multibyte character set may substitute a similar character.
                Some(listed.contains(&c)).filter(|is_listed| *is_listed || is_single_byte)?
            }
        };
        Some(if is_included { c } else { '?' })
    }
}

fn list(charset: &str, is_single_byte: bool) -> BTreeSet<char> {
    let charset = Charset::named(charset);
    let singles = (0..=u8::MAX).map(|byte| charset.text(&[byte]));
    let pairs = (0x8140..=0xfefe_u16).take_while(|_| !is_single_byte);
    let pairs = pairs.map(|pair| charset.text(&pair.to_be_bytes()));
    singles
        .chain(pairs)
        .filter_map(|text| text.chars().next())
        .collect()
}
