//! Facts about character sets and letter case that determine the result of DDL.

use crate::charset::Charset;

/// Returns the character set of a collation or character set name.
pub(crate) fn charset_of(name: &str) -> String {
    name.split('_').next().unwrap_or(name).to_ascii_lowercase()
}

/// Whether a collation of MariaDB applies to any Unicode character set, and so implies none.
pub(crate) fn is_generic_collation(name: &str) -> bool {
    charset_of(name) == "uca1400"
}

/// Returns the maximum length of a character.
pub(crate) fn char_bytes_max(charset: &str) -> Option<u32> {
    match charset {
        "utf8mb4" | "utf16" | "utf16le" | "utf32" | "gb18030" => Some(4),
        "utf8" | "utf8mb3" | "ujis" | "eucjpms" => Some(3),
        "ucs2" | "big5" | "cp932" | "euckr" | "gb2312" | "gbk" | "sjis" => Some(2),
        _ => (!matches!(Charset::named(charset), Charset::Unknown)).then_some(1),
    }
}

/// Returns the minimum length of a character.
pub(crate) fn char_bytes_min(charset: &str) -> usize {
    match charset {
        "utf32" => 4,
        "ucs2" | "utf16" | "utf16le" => 2,
        _ => 1,
    }
}

pub fn is_utf8(charset: &str) -> bool {
    matches!(charset, "utf8" | "utf8mb3" | "utf8mb4")
}

/// Whether the server encodes a character as in ASCII. In sjis, it gives a backslash two bytes.
pub(crate) fn encodes_as_ascii(charset: &str, c: char) -> bool {
    c.is_ascii()
        && char_bytes_min(charset) == 1
        && !matches!((charset, c), ("swe7", _) | ("sjis", '\\'))
}

/// Converts an identifier to lowercase as the server does.
pub fn fold_case(name: &str) -> String {
    name.chars().map(lowercase).collect()
}

/// Compares the names of columns, indexes or constraints.
pub(crate) fn is_same_name(one: &str, other: &str) -> bool {
    one.chars().map(lowercase).eq(other.chars().map(lowercase))
}

fn lowercase(c: char) -> char {
    match u32::from(c) {
        // These got their lowercase forms after the server's table was made.
        0x220
        | 0x23a..=0x37f
        | 0x3cf..=0x3d8
        | 0x3f4..=0x3ff
        | 0x48a
        | 0x4c0
        | 0x4c5
        | 0x4c9
        | 0x4cd
        | 0x4f6
        | 0x4fa..=0x52e
        | 0x10a0..=0x1cbf
        | 0x1e9e
        | 0x1efa..=0x1efe
        | 0x2132
        | 0x2183
        | 0x2c00..=0xff00 => c,
        _ => c.to_lowercase().next().unwrap_or(c),
    }
}
