//! Finds keys that a consumer may treat as equal, such as `bob`, `Bob` and `böb`.
//!
//! If a cascade has changed only the spelling of a key, the delete of the old key also removes the new row at
//! such a consumer. The row must then be sent once more. A wrong guess costs only that record.

use std::io;
use std::ops::Range;

use deunicode::deunicode_char;
use kingbus_base::fingerprint::Fingerprint;
use unicode_normalization::UnicodeNormalization;

use super::index::{Digest, Entry, Index};
use super::message::{Codec, key_fields};
use super::writer::Writer;

/// Keeps these entries of the index apart from those of keys.
const NO_PARTITION: i32 = -1;
const ACCENTS: Range<char> = '\u{300}'..'\u{370}';
/// Those that sound the same are not equal in any collation.
const IDEOGRAPHS: Range<char> = '\u{3400}'..'\u{a000}';

/// What is known about all spellings of one key.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Spellings {
    pub(super) are_several: bool,
    pub(super) has_delete: bool,
}

/// Adds a record's key to the index, unless it has no text.
pub(super) fn note(
    index: &mut Index,
    salt: u64,
    key: &[u8],
    is_delete: bool,
    codec: &dyn Codec,
) -> io::Result<Spellings> {
    let fields = key_fields(key, codec).unwrap_or_default();
    if !fields.iter().any(|json| json.starts_with('"')) {
        return Ok(Spellings::default());
    }
    let folded = Vec::from_iter(fields.iter().map(|json| fold(json))).join("\0");
    let slot = index.find(Digest::of(salt, NO_PARTITION, folded.as_bytes()))?;
    let spelling = Some(Fingerprint::of(&fields));
    let spellings = Spellings {
        are_several: slot.entry.is_some_and(|entry| entry.row != spelling),
        has_delete: is_delete || slot.entry.is_some_and(|entry| entry.is_leftover),
    };
    // In place of a row, the entry has the only spelling so far.
    let entry = Entry {
        offset: 0,
        row: spelling.filter(|_| !spellings.are_several),
        writer: Writer::Unknown,
        is_leftover: spellings.has_delete,
    };
    if slot.entry != Some(entry) {
        index.put(&slot, entry)?;
    }
    Ok(spellings)
}

/// Removes case, accents and trailing spaces from a JSON value.
fn fold(json: &str) -> String {
    let Ok(text) = serde_json::from_str::<String>(json) else {
        return json.to_owned();
    };
    let mut folded = Vec::new();
    for character in text.trim_end_matches(' ').nfd() {
        match deunicode_char(character) {
            _ if ACCENTS.contains(&character) => {}
            // In the `general_ci` collations, all of these are equal.
            _ if character > '\u{ffff}' => folded.push(char::REPLACEMENT_CHARACTER),
            Some(ascii) if !IDEOGRAPHS.contains(&character) => {
                folded.extend(ascii.chars().map(|letter| letter.to_ascii_lowercase()))
            }
            Some(_) | None => folded.push(character),
        }
    }
    // `ß` equals `ss` in some collations, and `s` in others.
    folded.dedup_by(|next, previous| *next == 's' && *previous == 's');
    String::from_iter(folded)
}

#[test]
fn keys_that_mysql_treats_as_equal_are_folded_alike() {
    let fold = |text: &str| fold(&format!("\"{text}\""));
    for (one, other) in [
        ("bob", "BÖB  "),
        ("é", "e\u{301}"),
        ("Straße", "strasse"),
        ("Straße", "strase"),
        ("Ёлка", "елка"),
        ("🐢", "🐇"),
        ("Łø", "lo"),
        ("Юг", "юг"),
        ("か", "カ"),
    ] {
        assert_eq!(fold(one), fold(other));
    }
    for (one, other) in [("bob", " bob"), ("1-23", "12-3"), ("妈", "马")] {
        assert_ne!(fold(one), fold(other));
    }
}
