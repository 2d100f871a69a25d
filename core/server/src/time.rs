//! Formats and parses UTC datetimes.

const DAY_S: u64 = 86_400;

/// Formats seconds since 1970 as `2026-12-22 04:18:58`.
pub fn text(unix_time: u64) -> String {
    let (days, second) = (unix_time / DAY_S, unix_time % DAY_S);
    let (year, month, day) = date(days);
    let (hour, minute, second) = (second / 3600, second / 60 % 60, second % 60);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}")
}

/// Parses the format of [`text`] into seconds since 1970. The time of day, or only its seconds, may
/// be omitted.
pub(super) fn parse(text: &str) -> Option<u64> {
    let (date, time) = text
        .trim()
        .split_once([' ', 'T'])
        .unwrap_or((text.trim(), ""));
    let number = |part: Option<&str>| part.map_or(Some(0), |part| part.parse::<u64>().ok());
    let mut parts = date.split('-');
    let (year, month, day) = (
        number(parts.next())?,
        number(parts.next())?,
        number(parts.next())?,
    );
    let mut parts = time.split(':').filter(|part| !part.is_empty());
    let (hour, minute) = (number(parts.next())?, number(parts.next())?);
    let second = number(
        parts
            .next()
            .map(|part| part.split('.').next().unwrap_or(part)),
    )?;
    let is_valid = (1970..=9999).contains(&year)
        && (1..=12).contains(&month)
        && (1..=31).contains(&day)
        && hour < 24
        && minute < 60
        && second < 60;
    if !is_valid {
        return None;
    }
    Some(days(year, month, day) * DAY_S + hour * 3600 + minute * 60 + second)
}

/// Days from 1970-01-01 to a date of the Gregorian calendar. Years are counted from March, so that a leap day
/// ends one.
fn days(year: u64, month: u64, day: u64) -> u64 {
    let year = if month <= 2 { year - 1 } else { year };
    let month = (month + 9) % 12;
    let of_year = (153 * month + 2) / 5 + day - 1;
    year * 365 + year / 4 - year / 100 + year / 400 + of_year - 719_468
}

fn date(since_1970: u64) -> (u64, u64, u64) {
    // Start from an underestimate of the year and count up.
    let mut year = 1970 + since_1970 / 366;
    while days(year + 1, 1, 1) <= since_1970 {
        year += 1;
    }
    let mut month = 1;
    while month < 12 && days(year, month + 1, 1) <= since_1970 {
        month += 1;
    }
    (year, month, since_1970 - days(year, month, 1) + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(parse(" 1970-01-02T01:00 "), Some(DAY_S + 3600));
        assert_eq!(parse("1970-01-01 00:00:07.5"), Some(7));
        for wrong in [
            "",
            "yesterday",
            "1970-13-01",
            "1969-12-31",
            "1970-01-01 25:00:00",
        ] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
    }
}
