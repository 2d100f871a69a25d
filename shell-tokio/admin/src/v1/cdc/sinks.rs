//! Manages sinks.

use axum::Json;
use axum::extract::Path;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::cdc::{NewSink, SinkDetails, SinkReset};
use kingbus_api::cdc::SinkStatus;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_binlog::scn::Scn;
use kingbus_cdc_runtime::changes::Streams;
use kingbus_cdc_runtime::sinks;
use kingbus_log::state::catalog::Catalog;
use kingbus_log::state::cdc::{CdcChange, Checkpoint, SinkChange};
use kingbus_platform::os;
use kingbus_sink::{Config, check_name, merge};

use super::change_range;
use crate::Port;
use crate::server::errors::Failure;
use crate::server::signature::JsonBody;

pub(crate) async fn list(port: Port) -> Result<Json<Vec<SinkStatus>>, Response> {
    Ok(Json(port.status().await?.sinks))
}

pub(crate) async fn get(
    port: Port,
    Path(name): Path<String>,
) -> Result<Json<SinkDetails>, Failure> {
    let node = port.node().await?;
    let catalog = node.catalog().await?;
    let status = node
        .current_status()
        .await?
        .sinks
        .into_iter()
        .find(|sink| sink.name == name)
        .ok_or_else(not_found)?;
    let stored = settings(&port, &catalog, &name)?;
    let consumer = catalog.cdc.consumers.get(&name);
    let url = stored.url.map(|_| status.destination.clone());
    Ok(Json(SinkDetails {
        status,
        position: StreamPosition {
            progress: None,
            ..catalog.position(&name).unwrap_or_default()
        }
        .to_string(),
        added_tables: consumer
            .iter()
            .flat_map(|state| state.tables.clone())
            .collect(),
        snapshot: consumer.and_then(|state| state.snapshot_text()),
        settings: SinkSettings {
            url,
            password: None,
            ssl_key: None,
            secret: None,
            ..stored
        },
    }))
}

pub(crate) async fn add(port: Port, body: JsonBody<NewSink>) -> Result<Json<SinkDetails>, Failure> {
    let NewSink {
        name,
        after,
        snapshot,
        settings,
    } = body.parse_redacted()?;
    check_name(&name)?;
    let mut settings = merge(&SinkSettings::default(), &settings)?;
    let generates = settings.url.is_some() && settings.secret.is_none();
    let generated = generates.then(|| {
        settings
            .secret
            .insert(hex::encode(os::random::<[u8; 32]>()))
            .clone()
    });
    let (definition, config) = sinks::define(&name, settings, &port.keys).await?;
    let streams = port.streams().await?;
    let position = resolve(&streams, after.as_deref().unwrap_or("latest")).await?;
    let start = checkpoint(&streams, position, snapshot.then_some(config)).await?;
    streams
        .node
        .change_cdc(CdcChange::AddSink(name.clone(), definition, start))
        .await?;
    let mut details = get(port, Path(name)).await?;
    details.settings.secret = generated;
    Ok(details)
}

pub(crate) async fn patch(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<SinkSettings>,
) -> Result<Json<Done>, Failure> {
    let stored = settings(&port, &port.node().await?.catalog().await?, &name)?;
    let (definition, _) =
        sinks::define(&name, merge(&stored, &body.parse_redacted()?)?, &port.keys).await?;
    port.change_cdc(CdcChange::Sink(name, SinkChange::Configure(definition)))
        .await
}

pub(crate) async fn reset(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<SinkReset>,
) -> Result<Json<Done>, Failure> {
    let (SinkReset { after, snapshot }, streams) = (body.parse()?, port.streams().await?);
    let catalog = streams.node.catalog().await?;
    let config = Config::new(&name, settings(&port, &catalog, &name)?)?;
    let position = match after {
        Some(after) => resolve(&streams, &after).await?,
        None if snapshot => catalog.position(&name).unwrap_or_default(),
        None => return Err("give after, snapshot, or both".into()),
    };
    let start = checkpoint(&streams, position, snapshot.then_some(config)).await?;
    port.change_cdc(CdcChange::Sink(name, SinkChange::Reset(start)))
        .await
}

pub(crate) async fn pause(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::Sink(name, SinkChange::Pause))
        .await
}

pub(crate) async fn resume(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::Sink(name, SinkChange::Resume))
        .await
}

pub(crate) async fn delete(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::Sink(name, SinkChange::Remove))
        .await
}

fn settings(port: &Port, catalog: &Catalog, name: &str) -> Result<SinkSettings, Refusal> {
    sinks::settings_of(
        catalog.cdc.sinks.get(name).ok_or_else(not_found)?,
        &port.keys,
    )
    .map_err(Refusal::unavailable)
}

/// Returns the position before the first transaction that a reader lacks when it starts after this one.
async fn resolve(streams: &Streams, after: &str) -> Result<StreamPosition, Failure> {
    if let Some(position) = StreamPosition::parse(after)? {
        return Ok(position);
    }
    let after = change_range::parse("after", after)?;
    let (executed, _) = change_range::start(&streams.dumps, &streams.node, &after).await?;
    let status = streams.node.current_status().await?;
    let later = status.executed.minus(&executed);
    Ok(StreamPosition::after(match after {
        Position::Scn(scn) => scn,
        _ if later.is_empty() => status.scn,
        _ => Scn(streams
            .dumps
            .archive()
            .first_of(&streams.node, &later)
            .await?
            .scn
            .0
            - 1),
    }))
}

async fn checkpoint(
    streams: &Streams,
    mut position: StreamPosition,
    snapshot: Option<Config>,
) -> Result<Checkpoint, Refusal> {
    streams.executed_through(position.scn).await?;
    if let Some(config) = snapshot {
        streams
            .check_snapshot(&Job::default(), config.stream)
            .await?;
        position.progress = Some(Progress::initial());
    }
    streams.checkpoint(position).await
}

fn not_found() -> Refusal {
    Refusal::new(
        ErrorCode::NotFound,
        "There is no such sink. See `kingbus sink list`.",
    )
}
