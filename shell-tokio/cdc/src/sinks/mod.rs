//! Runs the sinks while this node is the leader, and reports on them.

mod destination;
pub mod error;
mod headers;
#[cfg_attr(not(feature = "kafka"), path = "no_kafka.rs")]
mod kafka;
mod kafka_destination;
mod read_back;
mod redaction;
mod registry;
mod runner;
mod scheduled_verification;
mod verify;
mod webhook;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kingbus_api::cdc::{CdcReport, SinkReport, Verifications};
use kingbus_api::doctor::Diagnosis;
use kingbus_api::search::SearchKey;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::status::Status;
use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::cdc::{Sink, SinkDefinition};
use kingbus_node::io::Event;
use kingbus_platform::os::timestamp;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_sink::Config;
use kingbus_sink::needs::Needs;
use kingbus_sink::worker::{Assignment, Facts};
use tokio::sync::watch;
use tokio::time::Instant;

use self::destination::Destination;
pub use self::kafka::brokers;
use self::runner::Link;
pub use self::verify::verify;
use crate::changes::Streams;
use crate::sinks::error::SinkError;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// The supervisor's end of one sink's [`Link`].
struct Slot {
    observed: watch::Sender<(Box<Assignment>, Facts)>,
    report: watch::Receiver<Option<(SinkReport, Scn)>>,
    verifications: watch::Receiver<Verifications>,
    reported_records: u64,
    records_per_s: u64,
}

pub async fn run(streams: Streams) {
    let node = &streams.node;
    let changed = node.events.subscribe(|event| {
        matches!(
            event,
            Event::CdcChanged | Event::RoleChanged { .. } | Event::CaughtUp
        )
    });
    let mut slots = BTreeMap::<String, Slot>::new();
    let mut sampled = Instant::now();
    while let Some(status) = node.next_status().await {
        let Ok(mut catalog) = node.applied_catalog().await else {
            continue;
        };
        let leads = status.is_ready_leader() && node.events.is_caught_up();
        catalog
            .cdc
            .sinks
            .retain(|_, _| leads && catalog.stood_down.is_none());
        // A worker stops when its slot is gone.
        slots.retain(|name, _| catalog.cdc.sinks.contains_key(name));
        let mut reports = BTreeMap::new();
        let elapsed = Some(sampled.elapsed()).filter(|time| *time >= REPORT_INTERVAL);
        for name in catalog.cdc.sinks.keys() {
            let stored = Assignment::of(&catalog, name).expect("a sink has a consumer");
            let facts = Facts {
                version: Version(status.cluster_version),
                has_query_server: catalog.cdc.query_server.is_some(),
                history: None,
                current_as_of_us: current_as_of_us(&streams, &status, stored.position.scn).await,
            };
            let observed = (stored, facts);
            let start = || Slot::start(&streams, NodeId(status.node), name, observed.clone());
            let slot = slots.entry(name.clone()).or_insert_with(start);
            slot.observed.send_replace(observed);
            if let Some(report) = slot.report(&streams, &status, elapsed).await {
                reports.insert(name.clone(), report);
            }
        }
        sampled += elapsed.unwrap_or_default();
        if slots.is_empty() {
            changed.wait().await;
        } else {
            node.report_cdc(CdcReport::Sinks(reports)).await;
            changed.wait_until(sampled + REPORT_INTERVAL).await;
        }
    }
}

impl Slot {
    fn start(
        streams: &Streams,
        node: NodeId,
        name: &str,
        observed: (Box<Assignment>, Facts),
    ) -> Slot {
        let observed = watch::Sender::new(observed);
        let link = Link {
            streams: streams.clone(),
            name: name.to_owned(),
            observed: observed.subscribe(),
            report: watch::Sender::default(),
        };
        let report = link.report.subscribe();
        let verifications = watch::Sender::default();
        let counts = verifications.subscribe();
        streams
            .node
            .tasks
            .spawn(scheduled_verification::run(link.clone(), verifications));
        // It outlives the slot, to release the sink.
        streams.node.tasks.spawn(runner::run(link, node));
        Slot {
            observed,
            report,
            verifications: counts,
            reported_records: 0,
            records_per_s: 0,
        }
    }

    /// Returns `None` while the sink is starting. `elapsed` is the time since the rate was last sampled.
    async fn report(
        &mut self,
        streams: &Streams,
        status: &Status,
        elapsed: Option<Duration>,
    ) -> Option<SinkReport> {
        let (report, acknowledged) = self.report.borrow().clone()?;
        if let Some(elapsed) = elapsed {
            let records = report.records.saturating_sub(self.reported_records);
            self.reported_records = report.records;
            self.records_per_s = (records as f64 / elapsed.as_secs_f64()).round() as u64;
        }
        let oldest_us = committed_us(streams, acknowledged.number() + 1).await;
        let mut lag_ms = oldest_us.and_then(timestamp::ms_since);
        if !status.source.is_current() {
            let mut unconfirmed_ms = status.source.complete_ago_ms();
            if unconfirmed_ms.is_none() {
                let newest_us = committed_us(streams, status.scn.number()).await;
                unconfirmed_ms = newest_us.and_then(timestamp::ms_since);
            }
            lag_ms = lag_ms.max(unconfirmed_ms);
        }
        Some(SinkReport {
            lag_ms: lag_ms.unwrap_or(0),
            records_per_s: self.records_per_s,
            verifications: self.verifications.borrow().clone(),
            ..report
        })
    }
}

/// Returns a time at which the source had committed nothing after this position.
async fn current_as_of_us(streams: &Streams, status: &Status, position: Scn) -> Option<u64> {
    if position.number() < status.scn.number() {
        return committed_us(streams, position.number()).await;
    }
    let ago_ms = status.source.complete_ago_ms()?;
    Some(timestamp::unix_ms().saturating_sub(ago_ms) * 1_000)
}

async fn committed_us(streams: &Streams, number: u64) -> Option<u64> {
    let found = streams.node.find(SearchKey::Scn(Scn(number))).await;
    Some(found.ok()?.committed_us).filter(|us| *us > 0)
}

/// Checks a sink's destination without changing it.
pub async fn test(config: Config, needs: Needs, sink_id: u64) -> Result<Vec<Diagnosis>, SinkError> {
    let destination = Destination::new(&Arc::new(config), sink_id, 0).await?;
    Ok(destination.test(needs).await)
}

/// Validates and encrypts a sink's settings.
pub async fn define(
    name: &str,
    mut settings: SinkSettings,
    keys: &Keys,
) -> Result<(SinkDefinition, Arc<Config>), SinkError> {
    settings.kafka = settings.kafka.as_deref().map(kafka::brokers).transpose()?;
    let config = Arc::new(Config::new(name, settings)?);
    let destination = Destination::new(&config, 0, 0)
        .await?
        .validate(&config)
        .await?;
    let settings = keys.seal(&Secret::new(serde_json::json!(config.settings).to_string()));
    Ok((
        SinkDefinition {
            destination,
            settings,
        },
        config,
    ))
}

pub fn config_of(name: &str, sink: &Sink, keys: &Keys) -> Result<Config, SinkError> {
    let json = keys
        .open(&sink.definition.settings)
        .map_err(SinkError::Secret)?;
    let settings = serde_json::from_str(json.reveal()).map_err(|_| SinkError::NewerVersion)?;
    Ok(Config::new(name, settings)?)
}
