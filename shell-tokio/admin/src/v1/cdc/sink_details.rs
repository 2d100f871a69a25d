//! Describes a sink for operators: its settings without secrets, its tables, and what will make them stale.

use kingbus_admin_api::cdc::SinkDetails;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::stream_position::StreamPosition;
use kingbus_cdc_runtime::sinks::config_of;
use kingbus_mysql::Observation;
use kingbus_schema::SourceTraits;
use kingbus_sink::risks::{self, Evidence};
use kingbus_sink::worker::Assignment;
use kingbus_sink::{Config, hidden, tables};

use crate::Port;

/// Returns a sink's current state and settings.
pub(super) async fn load(port: &Port, name: &str) -> Result<(Box<Assignment>, Config), Refusal> {
    let node = port.node().await?;
    let catalog = node.catalog().await?;
    let stored = Assignment::of(&catalog, name).ok_or_else(not_found)?;
    let config = config_of(name, &stored.sink, &port.keys).map_err(Refusal::unavailable)?;
    Ok((stored, config))
}

/// Without a fresh observation of the source, its settings are those that the cluster has stored.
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
    let variables = catalog.identity.unwrap_or_default().variables;
    let selection = stored.selection(&config);
    let history = port.tracker.current(&node).await.unwrap_or_default();
    let unmatched = history
        .as_ref()
        .map(|history| risks::unmatched_patterns(&config, &selection, history));
    let inherited = history
        .as_ref()
        .map(|history| risks::inherited_rules(&selection, history));
    let relatives = history
        .as_ref()
        .map(|history| hidden::relatives_of_excluded(&selection, history));
    let known = history
        .map(|history| history.list(selection.clone(), selection, SourceTraits::of(&variables)));
    let evidence = Evidence {
        variables: source.map_or(&variables, |seen| &seen.variables),
        binlog_filters: source
            .and_then(|seen| seen.binlog_filters.as_deref())
            .unwrap_or_default(),
        tables: known.as_deref(),
        unmatched: unmatched.unwrap_or_default(),
        inherited: inherited.unwrap_or_default(),
        relatives: relatives.unwrap_or_default(),
        has_query_server: catalog.cdc.query_server.is_some(),
    };
    let warnings = risks::assess(&config, &evidence);
    let names = known
        .into_iter()
        .flatten()
        .map(|known| (known.database, known.table));
    Ok(SinkDetails {
        tables: tables::list(&stored, names),
        warnings,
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
        settings: kingbus_sink::without_secrets(&config.settings, &status.destination),
        status,
    })
}

fn not_found() -> Refusal {
    Refusal::new(
        ErrorCode::NotFound,
        "There is no such sink. See `kingbus sinks list`.",
    )
}
