//! Serves the endpoints that show and manage the schema history.

use std::sync::Arc;

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::Done;
use kingbus_admin_api::cdc::{SchemaRemoval, SchemaSnapshot, WantedTables};
use kingbus_api::refusal::Refusal;
use kingbus_api::schema::KnownTable;
use kingbus_binlog::scn::Scn;
use kingbus_schema::{History, Selection, SourceTraits};
use tracing::info;

use super::audit::readers_with_exclusions;
use crate::server::streaming::JsonArray;
use crate::v1::cluster::operations::Started;
use crate::{Port, error, node_refusal};

impl Port {
    /// Lists the selected tables of the current schema history.
    pub(crate) async fn tables(
        &self,
        filter: Selection,
        privileges: Selection,
    ) -> Result<Vec<KnownTable>, Response> {
        let (history, source) = self.history_at(None).await?;
        Ok(history.list(filter, privileges, source))
    }

    /// Returns the current history, or one that covers a transaction. That is empty if there is none.
    async fn history_at(
        &self,
        number: Option<u64>,
    ) -> Result<(Arc<History>, SourceTraits), Response> {
        let unavailable = |refusal: Refusal| error(StatusCode::SERVICE_UNAVAILABLE, &refusal.text);
        let node = self.node().await.map_err(unavailable)?;
        let history = if let Some(number) = number {
            let found = self
                .tracker
                .for_consumer(&node, |file| file.scn.number() >= number);
            let found = found.await.map_err(unavailable)?;
            found
                .filter(|history| history.until >= number)
                .unwrap_or_default()
        } else {
            let text = "there is no schema history. `kingbus status` shows any missing GRANT; then run \
                `kingbus schema snapshot`";
            let current = self.tracker.current(&node).await.map_err(unavailable)?;
            current.ok_or_else(|| error(StatusCode::NOT_FOUND, text))?
        };
        let source = self.tracker.source_traits(&node).await;
        Ok((history, source.map_err(unavailable)?))
    }
}

pub(crate) async fn get(
    port: Port,
    privileges: Option<Extension<Selection>>,
    asked: Result<Query<WantedTables>, QueryRejection>,
) -> Result<JsonArray<KnownTable>, Response> {
    let wrong = |text: String| error(StatusCode::BAD_REQUEST, &text);
    let Query(asked) = asked.map_err(|rejection| wrong(rejection.body_text()))?;
    let filter = asked.tables.unwrap_or_default().parse();
    let filter = filter.map_err(|error| wrong(format!("tables: {error}")))?;
    let privileges = privileges
        .map(|privileges| privileges.0)
        .unwrap_or_default();
    let number = asked.scn.map(|scn| Scn(scn).number());
    let (history, source) = port.history_at(number).await?;
    let (array, mut writer) = JsonArray::new();
    port.tasks.spawn(async move {
        for table in history.list_each(number, filter, privileges, source) {
            writer.push(table).await?;
        }
        writer.finish().await
    });
    Ok(array)
}

pub(crate) async fn read(
    port: Port,
    asked: Result<Query<SchemaSnapshot>, QueryRejection>,
) -> Result<Started, Response> {
    let Query(SchemaSnapshot { reveal }) =
        asked.map_err(|rejection| error(StatusCode::BAD_REQUEST, &rejection.body_text()))?;
    info!(reveal, "request to take a schema snapshot");
    let this = port.clone();
    port.begin("take a schema snapshot".to_owned(), async move {
        let node = this.node().await?;
        this.tracker.read_source(&node).await?;
        if let Some(patterns) = reveal {
            let columns = this.tracker.confirm_vanished(&node, &patterns).await?;
            return Ok(format!(
                "Recorded your confirmation for {}. If a sink has stopped, run `kingbus sinks resume \
                 NAME`.\n",
                columns.join(", ")
            ));
        }
        let history = this
            .tracker
            .current(&node)
            .await
            .map_err(Refusal::unavailable)?;
        let all = history.unwrap_or_default().list(
            Selection::default(),
            Selection::default(),
            Default::default(),
        );
        let known = all.iter().filter(|one| !one.columns.is_empty()).count();
        Ok(format!(
            "Tracking the column names of {known} of {} tables. List them with `kingbus schema`.\n",
            all.len()
        ))
    })
}

pub(crate) async fn delete(
    port: Port,
    asked: Result<Query<SchemaRemoval>, QueryRejection>,
) -> Result<Json<Done>, Response> {
    let Query(asked) =
        asked.map_err(|rejection| error(StatusCode::BAD_REQUEST, &rejection.body_text()))?;
    info!("request to remove the schema history");
    let node = port.node().await.map_err(node_refusal)?;
    let catalog = node.applied_catalog().await.map_err(node_refusal)?;
    let readers = readers_with_exclusions(&port, &catalog);
    if !readers.is_empty() && !asked.reveal {
        let text = format!(
            "the schema history keeps renamed and copied data hidden from {}. Remove those first, or accept \
             that they may get such data with `kingbus schema remove --reveal`, or reveal=true",
            readers.join(", ")
        );
        return Err(error(StatusCode::CONFLICT, &text));
    }
    port.done(|requests| async move { requests.set_schemas(None).await })
        .await
}
