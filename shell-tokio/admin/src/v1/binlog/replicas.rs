//! Lists the clients that read binlog, and forgets disconnected replicas.

use axum::Json;
use axum::extract::Path;
use axum::response::Response;
use kingbus_admin_api::Done;
use kingbus_admin_api::binlog::{Replica, all_replicas};
use kingbus_admin_api::source::ReplicaSettings;
use kingbus_base::types::NodeId;
use tracing::info;

use crate::{Port, bad_request, node_refusal};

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

pub(crate) async fn settings(port: Port) -> Result<Json<ReplicaSettings>, Response> {
    let status = port.status().await?;
    let node = port.node().await.map_err(node_refusal)?;
    let required_port = node.required_port();
    let source = node.applied_catalog().await.map_err(node_refusal)?.identity;
    let host = port.host.lock();
    let view = host.view();
    let shared = status
        .members
        .iter()
        .filter_map(|member| view.mysql_address(NodeId(member.node)));
    let nodes = shared.map(
        |address| match required_port.zip(address.rsplit_once(':')) {
            Some((port, (host, _))) => format!("{host}:{port}"),
            None => address.to_owned(),
        },
    );
    Ok(Json(ReplicaSettings {
        nodes: nodes.collect(),
        user: port.own.user.clone(),
        compression_algorithms: port.config.borrow().replicas.required_compression(),
        server_id: port.own.server_id,
        server_uuid: port.own.server_uuid.to_string(),
        source_variables: source
            .map(|source| (*source.variables).clone())
            .unwrap_or_default(),
    }))
}
