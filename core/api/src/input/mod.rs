//! Parses sizes, durations, times, GTID sets and positions as people type them. Flags, configuration
//! keys, query parameters and SQL statements all use these parsers; docs/reference/values.md lists the forms.

pub mod duration;
pub mod position;
pub mod size;
pub mod time;
pub mod zone;

use std::fmt;

use kingbus_base::invalid::InvalidValue;

/// Values are truncated to this length in errors.
const QUOTED_CHARS_MAX: usize = 80;

/// Why a value was refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub enum InputError {
    /// The value has two plausible readings. The message gives both.
    Ambiguous(String),
    /// The value has none. The message gives examples.
    Invalid(String),
}

impl InputError {
    fn ambiguous(value: &str, readings: impl fmt::Display) -> InputError {
        InputError::Ambiguous(format!(
            "`{value:.QUOTED_CHARS_MAX$}` is ambiguous: it could mean {readings}"
        ))
    }

    fn invalid(value: &str, problem: impl fmt::Display) -> InputError {
        InputError::Invalid(format!("`{value:.QUOTED_CHARS_MAX$}` {problem}"))
    }
}

/// Returns a host without the brackets of an IPv6 address.
pub fn bare_host(host: &str) -> &str {
    host.trim_matches(['[', ']'])
}

/// Whether the value turns a limit off.
pub fn is_unlimited(text: &str) -> bool {
    let words = ["none", "off", "unlimited", "forever"];
    let text = trim(text);
    words.iter().any(|word| text.eq_ignore_ascii_case(word))
}

/// Strips the white space, quotes and byte order mark that come along when a value is copied.
fn trim(text: &str) -> &str {
    let padding = ['\'', '"', '`', '\u{feff}', '‘', '’', '“', '”'];
    text.trim_matches(|c: char| c.is_whitespace() || padding.contains(&c))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A decimal number and the letters that follow it, such as `1.5 TB`.
struct Quantity<'a> {
    number: &'a str,
    unit: &'a str,
}

impl<'a> Quantity<'a> {
    /// Splits a quantity off the front of `text`.
    fn take(text: &'a str) -> Option<(Quantity<'a>, &'a str)> {
        let split = |text: &'a str, belongs: fn(char) -> bool| {
            let (front, rest) = text.split_at(text.find(|c| !belongs(c)).unwrap_or(text.len()));
            (front, rest.trim_start())
        };
        let (number, rest) = split(text, |c| c.is_ascii_digit() || c == '.');
        let (unit, rest) = split(rest, |c| c.is_ascii_alphabetic() || c == '%');
        let is_number = number.splitn(2, '.').all(is_digits);
        is_number.then_some((Quantity { number, unit }, rest))
    }

    /// Multiplies the number by `factor`, rounding down. Returns `None` on overflow.
    fn times(&self, factor: u64) -> Option<u64> {
        let (whole, fraction) = self.number.split_once('.').unwrap_or((self.number, ""));
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let divisor = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
        let product = digits.checked_mul(factor.into())? / divisor;
        product.try_into().ok()
    }
}

/// Looks up one of several keywords, in any case.
pub fn named<T: Copy>(text: &str, all: &[(&str, T)]) -> Result<T, InvalidValue> {
    let wanted = text.trim().replace('_', "-");
    let found = all
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(&wanted));
    found.map(|(_, value)| *value).ok_or_else(|| {
        let names: Vec<&str> = all.iter().map(|(name, _)| *name).collect();
        InvalidValue::new(format!(
            "unknown value {text:?}; expected one of {}",
            names.join(", ")
        ))
    })
}

impl From<InputError> for InvalidValue {
    fn from(error: InputError) -> InvalidValue {
        InvalidValue::new(error)
    }
}
