//! Tracks which tables a consumer has in full, so that a resumed snapshot never omits any.
//!
//! A table is covered from its snapshot on, for as long as every stream of the consumer selects it. The
//! cluster stores the patterns of a named consumer. A position has room only for their hash.

use std::collections::BTreeSet;

use kingbus_api::refusal::Refusal;
use kingbus_base::checksum::crc32c;
use kingbus_schema::Selection;

/// Stands for the covered tables once no request's patterns describe them.
const NO_TABLES: &str = "!*.*";

/// Returns the hash for the positions of a stream that resumes at one with the hash `covered`.
pub(crate) fn next_hash(covered: u32, tables: &str, wants_snapshot: bool) -> Result<u32, Refusal> {
    let wanted = hash(tables);
    if covered == wanted || covered == hash("") {
        return Ok(wanted);
    }
    if wants_snapshot {
        return Err(Refusal::rejected(
            "This position is from a snapshot of other tables, which is not repeated. To get the rows of \
             added tables, start again without the position. If none were added, or you need only their \
             changes, leave out snapshot=true (--snapshot).",
        ));
    }
    Ok(hash(NO_TABLES))
}

pub(crate) fn hash(tables: &str) -> u32 {
    let mut patterns = BTreeSet::from_iter(tables.split(',').map(str::trim));
    patterns.remove("");
    crc32c(Vec::from_iter(patterns).join(",").as_bytes())
}

/// Fails if a consumer resumes with a snapshot of more tables than it has had. `first` has the patterns of
/// its full snapshot, and `later` those of its requests.
pub fn check_consumer(
    wanted: &Selection,
    consumer: &str,
    first: &str,
    later: &BTreeSet<String>,
    folds_case: Option<bool>,
) -> Result<(), Refusal> {
    let parse = |patterns: &str| parse(patterns, folds_case);
    let is_missing = |tables: &String| {
        let mut requests = later.iter().map(|patterns| parse(patterns));
        !requests.any(|requested| parse(tables).gained_over(&requested).is_empty())
    };
    let added = wanted
        .clone()
        .for_source(folds_case)
        .gained_over(&parse(first));
    let missing = Vec::from_iter(added.iter().map(ToString::to_string).filter(is_missing));
    if missing.is_empty() {
        return Ok(());
    }
    Err(Refusal::rejected(format!(
        "The snapshot of consumer {consumer} did not cover all of {:.2000}, and is not repeated. Add those \
         tables with `kingbus consumers snapshot {consumer} --tables`, or leave out --snapshot to get only \
         their changes.",
        missing.join(",")
    )))
}

/// Returns the patterns that are still covered after a stream of `tables` without a snapshot.
pub fn remaining<'a>(covered: &'a str, tables: &'a str, folds_case: Option<bool>) -> &'a str {
    let (before, now) = (parse(covered, folds_case), parse(tables, folds_case));
    if before.gained_over(&now).is_empty() {
        covered
    } else if now.gained_over(&before).is_empty() {
        tables
    } else {
        NO_TABLES
    }
}

fn parse(patterns: &str, folds_case: Option<bool>) -> Selection {
    let selection = patterns.parse::<Selection>().unwrap_or_default();
    selection.for_source(folds_case)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resumed_snapshot_covers_no_table_that_was_added_since() {
        for (wanted, covered, is_covered) in [
            ("shop.orders", "shop.*", true),
            ("crm.*", "", true),
            ("shop.*,crm.*", "shop.*", false),
            ("shop.*,crm.*", "shop.* crm.*", true),
            ("shop.*", "shop.*,!shop.log", false),
            ("shop.*", "shop.*,!shop.log shop.log", true),
            ("", "shop.*", false),
            ("shop.*", NO_TABLES, false),
            ("", NO_TABLES, false),
        ] {
            let mut patterns = covered.split(' ').map(str::to_owned);
            let first = patterns.next().expect("it has one");
            let selection = wanted.parse().expect("valid");
            let result = check_consumer(&selection, "c", &first, &patterns.collect(), None);
            assert_eq!(result.is_ok(), is_covered, "{wanted} after {covered}");
        }
    }

    #[test]
    fn stream_without_a_snapshot_can_only_lose_tables() {
        for (tables, left) in [
            ("shop.*", "shop.*"),
            ("", "shop.*,crm.*"),
            ("shop.*,hr.*", NO_TABLES),
        ] {
            assert_eq!(remaining("shop.*,crm.*", tables, None), left);
        }
    }
}
