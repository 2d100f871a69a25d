//! Defines the valid range of each setting. Outside it a run would be meaningless or never end.

use super::Settings;
use super::syntax::SyntaxError;
use super::workload::Setting;

/// The maximum number of nodes, including spares.
pub const NODES_MAX: u64 = 7;

const HOUR_MS: u64 = 3_600_000;
const GIB: u64 = 1 << 30;

/// Returns the minimum and maximum value of a setting.
fn limits(name: &str) -> (u64, u64) {
    match name {
        "begin_now" | "rejoins" => (0, 1),
        "learners" | "spares" | "near" => (0, NODES_MAX),
        "nodes" => (1, NODES_MAX),
        "replicas" => (0, 64),
        "transaction" => (0, GIB),
        "at" | "for" => (0, 24 * HOUR_MS),
        "segment_bytes" => (4 << 10, GIB),
        "drift_ppm" => (0, 500_000),
        "commit_us" => (1, HOUR_MS * 1_000),
        "history" | "begin_after" | "replica_holes" => (0, 100_000),
        "recent_rows_max"
        | "read_rows_max"
        | "learner_kib_s"
        | "checkpoint_bytes"
        | "long_body_bytes"
        | "transaction_bytes_max"
        | "event_bytes_max"
        | "link_bytes_max" => (1, GIB),
        _ if name.ends_with("_ppm") => (0, 1_000_000),
        _ if name.contains("_us") => (0, HOUR_MS * 1_000),
        _ if name.contains("_ms") => (0, HOUR_MS),
        _ => (0, 1 << 40),
    }
}

/// Pairs of settings in which the first must not exceed the second.
const ORDERED: [(&str, &str); 4] = [
    ("begin_after", "history"),
    ("replica_holes", "history"),
    ("delay_us_min", "delay_us_max"),
    ("sync_us_min", "sync_us_max"),
];

impl Settings {
    /// Returns `value` if it is in range for the setting `name`.
    pub fn check(name: &'static str, value: u64) -> Result<u64, SyntaxError> {
        let of_workload = Setting::all().find(|setting| setting.name == name);
        let (min, max) = of_workload.map_or_else(|| limits(name), |setting| (0, setting.max));
        if !(min..=max).contains(&value) {
            return Err(SyntaxError::OutOfRange {
                name,
                value,
                min,
                max,
            });
        }
        Ok(value)
    }

    pub fn value(&self, name: &str) -> u64 {
        let list = self.list();
        let found = list.iter().find(|(known, _)| *known == name);
        found.expect("only settings that exist are asked for").1
    }

    /// Returns a setting that exceeds another one and must not, and that one.
    pub fn contradiction(&self) -> Option<(&'static str, &'static str)> {
        ORDERED
            .into_iter()
            .find(|(less, more)| self.value(less) > self.value(more))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Schedule;

    #[test]
    fn default_and_generated_settings_are_in_range() {
        for schedule in (0..200).map(|seed| Schedule::generate(seed, None)) {
            for (name, value) in schedule.settings.list() {
                assert_eq!(Settings::check(name, value), Ok(value));
            }
            assert_eq!(schedule.settings.contradiction(), None);
        }
        for (name, value) in Settings::default().list() {
            assert_eq!(Settings::check(name, value), Ok(value));
        }
    }
}
