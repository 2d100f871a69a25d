//! Defines the retention limits, including how long lagging readers can delay a purge.

use serde::{Deserialize, Serialize};

use crate::input::{InputError, duration, is_unlimited, size};
use crate::status::Status;

/// Default for the extra bytes retained for a lagging replica or node.
pub const GRACE_BYTES_DEFAULT: u64 = 16 << 30;

/// Default for the extra seconds that binlog is retained for a lagging replica or node.
pub const GRACE_SECONDS_DEFAULT: u64 = 24 * 60 * 60;

/// A stream that has used this much of its quota raises a warning.
pub const QUOTA_WARNING_PERCENT: u64 = 80;

/// Retention limits. Whole binlog files that exceed any of them are purged automatically.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Limits {
    /// Minimum bytes of log to retain; older data is purged. Null means no size limit.
    pub bytes: Option<u64>,
    /// Seconds to retain a file after it is closed. Null means no age limit.
    pub seconds: Option<u64>,
    /// Bytes to keep free on each node's disk by purging the oldest files.
    pub free_bytes: Option<u64>,
    /// Bytes retained beyond `bytes` for a lagging replica or node.
    pub held_bytes: u64,
    /// Seconds that a file is retained beyond `seconds` for a lagging replica or node.
    pub held_seconds: u64,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            bytes: None,
            seconds: None,
            free_bytes: None,
            held_bytes: GRACE_BYTES_DEFAULT,
            held_seconds: GRACE_SECONDS_DEFAULT,
        }
    }
}

impl Limits {
    /// Whether nothing is ever purged automatically.
    pub fn is_unlimited(&self) -> bool {
        self.bytes.or(self.seconds).or(self.free_bytes).is_none()
    }

    /// Returns a warning if these limits let the binlog grow until it nearly fills the quota.
    pub fn quota_conflict(&self, quota_bytes: u64) -> Option<String> {
        let problem = match self.bytes {
            Some(bytes) if bytes < quota_bytes / 100 * QUOTA_WARNING_PERCENT => return None,
            Some(bytes) => format!(
                "The retention size of {} is too large for",
                size::exact(bytes)
            ),
            None => "No retention size is set, so the binlog can reach".to_owned(),
        };
        Some(format!(
            "{problem} the quota of {}, at which ingest stalls. Keep it below {QUOTA_WARNING_PERCENT}% of \
             the quota with `kingbus retention set --size SIZE`.",
            size::exact(quota_bytes)
        ))
    }
}

impl std::fmt::Display for Limits {
    /// Shows each limit in a form that [`LimitsChange`] accepts.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let limits = [
            self.bytes
                .map(|bytes| format!("size {}", size::exact(bytes))),
            self.seconds
                .map(|age| format!("age {}", duration::exact(age))),
            self.free_bytes
                .map(|free| format!("free {}", size::exact(free))),
        ];
        let limits: Vec<String> = limits.into_iter().flatten().collect();
        if limits.is_empty() {
            return f.write_str("unlimited");
        }
        let (bytes, age) = (
            size::exact(self.held_bytes),
            duration::exact(self.held_seconds),
        );
        write!(
            f,
            "{} (up to {bytes} or {age} more for lagging readers)",
            limits.join(", ")
        )
    }
}

/// A change to some of the retention limits. Omitted limits keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct LimitsChange {
    /// How much binlog to retain, such as `100GB` or `80%`, or `none`.
    pub size: Option<String>,
    /// How long to retain a file after it is closed, such as `7d`, or `none`.
    pub age: Option<String>,
    /// How much of each node's disk to keep free, such as `50GB` or `10%`, or `none`.
    pub free: Option<String>,
    /// How much more to retain for a lagging replica or node.
    pub grace_size: Option<String>,
    /// How much longer to retain a file for a lagging replica or node.
    pub grace_age: Option<String>,
}

impl LimitsChange {
    /// Returns the changed limits, or the name of the invalid field and the error. Percentages refer
    /// to `capacity_bytes`.
    pub fn apply(
        &self,
        mut limits: Limits,
        capacity_bytes: Option<u64>,
    ) -> Result<Limits, (&'static str, InputError)> {
        let bytes = |text: &str, parse: fn(&str) -> Result<u64, InputError>| {
            size::parse_share(text, capacity_bytes).unwrap_or_else(|| parse(text))
        };
        let limit = |name, text: &str, parsed: Result<u64, InputError>| match is_unlimited(text) {
            true => Ok(None),
            false => parsed.map(Some).map_err(|error| (name, error)),
        };
        if let Some(text) = &self.size {
            limits.bytes = limit("size", text, bytes(text, size::parse_limit))?;
        }
        if let Some(text) = &self.age {
            limits.seconds = limit("age", text, duration::parse_limit(text))?;
        }
        if let Some(text) = &self.free {
            limits.free_bytes = limit("free", text, bytes(text, size::parse_explicit))?;
        }
        if let Some(text) = &self.grace_size {
            limits.held_bytes =
                bytes(text, size::parse_explicit).map_err(|error| ("grace_size", error))?;
        }
        if let Some(text) = &self.grace_age {
            limits.held_seconds =
                duration::parse_ms(text).map_err(|error| ("grace_age", error))? / 1_000;
        }
        Ok(limits)
    }
}

impl Status {
    /// Returns the space that the smallest node has for binlog: what it stores, plus what is free.
    pub fn capacity_bytes(&self) -> Option<u64> {
        let reports = self.nodes.iter().filter_map(|node| node.report.as_ref());
        let each = reports.filter_map(|report| report.free_bytes?.checked_add(report.kept_bytes));
        each.min()
    }
}
