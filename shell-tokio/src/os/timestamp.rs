//! Parses and formats timestamps, in UTC unless they specify a zone.

use std::time::{SystemTime, UNIX_EPOCH};

use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Describes the accepted formats.
const FORMS: &str = "write it as 2026-12-22T10:00:00Z, 2026-12-22 10:00:00 (UTC), 2026-12-22 10:00:00+02:00, \
                     or as seconds since 1970";

/// Formats Unix microseconds as `2026-12-22T10:00:00.123456Z`.
pub fn text(us: u64) -> String {
    let seconds = (us / 1_000_000) as i64;
    match OffsetDateTime::from_unix_timestamp(seconds) {
        Ok(at) => format!(
            "{:04}-{:02}-{:02}T{:02}:{:02}:{:02}.{:06}Z",
            at.year(),
            u8::from(at.month()),
            at.day(),
            at.hour(),
            at.minute(),
            at.second(),
            us % 1_000_000
        ),
        // After the year 9999.
        Err(_) => us.to_string(),
    }
}

/// Returns the current time, formatted by [`text`].
pub fn now() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    text(now.unwrap_or_default().as_micros() as u64)
}

/// Parses a timestamp into Unix microseconds.
pub fn parse(said: &str) -> Result<u64, String> {
    let said = said.trim();
    let wrong = || format!("`{said}` is no time: {FORMS}");
    if said.bytes().all(|byte| byte.is_ascii_digit()) && !said.is_empty() {
        let seconds = said.parse::<u64>().ok();
        return seconds
            .and_then(|seconds| seconds.checked_mul(1_000_000))
            .ok_or_else(wrong);
    }
    let at = OffsetDateTime::parse(&whole(said), &Rfc3339).map_err(|_| wrong())?;
    u64::try_from(at.unix_timestamp_nanos() / 1_000).map_err(|_| wrong())
}

/// Completes a timestamp to RFC 3339 by adding any missing `T`, time of day, seconds and zone.
fn whole(said: &str) -> String {
    let (date, time) = match said.split_once(['T', 't', ' ']) {
        Some((date, time)) => (date, time.trim()),
        None => (said, "00:00"),
    };
    let zone_at = time.find(['Z', 'z', '+', '-']).unwrap_or(time.len());
    let (time, zone) = time.split_at(zone_at);
    let seconds = if time.matches(':').count() == 1 {
        ":00"
    } else {
        ""
    };
    let zone = if zone.is_empty() { "Z" } else { zone };
    format!("{date}T{}{seconds}{zone}", time.trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_timestamp_formats_are_parsed() {
        let ten = 1_797_933_600_000_000;
        for said in [
            "2026-12-22T10:00:00Z",
            "2026-12-22 10:00",
            " 2026-12-22 12:00:00+02:00 ",
            "2026-12-22t10:00:00.000000z",
            "1797933600",
        ] {
            assert_eq!(parse(said), Ok(ten), "{said}");
        }
        assert_eq!(parse("2026-12-22"), Ok(ten - 36_000_000_000));
        assert_eq!(parse(&text(ten + 17)), Ok(ten + 17));
        for said in [
            "",
            "yesterday",
            "2026-13-01",
            "22.12.2026",
            "1969-12-31",
            "-5",
        ] {
            let error = parse(said).expect_err("no moment");
            assert!(error.contains("2026-12-22T10:00:00Z"), "{error}");
        }
    }
}
