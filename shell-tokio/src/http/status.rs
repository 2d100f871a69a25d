//! Serves the status, alerts, health checks, metrics and chart samples.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use kingbus_core::api::status::Status;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{Backend, Port, error, metrics};
use crate::metrics::history::Sample;

/// Timeout of the liveness check.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Response of `GET /status`.
#[derive(Deserialize, Serialize)]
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
pub(super) async fn livez(State(port): State<Port>) -> Response {
    let Some(Backend::Node(requests)) = port.backend.get() else {
        // The node is opening its log, or can only report that the log is corrupt.
        return "ok\n".into_response();
    };
    match timeout(LIVENESS_TIMEOUT, requests.status()).await {
        Ok(Some(_)) => "ok\n".into_response(),
        Ok(None) | Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "the node hangs\n").into_response(),
    }
}

pub(super) async fn healthz(State(port): State<Port>) -> Response {
    match port.status().await {
        Err(response) => response,
        Ok(status) if status.serving => "ok\n".into_response(),
        Ok(status) => {
            let because = status.not_serving_because;
            let text = because.unwrap_or_else(|| "not serving replicas yet".to_owned());
            (StatusCode::SERVICE_UNAVAILABLE, text + "\n").into_response()
        }
    }
}

pub(super) async fn status(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(NodeStatus {
            status: *status,
            admin_open: port.admission.open(),
        })
        .into_response(),
        Err(response) => response,
    }
}

pub(super) async fn history(State(port): State<Port>) -> Response {
    match port.backend().await {
        Ok(Backend::Node(requests)) => Json(requests.history.all()).into_response(),
        Ok(Backend::Corrupt(_)) => Json(Vec::<Sample>::new()).into_response(),
        Err(text) => error(StatusCode::SERVICE_UNAVAILABLE, text),
    }
}

pub(super) async fn metrics(State(port): State<Port>) -> Response {
    let seen = match port.backend.get() {
        Some(Backend::Node(requests)) => requests.status_cache.get(requests).await,
        Some(Backend::Corrupt(_)) | None => None,
    };
    let status = match seen {
        Some(status) => status,
        None => match port.status().await {
            Ok(status) => Arc::from(status),
            Err(response) => return response,
        },
    };
    let form = [(header::CONTENT_TYPE, metrics::CONTENT_TYPE)];
    (form, metrics::text(&status)).into_response()
}

pub(super) async fn alerts(State(port): State<Port>) -> Response {
    match port.status().await {
        Ok(status) => Json(status.alerts).into_response(),
        Err(response) => response,
    }
}
