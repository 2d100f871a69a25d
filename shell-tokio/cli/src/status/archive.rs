//! Formats the archive's line in `kingbus status`.

use kingbus_admin_api::binlog::ArchiveStatus;
use kingbus_admin_api::endpoints;

use crate::client::Client;

/// Returns the line, or nothing if the node has no archive or cannot report on it.
pub(crate) fn line(client: &Client) -> String {
    let status = client.get(&endpoints::ARCHIVE);
    status.ok().and_then(describe).unwrap_or_default()
}

fn describe(status: ArchiveStatus) -> Option<String> {
    let commits = (status.recoverable).and_then(|range| range.first_commit.zip(range.last_commit));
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
    Some(format!("\narchive   {}, {state}{lag}\n", status.url?))
}
