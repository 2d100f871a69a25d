//! Checks that a file is retained for the configured period, even if one clock is wrong
//! (docs/internals/purge.md).

use kingbus_core::binlog::event::Header;

use super::{ServedFile, Violation};

/// Checks an age-based purge of everything before the file `first`. `latest_s` is the latest time
/// that a correct clock can show, in seconds since the Unix epoch.
pub fn young_binlog_stays(
    first: &ServedFile,
    latest_s: u64,
    seconds: u64,
) -> Result<(), Violation> {
    let head = Header::parse(&first.format).expect("a file begins with an event");
    let age = latest_s.saturating_sub(head.timestamp.into());
    if age >= seconds {
        return Ok(());
    }
    let text = format!(
        "the file before {} is purged after {age} of {seconds} s",
        first.name
    );
    Err(Violation::new("young_binlog_stays", text))
}
