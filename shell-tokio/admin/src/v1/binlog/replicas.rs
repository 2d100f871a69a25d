//! Lists the clients that read binlog, and forgets disconnected replicas.

use axum::Json;
use axum::extract::Path;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::binlog::{Replica, all_replicas};
use tracing::info;

use crate::{Port, bad_request};

pub(crate) async fn replicas(port: Port) -> Result<Json<Vec<Replica>>, Response> {
    Ok(Json(all_replicas(&*port.status().await?)))
}

pub(crate) async fn forget(
    port: Port,
    Path(server_id): Path<String>,
) -> Result<Json<Done>, Response> {
    let text = "A replica is identified by its server ID, a number from 1 to 4294967295.";
    let server_id: u32 = server_id
        .parse()
        .map_err(|_| bad_request(text.to_owned()))?;
    let done = port.done(|node| async move { node.forget_replica(server_id).await });
    let done = done.await?;
    info!("forgot the replica with server ID {server_id}");
    Ok(done)
}
