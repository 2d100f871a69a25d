//! Adjusts the names that Avro forbids, like Debezium's `avro` adjustment mode.

use std::collections::BTreeSet;

use kingbus_sink::AvroNames;

/// Adjusts each part of a dotted name.
pub(crate) fn full_name(name: &str) -> String {
    name.split('.').map(adjust).collect::<Vec<_>>().join(".")
}

/// Returns distinct names for the fields of a record. A valid name never changes.
///
/// Debezium fails if two columns get the same name. Here, their characters are escaped instead. Numbering
/// them would give one column's name to another after a `DROP COLUMN`. So would replacing the letters of
/// other scripts, which standard names therefore always escape.
pub(crate) fn field_names(originals: &[&str], style: AvroNames) -> Vec<String> {
    let first_choice = |name: &&str| match style {
        AvroNames::Standard if !name.is_ascii() => adjust(&escape(name)),
        AvroNames::Standard | AvroNames::Legacy => adjust(name),
    };
    let adjusted: Vec<_> = originals.iter().map(first_choice).collect();
    let mut taken = BTreeSet::new();
    let mut colliding = BTreeSet::new();
    for name in &adjusted {
        if !taken.insert(name.clone()) {
            colliding.insert(name);
        }
    }
    let mut names = Vec::new();
    for (original, name) in originals.iter().zip(&adjusted) {
        if name == original || !colliding.contains(name) {
            names.push(name.clone());
            continue;
        }
        let mut name = adjust(&escape(original));
        while !taken.insert(name.clone()) {
            name.push('_');
        }
        names.push(name);
    }
    names
}

fn adjust(name: &str) -> String {
    let mut name = name.replace(|c| !is_valid(c), "_");
    if name.is_empty() || name.starts_with(|c: char| c.is_ascii_digit()) {
        name.insert(0, '_');
    }
    name
}

/// Replaces each invalid character with `_u` and its code point.
pub(crate) fn escape(name: &str) -> String {
    let mut escaped = String::with_capacity(name.len());
    for c in name.chars() {
        if is_valid(c) {
            escaped.push(c);
        } else {
            escaped += &format!("_u{:04x}", u32::from(c));
        }
    }
    escaped
}

fn is_valid(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}
