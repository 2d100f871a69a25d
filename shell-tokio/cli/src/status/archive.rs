//! Formats the line about the archive in `kingbus status`.

use kingbus_admin_api::binlog::ArchiveStatus;

/// Only a large archive goes this long without a full listing.
const LISTING_AGE_S_MIN: u64 = 600;

/// Returns `None` if the node has no archive.
pub(super) fn describe(status: &ArchiveStatus) -> Option<String> {
    let range = status.recoverable.as_ref();
    let commits =
        range.and_then(|range| range.first_commit.as_ref().zip(range.last_commit.as_ref()));
    let state = match (status.files, commits) {
        (None, _) => "not listed yet".to_owned(),
        (Some(_), Some((first, last))) => format!("recoverable from {first:.19}Z to {last:.19}Z"),
        (Some(_), None) => "no transactions yet".to_owned(),
    };
    let lag = match status.lag_transactions {
        Some(1) => format!(", lag 1 transaction ({} s)", status.lag_seconds),
        Some(count @ 2..) => format!(", lag {count} transactions ({} s)", status.lag_seconds),
        Some(0) | None => String::new(),
    };
    let checked = match status.full_listing_age_seconds {
        Some(age_s @ LISTING_AGE_S_MIN..) => {
            format!(", all files last checked {} min ago", age_s / 60)
        }
        Some(_) | None => String::new(),
    };
    Some(format!("{}, {state}{lag}{checked}", status.url.as_ref()?))
}
