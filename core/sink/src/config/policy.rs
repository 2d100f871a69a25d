//! Parses the settings that say how a sink sends, and how it reacts to stale tables and rejections.

use std::ops::RangeInclusive;

use kingbus_api::input::{duration, named};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::invalid::InvalidValue;

use super::StaleRules;

const TIMEOUT_MS: RangeInclusive<u64> = 100..=600_000;
const INTERVAL_MS_MIN: u64 = 1_000;

#[derive(Clone, Debug)]
pub struct Policy {
    pub guarantee: Guarantee,
    pub sends_ddl: bool,
    pub on_stale: StaleRules,
    pub resnapshot_interval_ms: u64,
    pub has_markers: bool,
    pub has_status_records: bool,
    pub heartbeat_ms: Option<u64>,
    pub verify_interval_ms: Option<u64>,
    /// Whether each record says which sink has written it.
    pub names_sink: bool,
    pub on_reject: OnReject,
    pub batch_records_max: usize,
    /// For a webhook's response.
    pub timeout_ms: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Guarantee {
    /// At least once. Only the lease keeps two nodes from sending.
    Unfenced,
    /// At least once, in Kafka transactions if the broker allows them.
    Fenced,
    ExactlyOnce,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnReject {
    Stop,
    Skip,
}

impl Policy {
    pub(crate) fn new(settings: &SinkSettings) -> Result<Policy, InvalidValue> {
        let duration_ms = |key, text: &Option<String>, default| {
            duration::parse_ms(text.as_deref().unwrap_or(default))
                .map_err(|error| InvalidValue::of(key, error))
        };
        let timeout_ms = duration_ms("timeout", &settings.timeout, "30s")?;
        if !TIMEOUT_MS.contains(&timeout_ms) {
            return Err(InvalidValue::of("timeout", "must be 100ms to 10m"));
        }
        let interval_ms = |key, text: &Option<String>| match duration_ms(key, text, "1m")? {
            ..INTERVAL_MS_MIN => Err(InvalidValue::of(key, "must be at least 1s")),
            ms => Ok(text.is_some().then_some(ms)),
        };
        let resnapshot_interval_ms =
            interval_ms("resnapshot_interval", &settings.resnapshot_interval)?;
        let heartbeat_ms = interval_ms("heartbeat", &settings.heartbeat)?;
        let is_outbox = settings.outbox == Some(true);
        let on_reject = [("stop", OnReject::Stop), ("skip", OnReject::Skip)];
        Ok(Policy {
            guarantee: guarantee(settings)?,
            sends_ddl: settings.ddl != Some(false) && !is_outbox,
            on_stale: if is_outbox {
                StaleRules::of_outbox()
            } else {
                StaleRules::parse(settings.on_stale.as_deref().unwrap_or("alert"))?
            },
            resnapshot_interval_ms: resnapshot_interval_ms.unwrap_or(60_000),
            has_status_records: settings.status_records == Some(true) || heartbeat_ms.is_some(),
            heartbeat_ms,
            verify_interval_ms: interval_ms("verify_interval", &settings.verify_interval)?,
            has_markers: settings.markers == Some(true),
            names_sink: choice(
                "repair",
                &settings.repair,
                &[("resend", false), ("compare", true)],
            )?,
            on_reject: choice("on_reject", &settings.on_reject, &on_reject)?,
            batch_records_max: match settings.batch_size {
                None | Some(0) => usize::MAX,
                Some(records) => records as usize,
            },
            timeout_ms,
        })
    }

    /// Whether a repair can delete rows at the destination.
    pub fn sweeps(&self) -> bool {
        self.has_markers || self.compares()
    }

    /// Whether a repair reads the topic back. With markers, a row that is not sent again would be deleted.
    pub fn compares(&self) -> bool {
        self.names_sink && !self.has_markers
    }
}

fn guarantee(settings: &SinkSettings) -> Result<Guarantee, InvalidValue> {
    let all = [
        ("at-least-once", Guarantee::Fenced),
        ("exactly-once", Guarantee::ExactlyOnce),
    ];
    let guarantee = choice("delivery", &settings.delivery, &all)?;
    if settings.kafka.is_some() && settings.fencing != Some(false) {
        return Ok(guarantee);
    }
    if guarantee == Guarantee::ExactlyOnce {
        return Err(InvalidValue::of(
            "fencing",
            "must be true for exactly-once delivery",
        ));
    }
    Ok(Guarantee::Unfenced)
}

/// The first value is the default.
fn choice<T: Copy>(key: &str, text: &Option<String>, all: &[(&str, T)]) -> Result<T, InvalidValue> {
    named(text.as_deref().unwrap_or(all[0].0), all).map_err(|error| InvalidValue::of(key, error))
}
