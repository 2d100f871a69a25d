//! Converts strings from any MySQL character set to UTF-8.

mod mapping;

use std::borrow::Cow;

use kingbus_binlog::event::charset;

use self::mapping::Mapping;

/// The encoding of a column's strings.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Charset {
    /// Binary data, not text.
    Binary,
    Utf8mb3,
    Utf8,
    Ucs2,
    Utf16,
    Utf16Le,
    Utf32,
    Mapped(&'static Mapping),
    Unknown,
}

impl Charset {
    /// Whether ASCII text has the same bytes in this character set.
    pub fn extends_ascii(self) -> bool {
        matches!(self.name(), "utf8mb4" | "windows-1252" | "ascii")
    }

    /// Returns the character set of a collation ID.
    pub fn of_collation(number: u64) -> Charset {
        let found = u32::try_from(number).ok().and_then(charset);
        Charset::named(found.unwrap_or_default())
    }

    /// Looks up a character set by its MySQL name.
    pub fn named(name: &str) -> Charset {
        match name {
            "binary" => Charset::Binary,
            "utf8" | "utf8mb3" => Charset::Utf8mb3,
            "utf8mb4" => Charset::Utf8,
            "ucs2" => Charset::Ucs2,
            "utf16" => Charset::Utf16,
            "utf16le" => Charset::Utf16Le,
            "utf32" => Charset::Utf32,
            _ => Mapping::named(name).map_or(Charset::Unknown, Charset::Mapped),
        }
    }

    /// Returns the encoding name that is reported for a base64 value.
    pub fn name(self) -> &'static str {
        match self {
            Charset::Binary => "binary",
            Charset::Utf8mb3 | Charset::Utf8 => "utf8mb4",
            Charset::Ucs2 | Charset::Utf16 => "UTF-16BE",
            Charset::Utf16Le => "UTF-16LE",
            Charset::Utf32 => "utf32",
            Charset::Mapped(mapping) => match mapping.name {
                "latin1" => "windows-1252",
                "sjis" | "cp932" => "Shift_JIS",
                "ujis" | "eucjpms" => "EUC-JP",
                "euckr" => "EUC-KR",
                "gb2312" | "gbk" => "GBK",
                "big5" => "Big5",
                name => name,
            },
            Charset::Unknown => "unknown",
        }
    }

    /// Returns the name under which a server reads these bytes as the same text.
    pub fn sql_name(self) -> Option<&'static str> {
        Some(match self {
            Charset::Utf8mb3 | Charset::Utf8 => "utf8mb4",
            Charset::Ucs2 => "ucs2",
            Charset::Utf16 => "utf16",
            Charset::Utf16Le => "utf16le",
            Charset::Utf32 => "utf32",
            Charset::Mapped(mapping) => mapping.name,
            Charset::Binary | Charset::Unknown => return None,
        })
    }

    /// Returns the length of the longest character.
    pub fn char_bytes_max(self) -> Option<u8> {
        Some(match self {
            Charset::Binary => 1,
            Charset::Ucs2 => 2,
            Charset::Utf8mb3 => 3,
            Charset::Utf8 | Charset::Utf16 | Charset::Utf16Le | Charset::Utf32 => 4,
            Charset::Mapped(mapping) => mapping.char_bytes_max,
            Charset::Unknown => return None,
        })
    }

    /// Converts a string, unless it has bytes without a Unicode equivalent.
    pub fn decode(self, bytes: &[u8]) -> Option<Cow<'_, str>> {
        let utf16 = |unit| {
            char::decode_utf16(units(bytes, unit)?)
                .map(Result::ok)
                .collect()
        };
        match self {
            Charset::Utf8mb3 | Charset::Utf8 => str::from_utf8(bytes).ok().map(Cow::Borrowed),
            Charset::Ucs2 => units(bytes, |unit| {
                char::from_u32(u16::from_be_bytes(unit).into())
            })?
            .collect(),
            Charset::Utf16 => utf16(u16::from_be_bytes),
            Charset::Utf16Le => utf16(u16::from_le_bytes),
            Charset::Utf32 => units(bytes, u32::from_be_bytes)?
                .map(char::from_u32)
                .collect(),
            Charset::Mapped(mapping) => mapping.decode(bytes, None),
            Charset::Binary | Charset::Unknown => None,
        }
    }

    /// Converts a member of an ENUM or SET. Binary members are read as UTF-8.
    pub fn member(self, bytes: &[u8]) -> Option<String> {
        let charset = match self {
            Charset::Binary => Charset::Utf8,
            // A server can store a four-byte character in such a member, and then shows it as `????`.
            Charset::Utf8mb3 if bytes.iter().any(|byte| *byte >= 0xf0) => return None,
            _ => self,
        };
        charset.decode(bytes).map(Cow::into_owned)
    }

    /// Converts SQL text. The result contains U+FFFD if any bytes are invalid.
    pub fn text(self, bytes: &[u8]) -> String {
        let text = match self {
            Charset::Mapped(mapping) => mapping.decode(bytes, Some(char::REPLACEMENT_CHARACTER)),
            Charset::Ucs2 | Charset::Utf16 | Charset::Utf16Le | Charset::Utf32 => {
                self.decode(bytes)
            }
            Charset::Utf8mb3 | Charset::Utf8 | Charset::Binary | Charset::Unknown => {
                Some(String::from_utf8_lossy(bytes))
            }
        };
        text.map_or_else(|| char::REPLACEMENT_CHARACTER.into(), Cow::into_owned)
    }
}

/// Splits a string into code units, unless the last one is incomplete.
fn units<const N: usize, T>(
    bytes: &[u8],
    unit: fn([u8; N]) -> T,
) -> Option<impl Iterator<Item = T>> {
    let (units, rest) = bytes.as_chunks();
    rest.is_empty().then(|| units.iter().copied().map(unit))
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
            assert_eq!(
                Charset::of_collation(collation).decode(bytes).as_deref(),
                Some(text)
            );
        }
    }

    #[test]
    fn member_with_a_four_byte_character_is_unknown_in_utf8mb3() {
        assert_eq!(Charset::Utf8mb3.member("🐢".as_bytes()), None);
        assert_eq!(Charset::Utf8.member("🐢".as_bytes()).as_deref(), Some("🐢"));
    }

    #[test]
    fn unmapped_and_incomplete_characters_are_not_converted() {
        let cases: [(&str, &[u8]); 10] = [
            ("binary", b"a"),
            ("no such name", b"a"),
            ("utf8mb4", b"\xff"),
            ("ascii", "é".as_bytes()),
            ("swe7", b"\x7fa"),
            ("sjis", b"a\x93"),
            ("ujis", b"\x8f\xb0"),
            ("gb18030", b"\xfe\x39\xfe\x39"),
            ("ucs2", b"\xd8\x3d\xdc\x22"),
            ("utf16", b"\0a\0"),
        ];
        for (name, bytes) in cases {
            assert_eq!(Charset::named(name).decode(bytes), None, "{name}");
        }
        assert_eq!(Charset::named("sjis").text(b"\x81\x60\x93'"), "〜\u{fffd}'");
    }
}
