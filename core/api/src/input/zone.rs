//! Resolves time zones, and does calendar arithmetic in them.

use jiff::civil::DateTime;
use jiff::tz::{Offset, TimeZone, TimeZoneDatabase};
use jiff::{Span, Timestamp};

use super::is_digits;

/// The abbreviations that stand for only one offset, in hours. `CST`, `IST`, `BST` and `PST` do not.
const ABBREVIATIONS: [(&str, i32); 22] = [
    ("Z", 0),
    ("UTC", 0),
    ("GMT", 0),
    ("WET", 0),
    ("WEST", 1),
    ("CET", 1),
    ("CEST", 2),
    ("EET", 2),
    ("EEST", 3),
    ("MSK", 3),
    ("HKT", 8),
    ("JST", 9),
    ("KST", 9),
    ("AEST", 10),
    ("AEDT", 11),
    ("NZST", 12),
    ("NZDT", 13),
    ("EDT", -4),
    ("EST", -5),
    ("MDT", -6),
    ("MST", -7),
    ("PDT", -7),
];

/// A fixed offset from UTC, or a zone of the IANA database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Zone(pub(super) TimeZone);

/// A step of calendar arithmetic, which may be negative.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interval {
    Seconds(i64),
    Days(i64),
    Months(i64),
}

impl Zone {
    pub const UTC: Zone = Zone(TimeZone::UTC);

    /// Resolves an offset such as `+08:00`, or a name such as `Europe/Berlin`.
    pub fn named(name: &str) -> Option<Zone> {
        if name.starts_with(['+', '-']) {
            return Zone::fixed(offset_seconds(name)?);
        }
        let zone = TimeZoneDatabase::bundled().get(name).ok()?;
        (!zone.is_unknown()).then_some(Zone(zone))
    }

    /// Resolves the zone that ends a time, which may also be an abbreviation such as `CEST`.
    pub(super) fn of_suffix(suffix: &str) -> Option<Zone> {
        let mut known = ABBREVIATIONS.iter();
        match known.find(|(name, _)| name.eq_ignore_ascii_case(suffix)) {
            Some((_, hours)) => Zone::fixed(hours * 3_600),
            None if suffix.contains(['+', '-', '/']) => Zone::named(suffix),
            None => None,
        }
    }

    fn fixed(seconds: i32) -> Option<Zone> {
        Some(Zone(TimeZone::fixed(Offset::from_seconds(seconds).ok()?)))
    }

    /// Formats Unix seconds as the local time `2026-12-22 04:18:58`. Later times than the year 9999
    /// are clamped.
    pub fn format(&self, unix_s: u64) -> String {
        self.local(unix_s).strftime("%Y-%m-%d %H:%M:%S").to_string()
    }

    /// Adds an interval to Unix seconds on the local calendar, as MySQL's `DATE_ADD` does. Returns
    /// `None` outside the years 1970 to 9999.
    pub fn add(&self, unix_s: u64, interval: Interval) -> Option<u64> {
        let span = match interval {
            Interval::Seconds(seconds) => return unix_s.checked_add_signed(seconds),
            Interval::Days(days) => Span::new().try_days(days),
            Interval::Months(months) => Span::new().try_months(months),
        };
        self.unix_s(self.local(unix_s).checked_add(span.ok()?).ok()?)
    }

    /// Returns the preceding local midnight, in Unix seconds.
    pub fn start_of_day(&self, unix_s: u64) -> Option<u64> {
        self.unix_s(self.local(unix_s).start_of_day())
    }

    fn local(&self, unix_s: u64) -> DateTime {
        let seconds = i64::try_from(unix_s).unwrap_or(i64::MAX);
        let at = Timestamp::from_second(seconds.min(Timestamp::MAX.as_second()));
        self.0.to_datetime(at.unwrap_or(Timestamp::MAX))
    }

    /// Of the two readings of a time around a clock change, the earlier one purges less.
    fn unix_s(&self, local: DateTime) -> Option<u64> {
        let at = self.0.to_ambiguous_timestamp(local).earlier().ok()?;
        at.as_second().try_into().ok()
    }
}

/// Parses `+1`, `+01`, `+0100` or `+01:00`.
fn offset_seconds(text: &str) -> Option<i32> {
    let (sign, digits) = text.split_at_checked(1)?;
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "00"),
    };
    if !is_digits(hours) || !is_digits(minutes) || hours.len() > 2 || minutes.len() != 2 {
        return None;
    }
    let (hours, minutes): (i32, i32) = (hours.parse().ok()?, minutes.parse().ok()?);
    let sign = if sign == "-" { -1 } else { 1 };
    (hours < 24 && minutes < 60).then_some(sign * (hours * 3_600 + minutes * 60))
}
