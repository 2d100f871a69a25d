//! Formats sizes and durations for people, rounded to a few digits.

pub use kingbus_api::input::duration::span;

/// Formats a byte count with a decimal unit.
pub fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["B", "kB", "MB", "GB", "TB"];
    let (mut count, mut unit) = (count as f64, 0);
    while count >= 1_000.0 && unit < UNITS.len() - 1 {
        (count, unit) = (count / 1_000.0, unit + 1);
    }
    let digits = usize::from(unit > 0 && count < 10.0);
    format!("{count:.digits$} {}", UNITS[unit])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_two_or_three_digits() {
        let said = [999, 1_500, 25_000_000_000, 3_000_000_000_000].map(bytes);
        assert_eq!(said, ["999 B", "1.5 kB", "25 GB", "3.0 TB"]);
    }

    #[test]
    fn what_is_printed_is_accepted_as_input() {
        use kingbus_api::input::{duration, size};
        for count in [999, 1_500, 25_000_000_000, 3_000_000_000_000] {
            assert_eq!(size::parse_limit(&bytes(count)), Ok(count));
        }
        for seconds in [90, 600, 7_200, 604_800] {
            assert_eq!(duration::parse_limit(&span(seconds)), Ok(seconds));
        }
    }
}
