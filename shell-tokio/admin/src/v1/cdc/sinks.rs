//! Manages sinks.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::Path;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::Done;
use kingbus_admin_api::cdc::{NewSink, SinkDetails, SinkReset, StaleSelection, VerifyTable};
use kingbus_api::cdc::SinkStatus;
use kingbus_api::doctor::Diagnosis;
use kingbus_api::input::position::Position;
use kingbus_api::refusal::Refusal;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_api::sink_tables::{TableSet, VerifiedTable};
use kingbus_api::stream_position::{Job, Progress, StreamPosition};
use kingbus_base::version::Version;
use kingbus_binlog::scn::Scn;
use kingbus_cdc_runtime::changes::Streams;
use kingbus_cdc_runtime::sinks;
use kingbus_log::state::cdc::{CdcChange, Checkpoint, SinkChange, SinkDefinition};
use kingbus_mysql::Observation;
use kingbus_mysql_port::query::not_configured;
use kingbus_platform::os;
use kingbus_schema::{Selection, SourceTraits};
use kingbus_sink::needs::Needs;
use kingbus_sink::worker::TICK_MS;
use kingbus_sink::{
    Config, LEASE_MS, TRANSIT_MS_MAX, check_name, hidden, initialize, initialize_copy, merge,
    requests, risks,
};
use tokio::time::{Instant, sleep, timeout};

use super::sink_details::{describe, evidence, load};
use super::{change_range, inspection};
use crate::Port;
use crate::server::connections::ConnectionSlot;
use crate::server::errors::Failure;
use crate::server::signature::JsonBody;
use crate::v1::cluster::doctor::inspect_source;

/// How long a new sink waits for the schema history of a source that has just been set.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn list(port: Port) -> Result<Json<Vec<SinkStatus>>, Response> {
    Ok(Json(port.status().await?.sinks))
}

pub(crate) async fn get(
    port: Port,
    Path(name): Path<String>,
) -> Result<Json<SinkDetails>, Failure> {
    Ok(Json(describe(&port, &name, None).await?))
}

pub(crate) async fn add(port: Port, body: JsonBody<NewSink>) -> Result<Json<SinkDetails>, Failure> {
    Ok(Json(create(&port, body.parse_redacted()?).await?))
}

pub(crate) async fn create(port: &Port, new: NewSink) -> Result<SinkDetails, Failure> {
    let NewSink {
        name,
        after,
        snapshot,
        settings,
    } = new;
    check_name(&name)?;
    let mut settings = merge(&SinkSettings::default(), &settings)?;
    initialize(&mut settings);
    initialize_copy(&mut settings, snapshot, cluster_version(port).await?);
    let generates = settings.url.is_some() && settings.secret.is_none();
    let generated = generates.then(|| settings.secret.insert(random_key()).clone());
    let (definition, config) = define(port, &name, settings).await?;
    let streams = port.streams().await?;
    let position = resolve(&streams, after.as_deref().unwrap_or("latest")).await?;
    let start = checkpoint(&streams, position, snapshot.then_some(&config)).await?;
    let source = check_risks(port, &config).await?;
    streams
        .node
        .change_cdc(CdcChange::AddSink(name.clone(), definition, start))
        .await?;
    let mut details = describe(port, &name, source.as_ref()).await?;
    details.settings.secret = generated;
    Ok(details)
}

/// Fails if a new sink is unsafe. Returns what it has seen of the source.
async fn check_risks(port: &Port, config: &Config) -> Result<Option<Observation>, Failure> {
    let source = inspect_source(port).await;
    let deadline = Instant::now() + HISTORY_TIMEOUT;
    let mut known = evidence(port, source.as_ref()).await?;
    while known.history.is_none() && risks::needs_history(config) && Instant::now() < deadline {
        sleep(Duration::from_millis(TICK_MS)).await;
        known = evidence(port, source.as_ref()).await?;
    }
    if let Some(history) = &known.history {
        hidden::check_patterns(&config.settings, history)?;
    }
    let selection = config
        .stream
        .filter
        .clone()
        .for_source(known.source.folds_case);
    risks::check((config, &selection), None, &known)?;
    Ok(source)
}

/// Fails if a new sink would be refused, or cannot start at this position.
pub(crate) async fn check_new(
    port: &Port,
    name: &str,
    settings: &SinkSettings,
    after: Option<&str>,
) -> Result<(), Failure> {
    let mut settings = merge(&SinkSettings::default(), settings)?;
    initialize(&mut settings);
    let (_, config) = define(port, name, settings).await?;
    check_risks(port, &config).await?;
    let streams = port.streams().await?;
    let position = resolve(&streams, after.unwrap_or("latest")).await?;
    checkpoint(&streams, position, None).await?;
    Ok(())
}

pub(crate) async fn patch(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<SinkSettings>,
) -> Result<Json<Done>, Failure> {
    let change = plan_change(&port, &name, &body.parse_redacted()?).await?;
    port.change_cdc(change).await
}

/// Validates a change of a sink's settings.
pub(crate) async fn plan_change(
    port: &Port,
    name: &str,
    changed: &SinkSettings,
) -> Result<CdcChange, Failure> {
    let (stored, old) = load(port, name).await?;
    let (definition, new) = define(port, name, merge(&old.settings, changed)?).await?;
    let source = inspect_source(port).await;
    let evidence = evidence(port, source.as_ref()).await?;
    let history = evidence.history.as_deref();
    if let Some(history) = history {
        hidden::check_patterns(changed, history)?;
    }
    let reveal = changed.reveal.as_deref().unwrap_or_default();
    let selections = [&stored.selection(&old), &stored.selection(&new)];
    hidden::check_edit(name, selections, reveal, history)?;
    risks::check(
        (&new, selections[1]),
        Some((&old, selections[0])),
        &evidence,
    )?;
    let update = requests::configure(
        &stored,
        &old,
        &new,
        definition,
        changed.tables.is_some() || changed.unset.iter().flatten().any(|name| name == "tables"),
        history,
    );
    Ok(CdcChange::UpdateSink(name.to_owned(), update))
}

pub(crate) async fn reset(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<SinkReset>,
) -> Result<Json<Done>, Failure> {
    let (SinkReset { after, snapshot }, streams) = (body.parse()?, port.streams().await?);
    let (stored, config) = load(&port, &name).await?;
    let position = match after {
        Some(after) => resolve(&streams, &after).await?,
        None if snapshot => requests::current_position(&stored)?,
        None => return Err("give after, snapshot, or both".into()),
    };
    let start = checkpoint(&streams, position, snapshot.then_some(&config)).await?;
    let update = requests::reset(&stored, start);
    port.change_cdc(CdcChange::UpdateSink(name, update)).await
}

pub(crate) async fn test(
    port: Port,
    Path(name): Path<String>,
) -> Result<Json<Vec<Diagnosis>>, Failure> {
    let (stored, config) = load(&port, &name).await?;
    let history = port
        .tracker
        .current(&*port.node().await?)
        .await
        .unwrap_or_default();
    let selection = stored.selection(&config);
    let tables =
        history.map(|history| history.list(selection.clone(), selection, SourceTraits::default()));
    let needs = Needs::of(&config, &stored, &tables.unwrap_or_default());
    Ok(Json(sinks::test(config, needs, stored.sink_id()).await?))
}

pub(crate) async fn verify(
    port: Port,
    Extension(slot): Extension<ConnectionSlot>,
    Path(name): Path<String>,
    body: JsonBody<VerifyTable>,
) -> Result<Json<VerifiedTable>, Failure> {
    let Some(TableSet::Table(table)) = inspection::tables(Some(&body.parse()?.table))?.as_set()
    else {
        return Err("table: give one table, as DATABASE.TABLE".into());
    };
    let (_, config) = load(&port, &name).await?;
    config.require_copy()?;
    require_query_server(&port).await?;
    slot.remove_deadline();
    Ok(Json(
        sinks::verify(&port.streams().await?, Arc::new(config), table).await?,
    ))
}

pub(crate) async fn skip(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    let (stored, _) = load(&port, &name).await?;
    port.change_cdc(CdcChange::UpdateSink(name, requests::skip(&stored)?))
        .await
}

pub(crate) async fn repair(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<StaleSelection>,
) -> Result<Json<Done>, Failure> {
    let tables = stale_selection(&body)?;
    let (stored, config) = load(&port, &name).await?;
    config.require_copy()?;
    require_query_server(&port).await?;
    let history = port
        .tracker
        .current(&*port.node().await?)
        .await
        .unwrap_or_default();
    let update = requests::repair(&stored, &config, tables, history.as_deref())?;
    port.change_cdc(CdcChange::UpdateSink(name, update)).await
}

pub(crate) async fn acknowledge(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<StaleSelection>,
) -> Result<Json<Done>, Failure> {
    let (stored, config) = load(&port, &name).await?;
    let update = match body.parse()? {
        StaleSelection {
            tables: None,
            dead_letters: true,
        } => requests::acknowledge_dead_letters(),
        _ => requests::acknowledge(&stored, &config, stale_selection(&body)?)?,
    };
    port.change_cdc(CdcChange::UpdateSink(name, update)).await
}

pub(crate) async fn pause(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    let done = port
        .change_cdc(CdcChange::Sink(name.clone(), SinkChange::Pause))
        .await?;
    // A change that follows at once would discard the position that the holder is about to store.
    let released = async {
        while let Ok((stored, config)) = load(&port, &name).await
            && config.topics.is_some()
            && stored.sink.holder.is_some()
        {
            sleep(Duration::from_millis(TICK_MS)).await;
        }
    };
    let _ = timeout(Duration::from_millis(LEASE_MS + TRANSIT_MS_MAX), released).await;
    Ok(done)
}

pub(crate) async fn resume(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::Sink(name, SinkChange::Resume))
        .await
}

pub(crate) async fn delete(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Failure> {
    port.change_cdc(CdcChange::Sink(name, SinkChange::Remove))
        .await
}

pub(crate) async fn define(
    port: &Port,
    name: &str,
    mut settings: SinkSettings,
) -> Result<(SinkDefinition, Arc<Config>), Failure> {
    if settings.mask_columns.is_some() {
        settings.mask_key.get_or_insert_with(random_key);
    }
    let (definition, config) = sinks::define(name, settings, &port.keys).await?;
    config.check_version(cluster_version(port).await?)?;
    Ok((definition, config))
}

async fn cluster_version(port: &Port) -> Result<Version, Refusal> {
    let status = port.node().await?.current_status().await?;
    Ok(Version(status.cluster_version))
}

async fn require_query_server(port: &Port) -> Result<(), Refusal> {
    let catalog = port.node().await?.applied_catalog().await?;
    catalog.query_server().map(drop).ok_or_else(not_configured)
}

fn stale_selection(body: &JsonBody<StaleSelection>) -> Result<Selection, Failure> {
    let StaleSelection {
        tables: patterns,
        dead_letters,
    } = body.parse()?;
    if dead_letters {
        return Err("dead_letters: applies only to an acknowledgement without tables".into());
    }
    let selection = inspection::tables(patterns.as_deref())?;
    if patterns.is_some() && selection.is_all() {
        return Err("tables: is empty. Leave it out for all stale tables".into());
    }
    Ok(selection)
}

fn random_key() -> String {
    hex::encode(os::random::<[u8; 32]>())
}

/// Returns the position before the first transaction that a reader lacks when it starts after this one.
async fn resolve(streams: &Streams, after: &str) -> Result<StreamPosition, Failure> {
    if let Some(position) = StreamPosition::parse(after)? {
        change_range::require_no_gap(&streams.node, &Position::Scn(position.scn)).await?;
        return Ok(position);
    }
    let after = change_range::parse("after", after)?;
    change_range::require_no_gap(&streams.node, &after).await?;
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
    snapshot: Option<&Config>,
) -> Result<Checkpoint, Refusal> {
    streams.executed_through(position.scn).await?;
    if let Some(config) = snapshot {
        config.require_copy()?;
        streams
            .check_snapshot(&Job::default(), config.stream.clone())
            .await?;
        position.progress = Some(Progress::initial());
    }
    streams.checkpoint(position).await
}
