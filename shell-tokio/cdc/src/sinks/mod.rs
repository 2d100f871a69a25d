//! Runs the sinks while this node is the leader, and reports on them.

pub mod error;
mod kafka;
mod webhook;
mod worker;

use std::collections::BTreeMap;
use std::time::Duration;

use kingbus_api::cdc::{CdcReport, SinkReport};
use kingbus_api::search::SearchKey;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_base::backoff::Backoff;
use kingbus_base::invalid::InvalidValue;
use kingbus_base::types::{Index, NodeId};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{Sink, SinkDefinition};
use kingbus_node::io::Event;
use kingbus_platform::os::timestamp;
use kingbus_platform::secret::{Keys, Secret};
use kingbus_sink::{Config, Outcome, Record};
use tokio::sync::watch;
use tokio::time::Instant;

use self::kafka::Kafka;
use self::webhook::Webhook;
use self::worker::Worker;
use crate::changes::Streams;
use crate::sinks::error::SinkError;

const REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Spaces out the starts of interrupted workers, each of which writes to the Raft log.
const RESTART: Backoff = Backoff::new(500, 8_000);

/// Keeps the reports of all sinks within one control message.
const TEXT_CHARS_MAX: usize = 700;

/// This node's state for one sink. It outlives the workers, so that counts and errors do.
#[derive(Default)]
struct Slot {
    /// Closed once the worker has ended.
    worker: Option<watch::Sender<Option<Index>>>,
    /// When the latest worker started, and with which settings.
    started: Option<(Instant, SinkDefinition)>,
    activity: watch::Sender<Activity>,
    reported_records: u64,
    records_per_s: u64,
}

#[derive(Clone, Default)]
struct Activity {
    report: SinkReport,
    /// Set while the worker delivers.
    acknowledged: Option<Scn>,
    /// Workers that were interrupted since the sink last made progress.
    interruptions: u32,
}

enum Destination {
    Kafka(Kafka),
    Webhook(Box<Webhook>),
}

pub async fn run(streams: Streams) {
    let node = &streams.node;
    let changed = node.events.subscribe(|event| {
        matches!(
            event,
            Event::CdcChanged | Event::RoleChanged { .. } | Event::CaughtUp
        )
    });
    let (mut slots, mut sampled) = (BTreeMap::<String, Slot>::new(), Instant::now());
    while let Some(status) = node.next_status().await {
        let Ok(mut catalog) = node.applied_catalog().await else {
            continue;
        };
        let leads = status.leader == Some(status.node) && node.events.is_caught_up();
        catalog
            .cdc
            .sinks
            .retain(|_, _| leads && catalog.stood_down.is_none());
        // A worker stops when its slot is gone.
        slots.retain(|name, _| catalog.cdc.sinks.contains_key(name));
        let (mut reports, elapsed) = (
            BTreeMap::new(),
            Some(sampled.elapsed()).filter(|time| *time >= REPORT_INTERVAL),
        );
        for (name, sink) in &catalog.cdc.sinks {
            let slot = slots.entry(name.clone()).or_default();
            slot.supervise(&streams, NodeId(status.node), name, sink);
            reports.extend(
                slot.report(&streams, &catalog, name, elapsed)
                    .await
                    .map(|report| (name.clone(), report)),
            );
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
    fn supervise(&mut self, streams: &Streams, node: NodeId, name: &str, sink: &Sink) {
        let epoch = sink.should_run().then_some(sink.epoch);
        self.worker.take_if(|wanted| wanted.is_closed());
        match &self.worker {
            Some(wanted) => drop(wanted.send_replace(epoch)),
            None if !sink.should_run() => self.activity.send_modify(|activity| {
                activity.report.error = None;
                activity.interruptions = 0;
            }),
            None if self.is_backing_off(&sink.definition) => {}
            None => {
                let (sender, wanted) = watch::channel(epoch);
                let worker = Worker {
                    streams: streams.clone(),
                    name: name.to_owned(),
                    wanted,
                    activity: self.activity.clone(),
                };
                // It outlives the slot, to hand the sink back.
                streams.node.tasks.spawn(worker.run(node, sink.clone()));
                self.worker = Some(sender);
                self.started = Some((Instant::now(), sink.definition.clone()));
            }
        }
    }

    /// New settings are tried at once.
    fn is_backing_off(&self, definition: &SinkDefinition) -> bool {
        let Some((started, previous)) = &self.started else {
            return false;
        };
        let interruptions = self.activity.borrow().interruptions;
        let delay = Duration::from_millis(RESTART.delay_ms(interruptions));
        interruptions > 0 && previous == definition && started.elapsed() < delay
    }

    /// Returns `None` while the sink is starting. `elapsed` is the time since the rate was last sampled.
    async fn report(
        &mut self,
        streams: &Streams,
        catalog: &Catalog,
        name: &str,
        elapsed: Option<Duration>,
    ) -> Option<SinkReport> {
        let Activity {
            mut report,
            acknowledged,
            ..
        } = self.activity.borrow().clone();
        (acknowledged.is_some() || report.error.is_some() || self.worker.is_none()).then_some(())?;
        if let Some(elapsed) = elapsed {
            let records =
                report.records - std::mem::replace(&mut self.reported_records, report.records);
            self.records_per_s = (records as f64 / elapsed.as_secs_f64()).round() as u64;
        }
        let next = acknowledged
            .unwrap_or(catalog.consumers.get(name)?.scn)
            .number()
            + 1;
        let oldest = streams.node.find(SearchKey::Scn(Scn(next))).await;
        report.lag_ms = oldest
            .ok()
            .and_then(|found| timestamp::ms_since(found.committed_us))
            .unwrap_or(0);
        for text in report.error.iter_mut().chain(&mut report.warning) {
            *text = format!("{text:.TEXT_CHARS_MAX$}");
        }
        Some(SinkReport {
            records_per_s: self.records_per_s,
            ..report
        })
    }
}

impl Destination {
    /// Fails if the settings are unusable. It does not wait for the destination.
    async fn new(name: &str, config: &Config, epoch: Index) -> Result<Destination, InvalidValue> {
        Ok(match config.topics {
            Some(_) => Destination::Kafka(Kafka::new(config)),
            None => {
                Destination::Webhook(Box::new(Webhook::new(name, &config.settings, epoch).await?))
            }
        })
    }

    /// Sends a batch. `stalled` is called now and then while it takes too long.
    async fn send(&mut self, records: &[Record], stalled: &(dyn Fn(String) + Sync)) -> Outcome {
        match self {
            Destination::Kafka(kafka) => kafka.send(records, stalled).await,
            Destination::Webhook(webhook) => {
                webhook.send(records).await.map_err(|failure| (0, failure))
            }
        }
    }

    /// Returns once nothing more can be sent.
    async fn close(self) {
        if let Destination::Kafka(mut kafka) = self {
            kafka.disconnect().await;
        }
    }
}

/// Validates and encrypts a sink's settings.
pub async fn define(
    name: &str,
    mut settings: SinkSettings,
    keys: &Keys,
) -> Result<(SinkDefinition, Config), SinkError> {
    settings.kafka = settings.kafka.as_deref().map(kafka::brokers).transpose()?;
    let config = Config::new(name, settings)?;
    let destination = match Destination::new(name, &config, Index(0)).await? {
        Destination::Kafka(kafka) => kafka.check().await?,
        Destination::Webhook(webhook) => webhook.origin(),
    };
    let settings = keys.seal(&Secret::new(serde_json::json!(config.settings).to_string()));
    Ok((
        SinkDefinition {
            destination,
            settings,
        },
        config,
    ))
}

pub fn settings_of(sink: &Sink, keys: &Keys) -> Result<SinkSettings, SinkError> {
    let json = keys
        .open(&sink.definition.settings)
        .map_err(SinkError::Secret)?;
    serde_json::from_str(json.reveal()).map_err(|_| SinkError::NewerVersion)
}
