//! Manages consumers, the named clients of the change stream. Their positions are stored in the
//! Raft log, so every node knows them, and binlog is retained for them.

use axum::Json;
use axum::extract::{Path, State};
use axum::response::Response;
use kingbus_core::api::refusal::{ErrorCode, Refusal};
use kingbus_core::api::search::SearchKey;
use kingbus_core::api::status::{ConsumerStatus, Status};
use kingbus_core::base::types::Index;
use kingbus_core::binlog::scn::Scn;
use kingbus_core::log::state::consumers::{
    ARCHIVE, CONSUMER_NAME_BYTES_MAX, Consumer, ConsumerChange,
};
use serde::{Deserialize, Serialize};

use super::signature::JsonBody;
use super::{Done, Port, bad_request};
use crate::node::handle::NodeHandle;
use crate::os;

/// Body of `PUT /v1/consumers/{name}`.
#[derive(Debug, Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewPlace {
    /// The `scn` of the last transaction that the consumer has processed.
    pub scn: u64,
}

pub(super) async fn list(State(port): State<Port>) -> Result<Json<Vec<ConsumerStatus>>, Response> {
    Ok(Json(port.status().await?.consumers))
}

pub(super) async fn put(
    State(port): State<Port>,
    Path(name): Path<String>,
    body: JsonBody<NewPlace>,
) -> Result<Json<Done>, Response> {
    let is_name = |byte: u8| byte.is_ascii_graphic() && byte != b'/';
    if name.is_empty() || name.len() > CONSUMER_NAME_BYTES_MAX || !name.bytes().all(is_name) {
        let text = format!(
            "invalid consumer name {name:?}: use 1 to {CONSUMER_NAME_BYTES_MAX} letters, digits or \
             punctuation characters"
        );
        return Err(bad_request(text));
    }
    if name == ARCHIVE {
        let text = format!(
            "The consumer name '{ARCHIVE}' is reserved for the archive's position. Choose another name."
        );
        return Err(bad_request(text));
    }
    let new = body.parse().map_err(bad_request)?;
    let status = port.status().await?;
    port.done(|requests| async move {
        let scn = Scn(new.scn);
        let entry = entry_of(&requests, &status, scn).await?;
        let reported_unix_s = os::unix_time();
        let consumer = Consumer {
            name,
            scn,
            entry,
            reported_unix_s,
        };
        requests.consume(ConsumerChange::Is(consumer)).await
    })
    .await
}

/// Returns the first log entry needed by a consumer that has all transactions up to `scn`.
async fn entry_of(requests: &NodeHandle, status: &Status, scn: Scn) -> Result<Index, Refusal> {
    let (first, last) = (status.first_scn, status.scn);
    if scn.number() > last.number() || scn.generation() > last.generation() {
        let text = format!("SCN {scn} has not been received yet; the newest is {last}");
        return Err(Refusal::new(ErrorCode::NotReceived, text));
    }
    if scn.number() == last.number() {
        return Ok(Index(status.applied));
    }
    if scn.number() < first.number() {
        // The consumer reads from the beginning.
        return Ok(Index(status.first));
    }
    requests
        .find(SearchKey::Scn(scn))
        .await
        .map(|found| found.entry)
}

pub(super) async fn delete(
    State(port): State<Port>,
    Path(name): Path<String>,
) -> Result<Json<Done>, Response> {
    port.done(|requests| async move { requests.consume(ConsumerChange::Remove(name)).await })
        .await
}
