//! Recognizes the tables that online schema change tools create beside the one they alter.
//!
//! | tool | tables for `t` |
//! |---|---|
//! | gh-ost | `_t_gho`, `_t_ghc`, `_t_ghk`, `_t_del`, `_t_20261228120000_del` |
//! | pt-online-schema-change | `_t_new`, `_t_old`, with more leading underscores if the name is taken |
//! | LHM | `lhmn_t`, `lhma_2026_12_28_12_00_00_000_t` |

const SUFFIXES: [&str; 6] = ["_gho", "_ghc", "_ghk", "_del", "_new", "_old"];

const TIMESTAMP_DIGITS: usize = 14;

/// MySQL's limit, to which both tools truncate their names.
const NAME_CHARS_MAX: usize = 64;

/// A truncated name keeps at least this much of the original one.
const KEPT_CHARS_MIN: usize = 44;

/// Returns the tables of which this may be a shadow table, the most likely one first.
pub fn originals(table: &str) -> impl Iterator<Item = &str> {
    let stem = SUFFIXES
        .iter()
        .find_map(|suffix| table.strip_suffix(suffix));
    let undated = stem.and_then(|stem| {
        let (name, time) = stem.rsplit_once('_')?;
        (time.len() == TIMESTAMP_DIGITS && time.bytes().all(|c| c.is_ascii_digit())).then_some(name)
    });
    let suffixed = undated.into_iter().chain(stem).flat_map(|stem| {
        std::iter::successors(stem.strip_prefix('_'), |name| name.strip_prefix('_'))
    });
    let archived = table
        .strip_prefix("lhma_")
        .map(|rest| rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '_'));
    suffixed.chain(table.strip_prefix("lhmn_")).chain(archived)
}

/// Returns the table patterns that exclude all shadow tables.
pub fn exclusions() -> String {
    let patterns = SUFFIXES.map(|suffix| format!("!*._*{suffix}"));
    patterns.join(",") + ",!*.lhmn_*,!*.lhma_*"
}

/// Whether a pattern is one of those, without its `!`.
pub(super) fn is_exclusion(pattern: &str) -> bool {
    exclusions().split(',').any(|one| one[1..] == *pattern)
}

/// Whether this may be the truncated name of a shadow table of `original`.
pub(super) fn is_truncated(table: &str, original: &str) -> bool {
    let [kept, original] =
        [table, original].map(|name| name.trim_start_matches('_').chars().take(KEPT_CHARS_MIN));
    table.starts_with('_') && table.chars().count() == NAME_CHARS_MAX && kept.eq(original)
}
