//! Manages consumers, the named clients of the change stream. Their positions are stored in the
//! Raft log, so every node knows them, and binlog is retained for them.

use axum::extract::Path;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::Done;
use kingbus_admin_api::cdc::{NewPlace, NewSnapshot};
use kingbus_api::status::ConsumerStatus;
use kingbus_api::stream_position::{Job, StreamPosition};
use kingbus_binlog::scn::Scn;
use kingbus_cdc::StreamOptions;
use kingbus_log::state::cdc::CdcChange;
use kingbus_log::state::consumers::{ARCHIVE, CONSUMER_NAME_BYTES_MAX, Consumer, ConsumerChange};
use kingbus_schema::Selection;
use kingbus_sink::requests;

use super::{inspection, sink_details};
use crate::server::errors::Failure;
use crate::server::signature::JsonBody;
use crate::{Port, bad_request, node_refusal};

/// Maximum length of a position, and of the patterns and keys that become a part of one.
const POSITION_BYTES_MAX: usize = 32 << 10;
const JOB_BYTES_MAX: usize = 1 << 10;

const BELONGS_TO_SINK: &str = "This consumer belongs to a sink. Use the admin token.";

pub(crate) async fn list(port: Port) -> Result<Json<Vec<ConsumerStatus>>, Response> {
    Ok(Json(port.status().await?.consumers))
}

pub(crate) async fn put(
    port: Port,
    Path(name): Path<String>,
    body: JsonBody<NewPlace>,
) -> Result<Json<Done>, Response> {
    let is_name = |byte: u8| byte.is_ascii_graphic() && byte != b'/';
    if name.is_empty() || name.len() > CONSUMER_NAME_BYTES_MAX || !name.bytes().all(is_name) {
        let text = format!(
            "invalid consumer name {name:?}: use 1 to {CONSUMER_NAME_BYTES_MAX} letters, digits or \
             punctuation characters other than /"
        );
        return Err(bad_request(text));
    }
    if name == ARCHIVE {
        let text = format!(
            "The consumer name '{ARCHIVE}' is reserved for the archive's position. Choose another name."
        );
        return Err(bad_request(text));
    }
    let position = match body.parse().map_err(bad_request)? {
        NewPlace {
            scn: Some(scn),
            position: None,
        } => Some(StreamPosition::after(Scn(scn))),
        NewPlace {
            scn: None,
            position: Some(text),
        } if text.len() <= POSITION_BYTES_MAX => StreamPosition::of_stream(&text),
        _ => None,
    };
    let position = position.ok_or_else(|| {
        bad_request("give either the `scn` or the `position` of a line".to_owned())
    })?;
    let streams = port.streams().await.map_err(node_refusal)?;
    port.done(async |node| {
        let at = streams.checkpoint(position).await?;
        if at.position != StreamPosition::after(at.position.scn) {
            return node.change_cdc(CdcChange::SavePosition(name, at)).await;
        }
        node.consume(ConsumerChange::Is(Consumer {
            name,
            scn: at.position.scn,
            entry: at.entry,
            reported_unix_s: at.unix_s,
        }))
        .await
    })
    .await
}

pub(crate) async fn snapshot(
    port: Port,
    Path(name): Path<String>,
    privileges: Option<Extension<Selection>>,
    body: JsonBody<NewSnapshot>,
) -> Result<Json<Done>, Failure> {
    let (NewSnapshot { tables, from, to }, streams) = (body.parse()?, port.streams().await?);
    let selection = inspection::tables(Some(&tables))?;
    let bytes = tables.len() + from.iter().chain(&to).map(String::len).sum::<usize>();
    if selection.is_all() || selection.has_exclusions() || bytes > JOB_BYTES_MAX {
        return Err(format!(
            "tables: name tables without exclusions, in at most {JOB_BYTES_MAX} bytes"
        )
        .into());
    } else if (from.is_some() || to.is_some()) && selection.single_table().is_none() {
        return Err("tables: a key range needs exactly one table".into());
    }
    let job = Job { tables, from, to };
    if !streams.node.catalog().await?.cdc.sinks.contains_key(&name) {
        let options = StreamOptions {
            privileges: privileges.map(|one| one.0).unwrap_or_default(),
            ..StreamOptions::default()
        };
        streams.check_snapshot(&job, options).await?;
        return port
            .change_cdc(CdcChange::RequestSnapshot(name, Some(job)))
            .await;
    }
    if privileges.is_some() {
        return Err(BELONGS_TO_SINK.into());
    }
    let (stored, config) = sink_details::load(&port, &name).await?;
    config.require_copy()?;
    streams.check_snapshot(&job, config.stream.clone()).await?;
    let history = port
        .tracker
        .current(&streams.node)
        .await
        .unwrap_or_default();
    port.change_cdc(requests::snapshot(
        &stored,
        &config,
        job,
        history.as_deref(),
    ))
    .await
}

pub(crate) async fn cancel_snapshots(
    port: Port,
    Path(name): Path<String>,
    privileges: Option<Extension<Selection>>,
) -> Result<Json<Done>, Failure> {
    let cdc = port.node().await?.catalog().await?.cdc;
    if privileges.is_some() && cdc.sinks.contains_key(&name) {
        return Err(BELONGS_TO_SINK.into());
    }
    if cdc
        .consumers
        .get(&name)
        .is_some_and(|state| state.has_ended_snapshots())
    {
        return Ok(Json(Done { done: true }));
    }
    port.change_cdc(CdcChange::RequestSnapshot(name, None))
        .await
}

pub(crate) async fn delete(port: Port, Path(name): Path<String>) -> Result<Json<Done>, Response> {
    port.done(|requests| async move { requests.consume(ConsumerChange::Remove(name)).await })
        .await
}
