//! Parses and formats durations.

use super::{InputError, Quantity, trim};

const DAY_MS: u64 = 86_400_000;

/// The names of each unit, and its length in milliseconds.
const UNITS: [(&[&str], u64); 8] = [
    (&["ms", "msec", "millisecond", "milliseconds"], 1),
    (&["s", "sec", "secs", "second", "seconds"], 1_000),
    (&["m", "min", "mins", "minute", "minutes"], 60_000),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000),
    (&["d", "day", "days"], DAY_MS),
    (&["w", "week", "weeks"], 7 * DAY_MS),
    (&["mo", "month", "months"], 30 * DAY_MS),
    (&["y", "year", "years"], 365 * DAY_MS),
];

/// Parses a duration into milliseconds: `90s`, `30 min`, `1d12h`, `1.5d`, `2 weeks`, `1y`. Only zero
/// needs no unit.
pub fn parse_ms(text: &str) -> Result<u64, InputError> {
    let text = trim(text);
    let invalid = || InputError::invalid(text, "is not a duration, such as 7d, 1d12h or 30min");
    let (mut rest, mut total_ms) = (text, 0_u64);
    loop {
        let (part, after) = Quantity::take(rest).ok_or_else(invalid)?;
        let number = part.number;
        let readings = match part.unit {
            "" if text == "0" => return Ok(0),
            "" if number == text => Some(("seconds", "days", "s", "d")),
            "M" => Some(("minutes", "months", "min", "mo")),
            _ => None,
        };
        if let Some((short, long, short_unit, long_unit)) = readings {
            let readings = format!(
                "{number} {short} or {number} {long}. Write {number}{short_unit} or {number}{long_unit}"
            );
            return Err(InputError::ambiguous(text, readings));
        }
        let unit = part.unit.to_ascii_lowercase();
        let known = UNITS.iter().find(|(names, _)| names.contains(&&*unit));
        let ms = known.and_then(|(_, ms)| part.times(*ms)?.checked_add(total_ms));
        (rest, total_ms) = (after, ms.ok_or_else(invalid)?);
        if rest.is_empty() {
            return Ok(total_ms);
        }
    }
}

/// Parses a duration of at least one second into whole seconds.
pub fn parse_seconds(text: &str) -> Result<u64, InputError> {
    match parse_ms(text)? / 1_000 {
        0 => Err(InputError::invalid(trim(text), "must be at least 1s")),
        seconds => Ok(seconds),
    }
}

/// Parses how long to retain binlog, in seconds.
pub fn parse_limit(text: &str) -> Result<u64, InputError> {
    if parse_ms(text)? == 0 {
        let readings =
            "keep everything, as in MySQL, or keep nothing. Write none for no limit, or 1s";
        return Err(InputError::ambiguous(trim(text), readings));
    }
    parse_seconds(text)
}

/// Formats a duration in a suitable unit, rounded down.
pub fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats a duration so that [`parse_seconds`] returns the same number of seconds.
pub fn exact(seconds: u64) -> String {
    let units = [(86_400, "days"), (3_600, "h"), (60, "min")];
    let fits = |(unit, _): &(u64, &str)| seconds > *unit && seconds.is_multiple_of(*unit);
    let (unit, name) = units.into_iter().find(fits).unwrap_or((1, "s"));
    format!("{} {name}", seconds / unit)
}
