//! Shows and sets the cluster's binlog retention, and purges binlog files.

use axum::Json;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::binlog::{NewPurge, NewRetention};
use kingbus_api::retention::{Limits, LimitsChange};
use tracing::info;

use crate::server::signature::JsonBody;
use crate::v1::cluster::operations::Started;
use crate::{Port, bad_request};

pub(crate) async fn get(port: Port) -> Result<Json<Limits>, Response> {
    Ok(Json(port.status().await?.retention))
}

pub(crate) async fn configured(port: Port) -> Json<Limits> {
    Json(port.config.borrow().limits)
}

pub(crate) async fn put(port: Port, body: JsonBody<NewRetention>) -> Result<Json<Done>, Response> {
    let new = body.parse().map_err(bad_request)?;
    let limits = Limits::from(new);
    info!("request to set the retention: {limits}");
    port.done(|requests| async move { requests.set_limits(Some(limits)).await })
        .await
}

pub(crate) async fn patch(
    port: Port,
    body: JsonBody<LimitsChange>,
) -> Result<Json<Limits>, Response> {
    let change = body.parse().map_err(bad_request)?;
    if change == LimitsChange::default() {
        let text = "give at least one of size, age, free, grace_size and grace_age";
        return Err(bad_request(text.to_owned()));
    }
    let status = port.status().await?;
    let limits = change.apply(status.retention, status.capacity_bytes());
    let limits = limits.map_err(|(field, error)| bad_request(format!("{field}: {error}")))?;
    info!("request to set the retention: {limits}");
    let done = port.done(|requests| async move { requests.set_limits(Some(limits)).await });
    done.await.map(|_| Json(limits))
}

pub(crate) async fn delete(port: Port) -> Result<Json<Done>, Response> {
    info!("request to reset the retention to the configured limits");
    port.done(|requests| async move { requests.set_limits(None).await })
        .await
}

pub(crate) async fn purge(port: Port, body: JsonBody<NewPurge>) -> Result<Json<Done>, Response> {
    let new = body.parse().map_err(bad_request)?;
    info!("request to purge the binlog before {}", new.to);
    port.done(|requests| async move { requests.purge(new.to).await })
        .await
}

pub(crate) async fn begin_purge(port: Port, body: JsonBody<NewPurge>) -> Result<Started, Response> {
    let new = body.parse().map_err(bad_request)?;
    let (this, what) = (port.clone(), format!("purge before {}", new.to));
    info!("request to {what}");
    port.begin(what, async move {
        let requests = this.node().await?;
        requests.purge(new.to).await.map(|()| String::new())
    })
}

pub(crate) async fn acknowledge_gap(port: Port) -> Result<Json<Done>, Response> {
    port.done(|node| async move { node.acknowledge_archive_gap().await })
        .await
}
