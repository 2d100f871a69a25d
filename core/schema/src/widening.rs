//! Decides whether a column keeps all of its values when `ALTER TABLE` redefines it.

use std::collections::BTreeSet;

use super::charsets::{fold_case, is_utf8};
use super::column::{StringType, text_bytes_max};
use super::{Column, Family};

/// With `is_strict`, the statement fails instead of replacing a NULL.
pub(crate) fn holds_all_values(old: &Column, new: &Column, is_strict: bool) -> bool {
    // These get the current time or the next number for a NULL in every mode.
    let is_filled = new.attributes.is_auto_increment
        || new
            .column_type
            .as_ref()
            .is_none_or(|name| name.starts_with("timestamp"));
    let may_replace_nulls =
        old.nullable != Some(false) && new.nullable != Some(true) && (is_filled || !is_strict);
    let may_replace_zeros = new.attributes.is_auto_increment && !old.attributes.is_auto_increment;
    if may_replace_nulls
        || may_replace_zeros
        || !keeps_encoding(old, new)
        || old.column_type.is_none()
    {
        return false;
    }
    match (old.family, new.family) {
        (Family::Int(from), Family::Int(to)) => {
            from <= to && old.unsigned == new.unsigned || from < to && old.unsigned
        }
        (Family::Decimal, Family::Decimal) => match digits(old).zip(digits(new)) {
            Some(((from, scale), (to, new_scale))) => {
                from <= to && scale == new_scale && (old.unsigned || !new.unsigned)
            }
            None => false,
        },
        (Family::Enum, Family::Enum) | (Family::Set, Family::Set) => keeps_members(old, new),
        (Family::Text, Family::Text) if is_longer(old, new) => true,
        _ => old.column_type == new.column_type,
    }
}

/// Whether a key with a schema stays the same. That has the exact type, but not the length of a string.
pub(crate) fn has_same_schema(old: &Column, new: &Column) -> bool {
    let is_resized =
        old.family == new.family && matches!(old.family, Family::Text | Family::Int(_));
    (is_resized && old.unsigned == new.unsigned || old.column_type == new.column_type)
        && old.nullable == new.nullable
}

fn keeps_encoding(old: &Column, new: &Column) -> bool {
    old.charset == new.charset
        || old.charset.as_deref().is_some_and(is_utf8) && new.charset.as_deref() == Some("utf8mb4")
}

/// Returns the precision and the scale of a `DECIMAL`.
fn digits(column: &Column) -> Option<(u8, u8)> {
    let (numbers, _) = column
        .column_type
        .as_ref()?
        .strip_prefix("decimal(")?
        .split_once(')')?;
    let (precision, scale) = numbers.split_once(',')?;
    Some((precision.parse().ok()?, scale.parse().ok()?))
}

fn is_longer(old: &Column, new: &Column) -> bool {
    match old.string_type.zip(new.string_type) {
        Some((StringType::Varchar(from), StringType::Varchar(to))) => from <= to,
        Some((StringType::Text(from), StringType::Text(to))) => from <= to,
        Some((StringType::Varchar(chars), StringType::Text(size))) => {
            // The server counts the characters of a TEXT at their widest when it copies a value.
            let widest = new.char_bytes_max();
            widest.is_some_and(|bytes| chars.saturating_mul(bytes) <= text_bytes_max(size))
        }
        Some(_) | None => false,
    }
}

/// The server converts a value by its text, unless the members have only been added at the end.
fn keeps_members(old: &Column, new: &Column) -> bool {
    // Another collation may merge members that differ only in case.
    let are_distinct = |members: &[String]| {
        BTreeSet::from_iter(members.iter().map(|member| fold_case(member))).len() == members.len()
    };
    if new.values.starts_with(&old.values) {
        return are_distinct(&old.values);
    }
    // A collation may also ignore accents, and a number may be taken for a position.
    let is_plain = |member: &String| {
        member.starts_with(|c: char| c.is_ascii_alphabetic())
            && member
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
    };
    // The text of a SET has its members in their order.
    let mut later = new.values.iter();
    let is_kept = |member| match old.family {
        Family::Set => later.any(|other| other == member),
        _ => new.values.contains(member),
    };
    old.values.iter().all(is_kept) && new.values.iter().all(is_plain) && are_distinct(&new.values)
}
