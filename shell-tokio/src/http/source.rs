//! Serves the endpoints that show, configure, pause and test the source.

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use kingbus_core::api::refusal::Refusal;
use kingbus_core::api::status::{SourceStatus, Status};
use kingbus_core::log::state::catalog::SourceDefinition;
use tracing::info;

use super::operations::Started;
use super::signature::JsonBody;
use super::{Done, Port, bad_request};
use crate::config::new_source::{self, NewSource};
use crate::source::check;

/// Returns the source status from a leader's report made after it applied `entry`.
pub fn source_after(status: &Status, entry: u64) -> Option<&SourceStatus> {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let mut later = reports.filter(|report| report.applied >= entry);
    later.find_map(|report| report.source.as_ref())
}

/// Returns the source status as reported by the leader, the only node that replicates from it.
pub fn leaders_source(status: &Status) -> &SourceStatus {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let mut sources = reports.filter_map(|report| report.source.as_ref());
    sources.next().unwrap_or(&status.source)
}

impl Port {
    /// Parses a source and encrypts its password. Errors never contain the password.
    fn definition(&self, body: &JsonBody<NewSource>) -> Result<SourceDefinition, String> {
        new_source::definition(body.parse_redacted()?, &self.keys)
    }

    async fn set_source(
        &self,
        definition: Option<SourceDefinition>,
    ) -> Result<Json<Done>, Response> {
        self.done(|requests| async move { requests.set_source(definition).await })
            .await
    }
}

pub(super) async fn source(State(port): State<Port>) -> Result<Json<SourceStatus>, Response> {
    Ok(Json(port.status().await?.source))
}

pub(super) async fn put_source(
    State(port): State<Port>,
    body: JsonBody<NewSource>,
) -> Result<Json<Done>, Response> {
    let definition = port.definition(&body).map_err(bad_request)?;
    info!(
        "an operator names the source {}:{}",
        definition.host, definition.port
    );
    port.set_source(Some(definition)).await
}

pub(super) async fn delete_source(State(port): State<Port>) -> Result<Json<Done>, Response> {
    info!("an operator ends the following of the source");
    port.set_source(None).await
}

pub(super) async fn pause(State(port): State<Port>) -> Result<Json<Done>, Response> {
    info!("an operator pauses the following of the source");
    port.done(|requests| async move { requests.follow(false).await })
        .await
}

pub(super) async fn resume(State(port): State<Port>) -> Result<Json<Done>, Response> {
    info!("an operator has the source followed again");
    port.done(|requests| async move { requests.follow(true).await })
        .await
}

pub(super) async fn source_of_leader(
    State(port): State<Port>,
) -> Result<Json<SourceStatus>, Response> {
    Ok(Json(leaders_source(&*port.status().await?).clone()))
}

pub(super) async fn test_source(
    State(port): State<Port>,
    body: JsonBody<NewSource>,
) -> Result<Started, Response> {
    let definition = port.definition(&body).map_err(bad_request)?;
    let what = format!("try the source {}:{}", definition.host, definition.port);
    let this = port.clone();
    port.begin(what, async move {
        let (text, facts) = check::check(&definition, &this.keys)
            .await
            .map_err(Refusal::rejected)?;
        let Ok(status) = this.status().await else {
            return Ok(text);
        };
        let mut lacks = status.executed.minus(&facts.executed);
        lacks.subtract(&facts.owned);
        match status.first_file {
            Some(_) if !lacks.is_empty() => Err(Refusal::rejected(format!(
                "{text}It would be refused: it lacks transactions that the store has: {lacks}"
            ))),
            Some(_) | None => Ok(text),
        }
    })
}
