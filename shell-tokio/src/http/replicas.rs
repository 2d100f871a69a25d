//! Serves the list of clients that read binlog.

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use kingbus_core::api::report::ReplicaReport;
use kingbus_core::api::status::Status;
use serde::{Deserialize, Serialize};

use super::Port;

/// A client that reads binlog from one of the nodes.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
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
        let report = node.report.as_ref()?;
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

pub(super) async fn replicas(State(port): State<Port>) -> Result<Json<Vec<Replica>>, Response> {
    Ok(Json(all_replicas(&*port.status().await?)))
}
