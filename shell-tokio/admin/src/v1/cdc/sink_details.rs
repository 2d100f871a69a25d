//! Describes a sink for operators: its settings without secrets, its tables, and what will make them stale.

use kingbus_admin_api::cdc::SinkDetails;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::StreamPosition;
use kingbus_cdc_runtime::sinks::config_of;
use kingbus_mysql::Observation;
use kingbus_schema::SourceTraits;
use kingbus_sink::risks::{self, Evidence, Risk};
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, declare_tables, tables};

use crate::Port;

/// Returns a sink's current state and settings.
pub(super) async fn load(port: &Port, name: &str) -> Result<(Box<Assignment>, Config), Refusal> {
    let node = port.node().await?;
    let catalog = node.catalog().await?;
    let stored = Assignment::of(&catalog, name).ok_or_else(not_found)?;
    let config = config_of(name, &stored.sink, &port.keys).map_err(Refusal::unavailable)?;
    Ok((stored, config))
}

/// Without an observation of the source, its variables are those from when ingest last connected.
pub(super) async fn evidence(
    port: &Port,
    source: Option<&Observation>,
) -> Result<Evidence, Refusal> {
    let node = port.node().await?;
    let catalog = node.applied_catalog().await?;
    let stored = catalog.identity.unwrap_or_default().variables;
    let history = port.tracker.current(&node).await;
    Ok(Evidence {
        variables: source.map_or(&*stored, |seen| &seen.variables).clone(),
        binlog_filters: source
            .and_then(|seen| seen.binlog_filters.clone())
            .unwrap_or_default(),
        source: SourceTraits::of(&stored),
        history_error: history.as_ref().err().map(|refusal| refusal.text.clone()),
        history: history.unwrap_or_default(),
        has_query_server: catalog.cdc.query_server.is_some(),
    })
}

/// The source's settings are judged only with an observation, because `SET GLOBAL` outdates the stored ones.
pub(crate) async fn describe(
    port: &Port,
    name: &str,
    source: Option<&Observation>,
) -> Result<SinkDetails, Refusal> {
    let (stored, config) = load(port, name).await?;
    let node = port.node().await?;
    let catalog = node.applied_catalog().await?;
    let sinks = node.current_status().await?.sinks;
    let status = sinks
        .into_iter()
        .find(|sink| sink.name == name)
        .ok_or_else(not_found)?;
    let selection = stored.selection(&config);
    let mut evidence = evidence(port, source).await?;
    if source.is_none() {
        evidence.variables.clear();
    }
    let risks = risks::assess((&config, &selection), &evidence);
    let history = evidence.history.as_ref();
    let known = history
        .map(|history| history.list_each(None, selection.clone(), selection, evidence.source));
    let names = known
        .into_iter()
        .flatten()
        .map(|known| (known.database, known.table));
    let mut settings = kingbus_sink::without_secrets(&config.settings, &status.destination);
    declare_tables(&mut settings, &stored.added_tables);
    Ok(SinkDetails {
        tables: tables::as_known(tables::list(&stored, names), &status),
        warnings: risks.into_iter().map(Risk::into_text).collect(),
        position: StreamPosition {
            progress: None,
            ..stored.position
        }
        .to_string(),
        added_tables: stored.added_tables.into_iter().collect(),
        snapshot: catalog
            .cdc
            .consumers
            .get(name)
            .and_then(|state| state.snapshot_text()),
        settings,
        status,
    })
}

fn not_found() -> Refusal {
    Refusal::new(
        ErrorCode::NotFound,
        "There is no such sink. See `kingbus sinks list`.",
    )
}
