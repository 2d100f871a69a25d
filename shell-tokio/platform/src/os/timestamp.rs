//! Applies the core's time parser and formatter to the system clock. Times are in UTC unless they
//! name a zone.

use std::time::{SystemTime, UNIX_EPOCH};

pub use kingbus_api::input::time::format as text;
use kingbus_api::input::time::{self, Clock};
use kingbus_api::input::zone::Zone;
use kingbus_base::invalid::InvalidValue;

/// Returns the current time, formatted by [`text`].
pub fn now() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    text(now.unwrap_or_default().as_micros() as u64)
}

/// Returns the current time in Unix milliseconds.
pub fn unix_ms() -> u64 {
    ms_since(0).unwrap_or_default()
}

/// Returns the milliseconds since a time in Unix microseconds, or `None` if it is in the future.
pub fn ms_since(us: u64) -> Option<u64> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    Some((now.unwrap_or_default().as_micros() as u64).checked_sub(us)? / 1_000)
}

/// Formats Unix seconds as `2026-12-22 10:00:00`.
pub fn seconds_text(unix_s: u64) -> String {
    Zone::UTC.format(unix_s)
}

/// Returns the clock for times in flags and query parameters.
pub fn clock() -> Clock {
    Clock::utc(super::unix_time())
}

/// Parses a time into Unix microseconds.
pub fn parse(text: &str) -> Result<u64, InvalidValue> {
    Ok(time::parse(text, &clock())?)
}
