//! Lists the clients that read binlog, and forgets disconnected replicas.

use axum::Json;
use axum::extract::Path;
use axum::response::Response;
use kingbus_api::report::ReplicaReport;
use kingbus_api::status::Status;
use serde::{Deserialize, Serialize};
use tracing::info;

use crate::{Done, Port, bad_request};

/// A client that reads binlog from one of the nodes.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Replica {
    /// ID of the node that serves the client.
    pub node: u64,
    /// That node's report on the client.
    #[serde(flatten)]
    pub report: ReplicaReport,
}

/// Lists the clients of all nodes.
pub fn all_replicas(status: &Status) -> Vec<Replica> {
    let nodes = status.nodes.iter().filter_map(|node| {
        let report = node
            .report
            .as_ref()
            .filter(|_| !status.is_unreachable(node.node))?;
        Some((node.node, &report.replicas))
    });
    let each = nodes.flat_map(|(node, replicas)| {
        replicas
            .iter()
            .cloned()
            .map(move |report| Replica { node, report })
    });
    each.collect()
}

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
