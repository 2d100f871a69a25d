//! Reads the top-level keys that are sizes or durations.

use kingbus_api::input::{InputError, duration, is_unlimited, size};
use kingbus_api::retention::{GRACE_BYTES_DEFAULT, Limits};
use kingbus_node::config::{LEARNER_BYTES_S_DEFAULT, SCRUB_S_DEFAULT};
use toml::Value;

use super::ConfigReader;
use crate::config::ConfigError;
use crate::config::sections::File;

const LEARNER_BYTES_S_MIN: u64 = 1_000_000;

/// The values of those keys.
pub(super) struct Quantities {
    pub(super) limits: Limits,
    pub(super) learner_bytes_s: u64,
    pub(super) scrub_s: u64,
}

type Parse = fn(&str) -> Result<u64, InputError>;

impl ConfigReader<'_> {
    /// Reads a size that does not decide what is deleted.
    pub(super) fn size(&self, key: &str, value: Option<Value>) -> Result<Option<u64>, ConfigError> {
        let bytes = text(&value).map(|text| size::parse(&text));
        bytes.transpose().map_err(|error| self.error(key, error))
    }

    pub(super) fn quantities(&self, file: &File) -> Result<Quantities, ConfigError> {
        let read = |key: &str, text: Option<String>, parse: Parse| {
            let value = text.map(|text| parse(&text));
            value.transpose().map_err(|error| self.error(key, error))
        };
        let limit = |text: Option<String>| text.filter(|text| !is_unlimited(text));
        let bytes = read(
            "retain_bytes",
            limit(text(&file.retain_bytes)),
            size::parse_limit,
        )?;
        let free_bytes = read(
            "retain_free_bytes",
            limit(text(&file.retain_free_bytes)),
            size::parse_explicit,
        )?;
        let grace = read(
            "retain_grace_bytes",
            text(&file.retain_grace_bytes),
            size::parse_explicit,
        )?;
        let seconds = read(
            "retain_for",
            limit(file.retain_for.clone()),
            duration::parse_limit,
        )?;
        let scrub_s = read(
            "scrub_within",
            file.scrub_within.clone(),
            duration::parse_seconds,
        )?;
        let rate_key = "join_bytes_per_second";
        let rate = read(
            rate_key,
            text(&file.join_bytes_per_second),
            size::parse_rate,
        )?;
        if rate.is_some_and(|rate| rate < LEARNER_BYTES_S_MIN) {
            return Err(self.error(
                rate_key,
                "too slow for a new node to catch up. Use 1MB or more",
            ));
        }
        Ok(Quantities {
            limits: Limits {
                bytes,
                seconds,
                free_bytes,
                held_bytes: grace.unwrap_or(GRACE_BYTES_DEFAULT),
                ..Limits::default()
            },
            learner_bytes_s: rate.unwrap_or(LEARNER_BYTES_S_DEFAULT),
            scrub_s: scrub_s.unwrap_or(SCRUB_S_DEFAULT),
        })
    }
}

/// Returns a string or a number as it was written.
fn text(value: &Option<Value>) -> Option<String> {
    let value = value.as_ref()?;
    Some(
        value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned),
    )
}
