//! Formats and parses UTC datetimes.

use time::{Date, Month, UtcDateTime};

/// Formats seconds since 1970 as `2026-12-22 04:18:58`. Times after the year 9999 are shown as its
/// last second.
pub fn text(unix_time: u64) -> String {
    let seconds = i64::try_from(unix_time).unwrap_or(i64::MAX);
    let at = UtcDateTime::from_unix_timestamp(seconds).unwrap_or(UtcDateTime::MAX);
    let ((year, month, day), (hour, minute, second)) = (at.to_calendar_date(), at.as_hms());
    let month = u8::from(month);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
}

/// Parses the format of [`text`] into seconds since 1970. As in MySQL, leading zeros may be omitted,
/// and so may the time of day or only its seconds.
pub(super) fn parse(text: &str) -> Option<u64> {
    let text = text.trim();
    let (date, clock) = text.split_once([' ', 'T']).unwrap_or((text, ""));
    let number = |part: Option<&str>| part.map_or(Some(0), |part| part.parse::<u8>().ok());
    let mut parts = date.split('-');
    let year = parts.next()?.parse().ok()?;
    let month = Month::try_from(number(parts.next())?).ok()?;
    let date = Date::from_calendar_date(year, month, number(parts.next())?).ok()?;
    let mut parts = clock.split(':').filter(|part| !part.is_empty());
    let (hour, minute) = (number(parts.next())?, number(parts.next())?);
    let second = number(parts.next().and_then(|part| part.split('.').next()))?;
    let at = date.with_hms(hour, minute, second).ok()?.as_utc();
    at.unix_timestamp().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_S: u64 = 86_400;

    #[test]
    fn times_are_those_of_the_calendar() {
        for (unix_time, expected) in [
            (0, "1970-01-01 00:00:00"),
            (951_782_399, "2000-02-28 23:59:59"),
            (951_782_400, "2000-02-29 00:00:00"),
            (1_798_604_338, "2026-12-30 04:18:58"),
            (4_107_542_400, "2100-03-01 00:00:00"),
        ] {
            assert_eq!(text(unix_time), expected);
            assert_eq!(parse(expected), Some(unix_time));
        }
    }

    #[test]
    fn shorter_times_are_understood_and_other_texts_are_not() {
        assert_eq!(parse("1970-01-02"), Some(DAY_S));
        assert_eq!(parse("1970-1-2 0:0:1"), Some(DAY_S + 1));
        assert_eq!(parse(" 1970-01-02T01:00 "), Some(DAY_S + 3600));
        assert_eq!(parse("1970-01-01 00:00:07.5"), Some(7));
        for wrong in [
            "",
            "yesterday",
            "1970-13-01",
            "1969-12-31",
            "2026-02-31",
            "2100-02-29",
            "10000-01-01",
            "1970-01-01 25:00:00",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
