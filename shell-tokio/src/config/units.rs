//! Formats sizes, durations and retention limits for people.

use kingbus_core::api::retention::Limits;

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

/// Formats a duration in a suitable unit.
pub fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7_200 => format!("{} min", seconds / 60),
        7_200..172_800 => format!("{} h", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Formats the retention limits.
pub fn limits(limits: &Limits) -> String {
    let kept = [
        limits.bytes.map(bytes),
        limits
            .seconds
            .map(|seconds| format!("{} long", span(seconds))),
        limits
            .free_bytes
            .map(|free| format!("as long as {} are free", bytes(free))),
    ];
    let kept: Vec<String> = kept.into_iter().flatten().collect();
    if kept.is_empty() {
        return "all binlog is kept".to_owned();
    }
    let (held, longer) = (bytes(limits.held_bytes), span(limits.held_seconds));
    format!(
        "binlog is kept: {}; for who is behind up to {held} more and {longer} longer",
        kept.join(", ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_two_or_three_digits() {
        let said = [999, 1_500, 25_000_000_000, 3_000_000_000_000].map(bytes);
        assert_eq!(said, ["999 B", "1.5 kB", "25 GB", "3.0 TB"]);
    }
}
