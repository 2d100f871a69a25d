//! Repeats the checks of a new sink for the running sinks and the reader tokens, while this node is the
//! leader. The source may have been reconfigured or replaced since, or may have been unreachable then.

use std::collections::BTreeMap;
use std::time::Duration;

use kingbus_api::cdc::CdcReport;
use kingbus_api::refusal::Refusal;
use kingbus_api::status::Status;
use kingbus_base::version::Version;
use kingbus_cdc_runtime::sinks::config_of;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{CdcChange, SinkDefinition};
use kingbus_mysql::Observation;
use kingbus_node::io::Event;
use kingbus_schema::Selection;
use kingbus_sink::risks::{self, Risk};
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, unlogged};
use kingbus_store::node::handle::NodeHandle;
use tokio::time::Instant;
use tracing::debug;

use super::sink_details::evidence;
use crate::Port;
use crate::v1::cluster::doctor::inspect_source_with;

const INTERVAL: Duration = Duration::from_secs(60);
/// The interval while something is unsafe or needs the column order, or the source has not been seen.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// A busy source starts a file every few seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(3);

struct Audit {
    started: Instant,
    inputs: Inputs,
    interval: Duration,
    /// The latest observation of the source, which may be from an earlier audit.
    source: Option<Observation>,
}

/// What makes another audit due at once.
#[derive(PartialEq)]
struct Inputs {
    /// The source and its binlog file, while it is connected. Only a restart changes a server's filters.
    binlog: Option<(Option<String>, Option<u16>, String)>,
    sinks: Vec<(String, SinkDefinition)>,
    /// Those with column rules.
    tokens: Vec<(String, Selection)>,
}

pub async fn audit_cdc(port: Port) {
    let Ok(node) = port.node().await else {
        return;
    };
    let changed = node.events.subscribe(|event| {
        matches!(
            event,
            Event::CdcChanged
                | Event::RoleChanged { .. }
                | Event::CaughtUp
                | Event::SourceChanged { .. }
                | Event::FileStarted(_)
        )
    });
    let mut reloads = port.config.clone();
    let mut last: Option<Audit> = None;
    while let Some(status) = node.next_status().await {
        let Ok(catalog) = node.applied_catalog().await else {
            continue;
        };
        let inputs = Inputs::of(&port, &status, &catalog);
        if !status.is_ready_leader() || inputs.sinks.is_empty() && inputs.tokens.is_empty() {
            if last.take().is_some() {
                node.report_cdc(CdcReport::Unsafe(BTreeMap::new())).await;
            }
            tokio::select! {
                biased;
                () = changed.wait() => {}
                Ok(()) = reloads.changed() => {}
            }
            continue;
        }
        let (audit, next) = match last.take() {
            Some(audit) if Instant::now() < audit.due(&inputs) => {
                let next = audit.due(&inputs);
                (audit, next)
            }
            previous => {
                let audit = Audit::run(&port, &node, &catalog, inputs, previous).await;
                let next = audit.started + INTERVAL_MIN;
                (audit, next)
            }
        };
        if let Err(refusal) = audit.mark_unlogged(&port, &node, &status).await {
            debug!(reason = refusal.text, "unlogged tables were not marked");
        }
        last = Some(audit);
        changed.wait_until(next).await;
    }
}

impl Audit {
    fn due(&self, inputs: &Inputs) -> Instant {
        self.started
            + if *inputs == self.inputs {
                self.interval
            } else {
                INTERVAL_MIN
            }
    }

    async fn run(
        port: &Port,
        node: &NodeHandle,
        catalog: &Catalog,
        inputs: Inputs,
        previous: Option<Audit>,
    ) -> Audit {
        let started = Instant::now();
        let mut seen = None;
        if inputs.binlog.is_some() {
            seen = inspect_source_with(port, node.host.logins.clone()).await;
        }
        let has_filters = seen
            .as_ref()
            .is_some_and(|seen| seen.binlog_filters.is_some());
        let earlier = previous.and_then(|audit| audit.source);
        if let Some(seen) = seen.as_mut().filter(|_| !has_filters) {
            seen.binlog_filters = earlier.as_ref().and_then(|one| one.binlog_filters.clone());
        }
        let source = seen.or(earlier);

        let (mut problems, mut checks_order) = (BTreeMap::new(), false);
        if let Ok(evidence) = evidence(port, source.as_ref()).await {
            checks_order = (inputs.tokens.iter()).any(|(_, rules)| rules.has_column_rules());
            for (stored, config) in sinks(port, catalog) {
                checks_order |= config.stream.filter.has_column_rules();
                let risks = risks::assess((&config, &stored.selection(&config)), &evidence);
                if let Some(risk) = risks.into_iter().find(Risk::raises_alert) {
                    problems.insert(format!("Sink '{}'", config.name), risk.into_text());
                }
            }
            for (name, rules) in &inputs.tokens {
                let text = risks::of_row_metadata(rules, &evidence);
                problems.extend(text.map(|text| (format!("Reader token '{name}'"), text)));
            }
        }
        let is_settled = has_filters && problems.is_empty() && !checks_order;
        node.report_cdc(CdcReport::Unsafe(problems)).await;
        if checks_order
            && inputs.binlog.is_some()
            && let Err(error) = port.tracker.check_written_tables(node).await
        {
            debug!(%error, "the column order was not checked");
        }
        Audit {
            started,
            inputs,
            interval: if is_settled { INTERVAL } else { RETRY_INTERVAL },
            source,
        }
    }

    async fn mark_unlogged(
        &self,
        port: &Port,
        node: &NodeHandle,
        status: &Status,
    ) -> Result<(), Refusal> {
        let filters = self
            .source
            .as_ref()
            .and_then(|seen| seen.binlog_filters.as_deref());
        let Some(filters) = filters.filter(|filters| !filters.is_empty()) else {
            return Ok(());
        };
        let version = Version(status.cluster_version);
        for (stored, config) in sinks(port, &node.applied_catalog().await?) {
            if let Some(update) = unlogged::marks(&stored, &config, filters, version) {
                node.change_cdc(CdcChange::UpdateSink(config.name, update))
                    .await?;
            }
        }
        Ok(())
    }
}

impl Inputs {
    fn of(port: &Port, status: &Status, catalog: &Catalog) -> Inputs {
        let source = &status.source;
        let sinks = catalog.cdc.sinks.iter();
        let config = port.config.borrow();
        let tokens = config.admin.readers.iter().filter(|reader| {
            reader.stream == config.stream_name() && reader.tables.has_column_rules()
        });
        Inputs {
            binlog: source
                .state
                .is_connected()
                .then(|| (source.host.clone(), source.port, status.binlog.file.clone())),
            sinks: Vec::from_iter(
                sinks.map(|(name, sink)| (name.clone(), sink.definition.clone())),
            ),
            tokens: Vec::from_iter(
                tokens.map(|reader| (reader.name.clone(), reader.tables.clone())),
            ),
        }
    }
}

/// Names the sinks and tokens from which columns or tables are hidden.
pub(super) fn readers_with_exclusions(port: &Port, catalog: &Catalog) -> Vec<String> {
    let sinks = sinks(port, catalog).into_iter().map(|(_, config)| config);
    let sinks = sinks.filter(|sink| sink.stream.filter.has_exclusions());
    let config = port.config.borrow();
    let tokens = (config.admin.readers.iter())
        .filter(|token| token.stream == config.stream_name() && token.tables.has_exclusions());
    sinks
        .map(|sink| format!("sink {}", sink.name))
        .chain(tokens.map(|token| format!("token {}", token.name)))
        .collect()
}

/// Omits a sink whose settings cannot be read, which raises an alert of its own.
fn sinks(port: &Port, catalog: &Catalog) -> Vec<(Box<Assignment>, Config)> {
    let all = catalog.cdc.sinks.keys().filter_map(|name| {
        let stored = Assignment::of(catalog, name)?;
        let config = config_of(name, &stored.sink, &port.keys).ok()?;
        Some((stored, config))
    });
    all.collect()
}
