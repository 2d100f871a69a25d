//! Serves the status, alerts, health checks, metrics and chart samples.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::Response;
use kingbus_core::api::alert::AlertStatus;
use kingbus_core::api::status::Status;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};

use super::signature::Text;
use super::{Backend, Port, error, metrics};
use crate::metrics::history::Sample;

/// Timeout of the liveness check.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Response of `GET /status`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(test, derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// The node's status.
    #[serde(flatten)]
    pub status: Status,
    /// A warning that this port needs no token. None: a token is required.
    #[serde(default)]
    pub admin_open: Option<String>,
}

/// Reports whether the process is alive. Cluster state is ignored, because a restart would not fix
/// it.
pub(super) async fn livez(State(port): State<Port>) -> Text {
    let Some(Backend::Node(requests)) = port.backend.get() else {
        // The node is opening its log, or can only report that the log is corrupt.
        return Text::new("ok\n");
    };
    match timeout(LIVENESS_TIMEOUT, requests.status()).await {
        Ok(Some(_)) => Text::new("ok\n"),
        Ok(None) | Err(_) => Text::new((
            StatusCode::SERVICE_UNAVAILABLE,
            "the node is not responding\n",
        )),
    }
}

pub(super) async fn healthz(State(port): State<Port>) -> Result<Text, Response> {
    let status = port.status().await?;
    if status.serving {
        return Ok(Text::new("ok\n"));
    }
    let because = status.not_serving_because;
    let text = because.unwrap_or_else(|| "not serving replicas yet".to_owned());
    Ok(Text::new((StatusCode::SERVICE_UNAVAILABLE, text + "\n")))
}

pub(super) async fn status(State(port): State<Port>) -> Result<Json<NodeStatus>, Response> {
    Ok(Json(NodeStatus {
        status: *port.status().await?,
        admin_open: port.admission.open(),
    }))
}

pub(super) async fn history(State(port): State<Port>) -> Result<Json<Vec<Sample>>, Response> {
    match port.backend().await {
        Ok(Backend::Node(requests)) => Ok(Json(requests.history.all())),
        Ok(Backend::Corrupt(_)) => Ok(Json(Vec::new())),
        Err(text) => Err(error(StatusCode::SERVICE_UNAVAILABLE, text)),
    }
}

pub(super) async fn metrics(State(port): State<Port>) -> Result<Text, Response> {
    let seen = match port.backend.get() {
        Some(Backend::Node(requests)) => requests.status_cache.get(requests).await,
        Some(Backend::Corrupt(_)) | None => None,
    };
    let status = match seen {
        Some(status) => status,
        None => Arc::from(port.status().await?),
    };
    let form = [(header::CONTENT_TYPE, metrics::CONTENT_TYPE)];
    let alerts = port.alert_labels.steady(&status.alerts, Instant::now());
    let text = metrics::text(&status, &alerts) + &port.limits.metrics();
    Ok(Text::new((form, text)))
}

pub(super) async fn alerts(State(port): State<Port>) -> Result<Json<Vec<AlertStatus>>, Response> {
    Ok(Json(port.status().await?.alerts))
}
