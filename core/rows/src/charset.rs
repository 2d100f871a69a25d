//! Converts strings from any MySQL character set to UTF-8.

use encoding_rs::Encoding;
use kingbus_binlog::event::collation;

use super::text::{put_base64_digits, put_escaped};

/// MySQL's single-byte character sets: a name, then for each byte the four hex digits of the code
/// point that MySQL 9.7 converts it to, or `----` if unmapped.
const SINGLE_BYTES: &str = include_str!("charsets.txt");

/// The encoding of a column's strings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Charset {
    /// Binary data, not text.
    Binary,
    /// UTF-8, or ASCII.
    Utf8,
    /// UTF-32, most significant byte first.
    Utf32,
    /// An encoding that `encoding_rs` supports.
    Known(&'static Encoding),
    /// A line of [`SINGLE_BYTES`].
    Table(&'static str, &'static str),
    Unknown,
}

impl Charset {
    /// Returns the character set of a collation ID.
    pub(super) fn of_collation(number: u64) -> Charset {
        let found = u32::try_from(number).ok().and_then(collation);
        Charset::named(found.map_or("", |(name, _)| name))
    }

    /// Looks up a character set by its MySQL name.
    pub(super) fn named(name: &str) -> Charset {
        let mut tables = SINGLE_BYTES.lines().filter_map(|line| line.split_once(' '));
        if let Some((name, table)) = tables.find(|(known, _)| *known == name) {
            return Charset::Table(name, table);
        }
        Charset::Known(match name {
            "binary" => return Charset::Binary,
            "ascii" | "utf8" | "utf8mb3" | "utf8mb4" => return Charset::Utf8,
            "utf32" => return Charset::Utf32,
            // MySQL's latin1 is Windows-1252.
            "latin1" => encoding_rs::WINDOWS_1252,
            "sjis" | "cp932" => encoding_rs::SHIFT_JIS,
            "ujis" | "eucjpms" => encoding_rs::EUC_JP,
            "euckr" => encoding_rs::EUC_KR,
            "gb2312" | "gbk" => encoding_rs::GBK,
            "gb18030" => encoding_rs::GB18030,
            "big5" => encoding_rs::BIG5,
            "ucs2" | "utf16" => encoding_rs::UTF_16BE,
            "utf16le" => encoding_rs::UTF_16LE,
            _ => return Charset::Unknown,
        })
    }

    /// Returns the encoding name that is reported for a base64 value.
    pub(super) fn name(self) -> &'static str {
        match self {
            Charset::Binary => "binary",
            Charset::Utf8 => "utf8mb4",
            Charset::Utf32 => "utf32",
            Charset::Known(encoding) => encoding.name(),
            Charset::Table(name, _) => name,
            Charset::Unknown => "unknown",
        }
    }

    /// Appends a string without quotes. Returns false if it is invalid in this character set and
    /// was written as base64.
    pub(super) fn put(self, out: &mut Vec<u8>, bytes: &[u8]) -> bool {
        let text = match self {
            Charset::Utf8 => std::str::from_utf8(bytes).ok().map(Into::into),
            Charset::Utf32 => utf32(bytes).map(Into::into),
            Charset::Known(encoding) => {
                encoding.decode_without_bom_handling_and_without_replacement(bytes)
            }
            Charset::Table(_, table) => by_table(table, bytes)
                .collect::<Option<String>>()
                .map(Into::into),
            Charset::Binary | Charset::Unknown => None,
        };
        match &text {
            Some(text) => put_escaped(out, text),
            None => put_base64_digits(out, bytes),
        }
        text.is_some()
    }

    /// Decodes a string from column metadata, such as an ENUM value.
    pub(super) fn text(self, bytes: &[u8]) -> String {
        match self {
            Charset::Utf32 => utf32(bytes).unwrap_or_default(),
            Charset::Known(encoding) => encoding.decode_without_bom_handling(bytes).0.into_owned(),
            Charset::Table(_, table) => by_table(table, bytes)
                .map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER))
                .collect(),
            Charset::Utf8 | Charset::Binary | Charset::Unknown => {
                String::from_utf8_lossy(bytes).into_owned()
            }
        }
    }
}

fn by_table(table: &str, bytes: &[u8]) -> impl Iterator<Item = Option<char>> {
    bytes.iter().map(|byte| {
        let digits = &table[4 * usize::from(*byte)..][..4];
        char::from_u32(u32::from_str_radix(digits, 16).ok()?)
    })
}

fn utf32(bytes: &[u8]) -> Option<String> {
    let (units, []) = bytes.as_chunks::<4>() else {
        return None;
    };
    let units = units.iter().map(|unit| u32::from_be_bytes(*unit));
    units.map(char::from_u32).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_of_many_character_sets_come_out_as_utf_8() {
        let cases: [(u64, &[u8], &str); 9] = [
            (8, b"caf\xe9 \x80", "café €"),
            (33, "żółw".as_bytes(), "żółw"),
            (51, b"\xcf\xf0\xe8", "При"),
            (7, b"\xf0\xd2\xc9", "При"),
            (28, b"\xc4\xe3", "你"),
            (13, b"\x93\xfa", "日"),
            (35, &[0x20, 0xac], "€"),
            (60, &[0, 1, 0xf4, 0x22], "🐢"),
            (56, &[0xac, 0x20], "€"),
        ];
        for (collation, bytes, text) in cases {
            let mut out = Vec::new();
            let charset = Charset::of_collation(collation);
            assert!(charset.put(&mut out, bytes), "{charset:?}");
            assert_eq!(String::from_utf8(out).expect("text"), text);
        }
    }

    #[test]
    fn what_is_no_text_is_written_as_base64() {
        for (collation, name) in [
            (63, "binary"),
            (45, "utf8mb4"),
            (10, "swe7"),
            (9_999, "unknown"),
        ] {
            let mut out = Vec::new();
            let charset = Charset::of_collation(collation);
            assert!(!charset.put(&mut out, b"\xff\x00"));
            assert_eq!((&*out, charset.name()), (&b"/wA="[..], name));
        }
    }
}
