//! Parses and formats points in time.

use jiff::Timestamp;
use jiff::civil::DateTime;

use super::zone::Zone;
use super::{InputError, duration, is_digits, trim};

/// No accepted form is longer.
const TEXT_BYTES_MAX: usize = 100;

const WEEKDAYS: &str = "monday tuesday wednesday thursday friday saturday sunday";
const MONTHS: &str =
    "january february march april may june july august september october november december";

/// What relative and local times refer to.
#[derive(Clone, Debug)]
pub struct Clock {
    /// Now, in Unix seconds.
    pub unix_s: u64,
    /// The zone of a time that names none, or the reason why it is unknown.
    pub zone: Result<Zone, String>,
}

impl Clock {
    /// Returns a clock that reads local times as UTC.
    pub fn utc(unix_s: u64) -> Clock {
        let zone = Ok(Zone::UTC);
        Clock { unix_s, zone }
    }
}

/// Formats Unix microseconds as `2026-12-22T10:00:00.123456Z`.
pub fn format(unix_us: u64) -> String {
    let seconds = Zone::UTC.format(unix_us / 1_000_000).replace(' ', "T");
    format!("{seconds}.{:06}Z", unix_us % 1_000_000)
}

/// Parses a time into Unix microseconds: `2026-12-22T10:00:00Z`, `2026-12-22 9:05 +0100`,
/// `261222  9:05:00` (mysqlbinlog), the output of `date`, `@1797933600`, `now` or `10 minutes ago`.
pub fn parse(text: &str, clock: &Clock) -> Result<u64, InputError> {
    let text = trim(text);
    if text.len() > TEXT_BYTES_MAX {
        return Err(invalid(text));
    }
    if let Some(ago) = time_ago(text) {
        let seconds = clock
            .unix_s
            .saturating_sub(duration::parse_ms(ago)? / 1_000);
        return Ok(seconds.saturating_mul(1_000_000));
    }
    let seconds = text.strip_prefix('@');
    if let Some(seconds) = seconds.or((is_digits(text) && !is_compact(text)).then_some(text)) {
        let at = seconds.parse().ok().map(Timestamp::from_second);
        return unix_us(text, at.and_then(Result::ok).ok_or_else(|| invalid(text))?);
    }
    let fields = Fields::of(text).ok_or_else(|| unrecognized(text))?;
    let zone = match (fields.zone, &clock.zone) {
        (Some(name), _) => Zone::of_suffix(name).ok_or_else(|| {
            let advice = "Write an offset such as +08:00, or a name such as Asia/Shanghai";
            InputError::invalid(
                text,
                format!("has the unknown or ambiguous zone {name}. {advice}"),
            )
        })?,
        (None, Ok(zone)) => zone.clone(),
        (None, Err(why)) => {
            return Err(InputError::invalid(text, format!("has no zone, and {why}")));
        }
    };
    let local = fields.local().ok_or_else(|| {
        InputError::invalid(
            text,
            "is not a valid date and time: check its month, day and hour",
        )
    })?;
    let at = zone.0.to_ambiguous_timestamp(local);
    match (at.earlier(), at.later()) {
        (Ok(earlier), Ok(later)) if earlier == later => unix_us(text, earlier),
        (Ok(earlier), Ok(later)) => {
            let readings =
                format!("{earlier} or {later}, because the clocks change then. Write one of them");
            Err(InputError::ambiguous(text, readings))
        }
        _ => Err(invalid(text)),
    }
}

/// Whether this is one of MySQL's numeric forms, `20261222` and `20261222100000`.
pub fn is_compact(text: &str) -> bool {
    is_digits(text) && [8, 14].contains(&text.len()) && ["19", "20"].contains(&&text[..2])
}

fn invalid(text: &str) -> InputError {
    let forms = "2026-12-22T10:00:00Z, '2026-12-22 10:00 +02:00' or '10 minutes ago'";
    InputError::invalid(text, format!("is not a time, such as {forms}"))
}

/// Explains why no date was found.
fn unrecognized(text: &str) -> InputError {
    let date = text.split_whitespace().next().unwrap_or_default();
    let parts: Option<Vec<u16>> = date.split(['/', '.', '-']).map(number).collect();
    match parts.as_deref() {
        Some(&[a @ 1..=12, b @ 1..=12, year]) if a != b && year >= 1970 => {
            let readings =
                format!("{year}-{a:02}-{b:02} or {year}-{b:02}-{a:02}. Write one of them");
            InputError::ambiguous(text, readings)
        }
        Some(_) | None => invalid(text),
    }
}

fn unix_us(text: &str, at: Timestamp) -> Result<u64, InputError> {
    let us = at.as_microsecond().try_into();
    us.map_err(|_| InputError::invalid(text, "is before 1970"))
}

/// Returns the duration in `10 minutes ago`, `now-10m` or `now`.
fn time_ago(text: &str) -> Option<&str> {
    let lower = text.to_ascii_lowercase();
    match (lower.strip_prefix("now"), lower.strip_suffix(" ago")) {
        (Some(""), _) => Some("0"),
        (Some(rest), _) => text[text.len() - rest.len()..]
            .trim_start()
            .strip_prefix('-'),
        (None, Some(ago)) => Some(&text[..ago.len()]),
        (None, None) => None,
    }
}

fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    is_digits(digits).then(|| digits.parse().ok())?
}

/// Returns the position of a name, or of its first three letters, in a list of names.
fn position_in(names: &str, word: &str) -> Option<usize> {
    let is = |name: &str| word.eq_ignore_ascii_case(name) || word.eq_ignore_ascii_case(&name[..3]);
    names.split(' ').position(is)
}

/// The parts of a time, before their ranges are checked.
#[derive(Default)]
struct Fields<'a> {
    year: Option<i16>,
    month: Option<i8>,
    day: Option<i8>,
    /// Hour, minute, second and nanosecond.
    time_of_day: Option<(i8, i8, i8, i32)>,
    is_pm: Option<bool>,
    zone: Option<&'a str>,
}

impl<'a> Fields<'a> {
    /// Assigns each word to a field. Fails if one is left over or the date is incomplete.
    fn of(text: &'a str) -> Option<Fields<'a>> {
        let mut fields = Fields::default();
        // mysqlbinlog prints `#261222  9:05:00`.
        let words = text.trim_start_matches('#').split_whitespace();
        for word in words.map(|word| word.trim_end_matches(',')) {
            fields.add(word)?;
        }
        fields.year.and(fields.month).and(fields.day)?;
        Some(fields)
    }

    fn add(&mut self, word: &'a str) -> Option<()> {
        if !word.starts_with(|c: char| c.is_ascii_digit()) {
            return self.add_name(word);
        }
        if let Some((date, time)) = word
            .split_once(['T', 't'])
            .filter(|(date, _)| !date.contains(':'))
        {
            self.add_date(date)?;
            return self.add_time(time);
        }
        let has_date = self.year.is_some() && self.day.is_some();
        match word.len() {
            _ if has_date || word.contains(':') => self.add_time(word),
            1 | 2 => set(&mut self.day, number(word)?),
            4 => set(&mut self.year, number(word)?),
            14 if is_compact(word) => self.add_date(&word[..8]).and(self.add_time(&word[8..])),
            _ => self.add_date(word),
        }
    }

    fn add_name(&mut self, word: &'a str) -> Option<()> {
        if let Some(month) = position_in(MONTHS, word) {
            return set(&mut self.month, month as i8 + 1);
        }
        match word.to_ascii_lowercase().as_str() {
            "am" => set(&mut self.is_pm, false),
            "pm" => set(&mut self.is_pm, true),
            _ if position_in(WEEKDAYS, word).is_some() => Some(()),
            // Go prints `+0100 CET`.
            name if self.zone.is_some_and(|zone| zone.starts_with(['+', '-'])) => name
                .bytes()
                .all(|byte| byte.is_ascii_alphabetic())
                .then_some(()),
            _ => set(&mut self.zone, word),
        }
    }

    /// Parses `2026-12-22`, `2026/12/22`, `20261222` or `261222`.
    fn add_date(&mut self, word: &str) -> Option<()> {
        let parts: Vec<&str> = word.split(['-', '/', '.']).collect();
        let (year, month, day) = match parts[..] {
            [year, month, day] if year.len() == 4 => (number(year)?, month, day),
            [_] if is_digits(word) && word.len() == 8 => {
                (number(&word[..4])?, &word[4..6], &word[6..])
            }
            [_] if is_digits(word) && word.len() == 6 => {
                let year: i16 = number(&word[..2])?;
                (
                    year + if year < 70 { 2000 } else { 1900 },
                    &word[2..4],
                    &word[4..],
                )
            }
            _ => return None,
        };
        set(&mut self.year, year)?;
        set(&mut self.month, number(month)?)?;
        set(&mut self.day, number(day)?)
    }

    /// Parses `9`, `9:05`, `09:05:00.123456` or `090500`, and any zone that is attached.
    fn add_time(&mut self, word: &'a str) -> Option<()> {
        let end = word.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c));
        let (time, suffix) = word.split_at(end.unwrap_or(word.len()));
        if !suffix.is_empty() {
            self.add_name(suffix)?;
        }
        let (time, fraction) = match time.split_once(['.', ',']) {
            Some((time, fraction)) if time.len() >= 5 && time.matches(':').count() != 1 => {
                (time, fraction)
            }
            Some(_) => return None,
            None => (time, "0"),
        };
        let parts: Vec<&str> = time.split(':').collect();
        let [hour, minute, second] = match parts[..] {
            [_] if time.len() == 6 => [&time[..2], &time[2..4], &time[4..]],
            [hour] if hour.len() <= 2 => [hour, "0", "0"],
            [hour, minute] => [hour, minute, "0"],
            [hour, minute, second] => [hour, minute, second],
            _ => return None,
        };
        let nanosecond = number(&format!("{fraction:0<9.9}"))?;
        let time = (number(hour)?, number(minute)?, number(second)?, nanosecond);
        set(&mut self.time_of_day, time)
    }

    fn local(&self) -> Option<DateTime> {
        let (hour, minute, second, nanosecond) = self.time_of_day.unwrap_or_default();
        let hour = match self.is_pm {
            None => hour,
            Some(is_pm) if (1..=12).contains(&hour) => hour % 12 + 12 * i8::from(is_pm),
            Some(_) => return None,
        };
        DateTime::new(
            self.year?,
            self.month?,
            self.day?,
            hour,
            minute,
            second,
            nanosecond,
        )
        .ok()
    }
}

/// Fills a field. Fails if it has a value already.
fn set<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}
