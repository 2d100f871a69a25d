//! Evaluates date and time expressions in the session's time zone.

use kingbus_api::input::time::{self, Clock};
use kingbus_api::input::zone::{Interval, Zone};

use super::{SessionState, StatementContext};
use crate::result::SqlError;
use crate::sql::{Expression, Function};
use crate::variables::Variable;

/// The value of `time_zone` that stands for the zone of the source's operating system.
const SYSTEM: &str = "SYSTEM";

/// Rejects an unknown zone in `SET time_zone`, as MySQL does.
pub(super) fn check_zone(name: &str) -> Result<(), SqlError> {
    if name.eq_ignore_ascii_case(SYSTEM) || Zone::named(name).is_some() {
        return Ok(());
    }
    let text = format!("Unknown or incorrect time zone: '{name:.64}'");
    Err(SqlError::new(1298, "HY000", text))
}

impl SessionState {
    /// Returns the current time and the session's zone.
    pub(super) fn clock(&self, known: StatementContext<'_>) -> Clock {
        let value = |name| self.value_of(Variable::named(name).expect("of the table"), known);
        let name = value("time_zone");
        let (zone, name) = match name.eq_ignore_ascii_case(SYSTEM) {
            // This is only the abbreviation in effect. `CST` is used in both China and America, and
            // `GMT` does not tell whether there is daylight saving time.
            true => match value("system_time_zone").as_str() {
                "UTC" => (Some(Zone::UTC), name),
                system => (None, format!("{SYSTEM} ({system})")),
            },
            false => (Zone::named(&name), name),
        };
        let unknown = || {
            format!(
                "the session's time zone {name} cannot be resolved. Add an offset such as +08:00 to the \
                 time, or run SET time_zone = '+08:00' or SET time_zone = 'Asia/Shanghai' first"
            )
        };
        Clock {
            unix_s: known.unix_time,
            zone: zone.ok_or_else(unknown),
        }
    }

    /// Evaluates a datetime expression to Unix seconds. A time relative to now needs no zone.
    pub(super) fn instant(
        &self,
        expression: &Expression,
        known: StatementContext<'_>,
    ) -> Result<u64, SqlError> {
        let out_of_range = || incorrect("the result is before 1970 or after 9999");
        let text = |expression| {
            Ok(self
                .evaluate(expression, known)?
                .0
                .text()
                .unwrap_or_default())
        };
        match expression {
            Expression::Function(Function::Now | Function::UtcNow, _) => Ok(known.unix_time),
            Expression::Function(Function::Date, arguments) => {
                let zone = self.zone_of(expression, known).map_err(incorrect)?;
                let midnight = zone.start_of_day(self.instant(&arguments[0], known)?);
                midnight.ok_or_else(out_of_range)
            }
            Expression::Function(Function::AddInterval(unit), arguments) => {
                let count: String = text(&arguments[1])?;
                let count = count.trim().parse();
                let count = count.map_err(|_| incorrect("INTERVAL requires an integer"))?;
                let interval = match *unit {
                    Interval::Seconds(unit) => Interval::Seconds(unit.saturating_mul(count)),
                    Interval::Days(unit) => Interval::Days(unit.saturating_mul(count)),
                    Interval::Months(unit) => Interval::Months(unit.saturating_mul(count)),
                };
                let zone = self.zone_of(expression, known).unwrap_or(Zone::UTC);
                let sum = zone.add(self.instant(&arguments[0], known)?, interval);
                sum.ok_or_else(out_of_range)
            }
            _ => parse(&text(expression)?, &self.clock(known)),
        }
    }

    /// Formats the value of a datetime expression, in UTC if the session's zone is unknown.
    pub(super) fn datetime_text(
        &self,
        expression: &Expression,
        known: StatementContext<'_>,
    ) -> Result<String, SqlError> {
        let zone = self.zone_of(expression, known).unwrap_or(Zone::UTC);
        Ok(zone.format(self.instant(expression, known)?))
    }

    /// Formats a commit time so that this session's statements read it back as the same time.
    pub(super) fn commit_time_text(&self, unix_us: u64, known: StatementContext<'_>) -> String {
        let (zone, suffix) = self
            .clock(known)
            .zone
            .map_or((Zone::UTC, "+00:00"), |zone| (zone, ""));
        format!(
            "{}.{:06}{suffix}",
            zone.format(unix_us / 1_000_000),
            unix_us % 1_000_000
        )
    }

    /// Returns the zone in which an expression is calculated.
    fn zone_of(
        &self,
        expression: &Expression,
        known: StatementContext<'_>,
    ) -> Result<Zone, String> {
        match expression {
            Expression::Function(Function::UtcNow, _) => Ok(Zone::UTC),
            Expression::Function(Function::Date | Function::AddInterval(_), arguments) => {
                self.zone_of(&arguments[0], known)
            }
            _ => self.clock(known).zone,
        }
    }
}

/// Parses a datetime literal into Unix seconds.
fn parse(text: &str, clock: &Clock) -> Result<u64, SqlError> {
    let text = text.trim();
    if text.parse::<u64>().is_ok() && !time::is_compact(text) {
        return Err(incorrect(format!(
            "`{text:.20}` is ambiguous: it could mean seconds since 1970 or days ago. Write '@{text:.20}' or \
             NOW() - INTERVAL {text:.20} DAY"
        )));
    }
    time::parse(text, clock)
        .map(|us| us / 1_000_000)
        .map_err(incorrect)
}

fn incorrect(why: impl std::fmt::Display) -> SqlError {
    SqlError::new(1525, "HY000", format!("Incorrect DATETIME value: {why}"))
}
