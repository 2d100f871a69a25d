//! Serves the status, alerts, health checks, metrics and chart samples.

use std::time::Duration;

use axum::http::{StatusCode, header};
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::cluster::NodeStatus;
use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_platform::metrics::history::Sample;
use tokio::time::timeout;

use crate::monitoring::metrics;
use crate::server::dispatch::Named;
use crate::server::signature::Text;
use crate::{Backend, Port, error};

/// Timeout of the liveness check.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// Reports whether the process is alive. Cluster state is ignored, because a restart would not fix
/// it.
pub(crate) async fn livez(port: Port) -> Text {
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

pub(crate) async fn healthz(port: Port, named: Option<Extension<Named>>) -> Result<Text, Response> {
    if named.is_none() && port.host.lock().view().is_ready_without_default() {
        return Ok(Text::new("ok\n"));
    }
    let status = port.status().await?;
    if status.serving {
        return Ok(Text::new("ok\n"));
    }
    let because = status.not_serving_because;
    let text = because.unwrap_or_else(|| "not serving replicas yet".to_owned());
    Ok(Text::new((StatusCode::SERVICE_UNAVAILABLE, text + "\n")))
}

pub(crate) async fn status(
    port: Port,
    named: Option<Extension<Named>>,
) -> Result<Json<NodeStatus>, Response> {
    let mut status = *port.status().await?;
    if let Some(Extension(Named(name))) = &named {
        let host = port.host.lock();
        let of_host = [
            Kind::StreamFailed,
            Kind::QuorumInOneZone,
            Kind::SourceShared,
        ]
        .map(Kind::name);
        let alerts = host
            .view()
            .alerts()
            .into_iter()
            .filter(|(stream, alert)| *stream == Some(name) && of_host.contains(&&*alert.name));
        status.alerts.extend(alerts.map(|(_, alert)| alert));
    }
    Ok(Json(NodeStatus {
        status,
        admin_open: port.admission.open(),
        overview: port
            .is_about_all(&named)
            .then(|| port.host.lock().view().overview()),
    }))
}

pub(crate) async fn history(port: Port) -> Result<Json<Vec<Sample>>, Response> {
    match port.backend().await {
        Ok(Backend::Node(requests)) => Ok(Json(requests.history.all())),
        Ok(Backend::Corrupt(_)) => Ok(Json(Vec::new())),
        Err(text) => Err(error(StatusCode::SERVICE_UNAVAILABLE, text)),
    }
}

pub(crate) async fn metrics(port: Port, named: Option<Extension<Named>>) -> Result<Text, Response> {
    let form = [(header::CONTENT_TYPE, metrics::CONTENT_TYPE)];
    Ok(Text::new((
        form,
        crate::monitoring::scrape::text(&port, port.is_about_all(&named)).await?,
    )))
}

impl Port {
    /// Whether a request is about all of several streams, because it names none.
    pub(crate) fn is_about_all(&self, named: &Option<Extension<Named>>) -> bool {
        named.is_none() && self.host.lock().view().has_streams()
    }
}

pub(crate) async fn alerts(port: Port) -> Result<Json<Vec<AlertStatus>>, Response> {
    Ok(Json(port.status().await?.alerts))
}
