//! Serves the endpoints that show and manage the schema history.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use kingbus_core::api::refusal::Refusal;
use kingbus_core::rows::schema::History;
use serde::{Deserialize, Serialize};
use tracing::info;

use super::operations::Started;
use super::{Done, Port, error};

/// A table on the source.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct KnownTable {
    /// Database name.
    pub database: String,
    /// Table name.
    pub table: String,
    /// Column names; empty if unknown.
    pub columns: Vec<String>,
}

/// Lists all tables outside the system schemas.
pub(super) fn tables(history: &History) -> Vec<KnownTable> {
    let all = history
        .tables()
        .filter(|((database, _), _)| !["mysql", "sys"].contains(&&**database));
    let all = all.map(|((database, table), columns)| KnownTable {
        database: database.clone(),
        table: table.clone(),
        columns: columns.into_iter().flatten().map(str::to_owned).collect(),
    });
    all.collect()
}

impl Port {
    /// Returns the current schema history.
    pub(super) async fn schema(&self) -> Result<Arc<History>, Response> {
        let unavailable = |text: String| error(StatusCode::SERVICE_UNAVAILABLE, &text);
        let requests = self
            .node()
            .await
            .map_err(|refusal| unavailable(refusal.text))?;
        let history = self.tracker.current(&requests).await.map_err(unavailable)?;
        let text = "there is no schema history. Run `kingbus schema snapshot`";
        history.ok_or_else(|| error(StatusCode::NOT_FOUND, text))
    }
}

pub(super) async fn get(State(port): State<Port>) -> Result<Json<Vec<KnownTable>>, Response> {
    Ok(Json(tables(&*port.schema().await?)))
}

pub(super) async fn read(State(port): State<Port>) -> Result<Started, Response> {
    info!("request to take a schema snapshot");
    let this = port.clone();
    port.begin("take a schema snapshot".to_owned(), async move {
        let history = this.tracker.read_source(&*this.node().await?, None).await;
        let history = history.map_err(Refusal::rejected)?;
        let all = tables(&history);
        let known = all.iter().filter(|one| !one.columns.is_empty()).count();
        Ok(format!(
            "Tracking the column names of {known} of {} tables. List them with `kingbus schema`.\n",
            all.len()
        ))
    })
}

pub(super) async fn delete(State(port): State<Port>) -> Result<Json<Done>, Response> {
    info!("request to remove the schema history");
    port.done(|requests| async move { requests.set_schemas(None).await })
        .await
}
