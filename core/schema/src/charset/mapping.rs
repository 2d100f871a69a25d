//! Decodes MySQL's non-Unicode character sets with the server's own mappings, which differ from the
//! WHATWG encodings of the same names.
//!
//! `tests/e2e/changes/values/charsets.rs` generates `mappings.txt` from a real server. Each paragraph
//! starts with the name of a character set and its maximum bytes per character. Each further line has
//! a code, then the code points, or ranges of them, of that code and its successors, all in hex.
//!
//! | character | code |
//! |---|---|
//! | one or two bytes | the bytes, big-endian |
//! | three bytes, in `ujis` and `eucjpms` | [`LONG_CODES`] plus the two bytes after 0x8F |
//! | four bytes, in `gb18030` | [`LONG_CODES`] plus its ordinal among the four-byte sequences |

use std::borrow::Cow;
use std::fmt;
use std::sync::{LazyLock, OnceLock};

const LONG_CODES: usize = 0x1_0000;

/// The ordinal of U+10000 in `gb18030`. The supplementary planes follow in order, and are not listed.
const SUPPLEMENTARY_ORDINAL: usize = 189_000;

/// A surrogate, and therefore not a character.
const UNMAPPED: u16 = 0xd800;

static MAPPINGS: LazyLock<Vec<Mapping>> = LazyLock::new(|| {
    let paragraphs = include_str!("mappings.txt").split("\n\n");
    let mappings: Option<_> = paragraphs.map(Mapping::parse).collect();
    mappings.expect("mappings.txt is well-formed")
});

/// The mapping of one character set to Unicode.
pub struct Mapping {
    pub(super) name: &'static str,
    pub(super) char_bytes_max: u8,
    extends_ascii: bool,
    lines: &'static str,
    /// Indexed by code, and built on first use.
    code_points: OnceLock<Vec<u16>>,
}

impl Mapping {
    pub(super) fn named(name: &str) -> Option<&'static Mapping> {
        MAPPINGS.iter().find(|mapping| mapping.name == name)
    }

    /// Converts a string. A byte that starts no character yields `replacement`, or else None.
    pub(super) fn decode<'a>(
        &self,
        mut bytes: &'a [u8],
        replacement: Option<char>,
    ) -> Option<Cow<'a, str>> {
        if self.extends_ascii && bytes.is_ascii() {
            return str::from_utf8(bytes).ok().map(Cow::Borrowed);
        }
        let build = || code_points(self.lines).expect("mappings.txt is well-formed");
        let table = self.code_points.get_or_init(build);
        let mut text = String::with_capacity(bytes.len() * 3 / 2);
        while !bytes.is_empty() {
            let (character, len) = self.first(table, bytes).or(replacement.zip(Some(1)))?;
            text.push(character);
            bytes = &bytes[len..];
        }
        Some(text.into())
    }

    /// Returns the first character and its length in bytes.
    fn first(&self, table: &[u16], bytes: &[u8]) -> Option<(char, usize)> {
        let get = |code: usize| char::from_u32((*table.get(code)?).into());
        let pair = |high, low| usize::from(u16::from_be_bytes([high, low]));
        if let Some(character) = get((*bytes.first()?).into()) {
            return Some((character, 1));
        }
        match (self.char_bytes_max, bytes) {
            (3, &[0x8f, high, low, ..]) => Some((get(LONG_CODES + pair(high, low))?, 3)),
            (
                4,
                &[
                    a @ 0x81..=0xfe,
                    b @ 0x30..=0x39,
                    c @ 0x81..=0xfe,
                    d @ 0x30..=0x39,
                    ..,
                ],
            ) => {
                let [a, b, c, d] = [a - 0x81, b - 0x30, c - 0x81, d - 0x30].map(usize::from);
                let ordinal = ((a * 10 + b) * 126 + c) * 10 + d;
                let character = match ordinal.checked_sub(SUPPLEMENTARY_ORDINAL) {
                    Some(offset) => char::from_u32(0x1_0000 + offset as u32),
                    None => get(LONG_CODES + ordinal),
                };
                Some((character?, 4))
            }
            (_, &[high, low, ..]) => Some((get(pair(high, low))?, 2)),
            _ => None,
        }
    }

    fn parse(paragraph: &'static str) -> Option<Mapping> {
        let (heading, lines) = paragraph.split_once('\n')?;
        let (name, char_bytes_max) = heading.split_once(' ')?;
        Some(Mapping {
            name,
            char_bytes_max: char_bytes_max.parse().ok()?,
            extends_ascii: name != "swe7",
            lines,
            code_points: OnceLock::new(),
        })
    }
}

impl PartialEq for Mapping {
    fn eq(&self, other: &Mapping) -> bool {
        self.name == other.name
    }
}

impl fmt::Debug for Mapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

fn code_points(lines: &str) -> Option<Vec<u16>> {
    let hex = |digits| u16::from_str_radix(digits, 16).ok();
    let mut table = Vec::new();
    for line in lines.lines() {
        let (code, ranges) = line.split_once(": ")?;
        table.resize(usize::from_str_radix(code, 16).ok()?, UNMAPPED);
        for range in ranges.split(' ') {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            table.extend(hex(first)?..=hex(last)?);
        }
    }
    table.shrink_to_fit();
    Some(table)
}
