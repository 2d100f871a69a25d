//! Serves the endpoints that show and manage the schema history.

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::StatusCode;
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::Done;
use kingbus_admin_api::cdc::WantedTables;
use kingbus_api::refusal::Refusal;
use kingbus_api::schema::KnownTable;
use kingbus_binlog::scn::Scn;
use kingbus_schema::Selection;
use tracing::info;

use crate::v1::cluster::operations::Started;
use crate::{Port, error};

impl Port {
    /// Lists the selected tables of the current schema history.
    pub(crate) async fn tables(
        &self,
        filter: Selection,
        privileges: Selection,
    ) -> Result<Vec<KnownTable>, Response> {
        let unavailable = |refusal: Refusal| error(StatusCode::SERVICE_UNAVAILABLE, &refusal.text);
        let requests = self.node().await.map_err(unavailable)?;
        let history = self.tracker.current(&requests).await.map_err(unavailable)?;
        let text = "there is no schema history. `kingbus status` shows any missing GRANT; then run \
            `kingbus schema snapshot`";
        let history = history.ok_or_else(|| error(StatusCode::NOT_FOUND, text))?;
        let source = self
            .tracker
            .source_traits(&requests)
            .await
            .map_err(unavailable)?;
        Ok(history.list(filter, privileges, source))
    }
}

pub(crate) async fn get(
    port: Port,
    privileges: Option<Extension<Selection>>,
    asked: Result<Query<WantedTables>, QueryRejection>,
) -> Result<Json<Vec<KnownTable>>, Response> {
    let wrong = |text: String| error(StatusCode::BAD_REQUEST, &text);
    let Query(asked) = asked.map_err(|rejection| wrong(rejection.body_text()))?;
    let filter = asked.tables.unwrap_or_default().parse();
    let filter = filter.map_err(|error| wrong(format!("tables: {error}")))?;
    let privileges = privileges
        .map(|privileges| privileges.0)
        .unwrap_or_default();
    Ok(Json(match asked.scn {
        Some(scn) => tables_at(&port, Scn(scn), filter, privileges)
            .await
            .map_err(|refusal| error(StatusCode::SERVICE_UNAVAILABLE, &refusal.text))?,
        None => port.tables(filter, privileges).await?,
    }))
}

async fn tables_at(
    port: &Port,
    scn: Scn,
    filter: Selection,
    privileges: Selection,
) -> Result<Vec<KnownTable>, Refusal> {
    let (node, number) = (port.node().await?, scn.number());
    let source = port.tracker.source_traits(&node).await?;
    let history = port
        .tracker
        .for_consumer(&node, |file| file.scn.number() >= number)
        .await?;
    let covering = history.filter(|history| history.until >= number);
    Ok(covering.map_or_else(Vec::new, |history| {
        history.list_at(number, filter, privileges, source)
    }))
}

pub(crate) async fn read(port: Port) -> Result<Started, Response> {
    info!("request to take a schema snapshot");
    let this = port.clone();
    port.begin("take a schema snapshot".to_owned(), async move {
        let node = this.node().await?;
        this.tracker.read_source(&node).await?;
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

pub(crate) async fn delete(port: Port) -> Result<Json<Done>, Response> {
    info!("request to remove the schema history");
    port.done(|requests| async move { requests.set_schemas(None).await })
        .await
}
