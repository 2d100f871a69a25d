//! A file stays for the time that was set, even if one clock is wrong (docs/internals/purge.md).

use kingbus_core::binlog::event::Header;

use super::{ServedFile, Violation};

/// What is before this file is purged for its age. `latest_s` is the latest time that right clocks can show,
/// in seconds since 1970.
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
