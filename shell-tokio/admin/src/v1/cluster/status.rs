//! Serves the status, alerts, health checks, metrics and chart samples.

use std::time::Duration;

use axum::extract::Query;
use axum::extract::rejection::QueryRejection;
use axum::http::{StatusCode, header};
use axum::response::Response;
use axum::{Extension, Json};
use kingbus_admin_api::cluster::{NodeStatus, ReadinessQuery};
use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_api::answers::{Answers, ArchiveState};
use kingbus_api::status::Status;
use kingbus_api::streams::{DEFAULT, with_stream_option};
use kingbus_archive::{LogState, Recovery};
use kingbus_platform::metrics::history::Sample;
use kingbus_platform::os;
use tokio::time::timeout;

use crate::monitoring::metrics;
use crate::server::dispatch::Named;
use crate::server::signature::Text;
use crate::{Backend, Port, bad_request, error};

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

pub(crate) async fn healthz(
    port: Port,
    named: Option<Extension<Named>>,
    query: Result<Query<ReadinessQuery>, QueryRejection>,
) -> Result<Text, Response> {
    let Query(query) = query.map_err(|rejection| bad_request(rejection.body_text()))?;
    if query.caught_up == Some(true) && !port.host.lock().view().catching_up().is_empty() {
        // A probe has no token, so it does not learn the names.
        let text = "not all streams have caught up since the start; see `kingbus health`\n";
        return Ok(Text::new((StatusCode::SERVICE_UNAVAILABLE, text)));
    }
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
    let status = port.status_with_host_alerts(&named).await?;
    let is_default = port.config.borrow().stream.is_none();
    let catching_up = port
        .host
        .lock()
        .view()
        .catching_up()
        .into_iter()
        .map(str::to_owned)
        .collect();
    Ok(Json(NodeStatus {
        answers: Some(Answers::of(&status, &archive_state(&port, &status))),
        status,
        cluster_uuid: is_default.then(|| port.own.server_uuid.to_string()),
        quota_bytes: port.quota_bytes(),
        catching_up,
        admin_open: port.admission.open(),
        overview: port
            .is_about_all(&named)
            .then(|| port.host.lock().view().overview()),
    }))
}

/// Uses the last listing, so that the status never waits for the storage.
fn archive_state(port: &Port, status: &Status) -> ArchiveState {
    let archive = port.dumps.archive();
    if archive.settings().is_none() {
        return ArchiveState::Unconfigured;
    }
    let Some(seen) = archive.seen() else {
        return ArchiveState::Unlisted;
    };
    Recovery::new(&seen.contents, Some(&LogState::from(status))).archive_state(os::unix_time())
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
    /// Returns the status, with the alerts about the named stream that no copy of it can raise.
    pub(crate) async fn status_with_host_alerts(
        &self,
        named: &Option<Extension<Named>>,
    ) -> Result<Status, Response> {
        let mut status = *self.status().await?;
        let id = self.config.borrow().stream_id();
        for alert in &mut status.alerts {
            self.host.lock().view().adapt_advice(id, alert);
        }
        if let Some(Extension(Named(name))) = named {
            let host = self.host.lock();
            let of_host = [
                Kind::StreamFailed,
                Kind::QuorumInOneZone,
                Kind::SourceShared,
                Kind::SingleCopy,
            ]
            .map(Kind::name);
            let alerts =
                host.view().alerts().into_iter().filter(|(stream, alert)| {
                    *stream == Some(name) && of_host.contains(&&*alert.name)
                });
            status.alerts.extend(alerts.map(|(_, alert)| alert));
        }
        Ok(status)
    }

    /// Returns the alerts of all streams. The text of a named stream's alert starts with that name.
    pub(crate) fn all_alerts(&self) -> Vec<AlertStatus> {
        let mut all = Vec::new();
        for (stream, mut alert) in self.host.lock().view().alerts() {
            if let Some(name) = stream.filter(|name| *name != DEFAULT) {
                alert.text = format!("[{name}] {}", with_stream_option(&alert.text, name));
                alert.todo = with_stream_option(&alert.todo, name);
            }
            all.push(alert);
        }
        all
    }

    pub(crate) fn quota_bytes(&self) -> Option<u64> {
        let id = self.config.borrow().stream.as_ref()?.id.stream;
        self.host
            .lock()
            .view()
            .registry()
            .streams
            .get(&id)?
            .placement
            .quota_bytes
    }

    /// Whether a request is about all of several streams, because it names none.
    pub(crate) fn is_about_all(&self, named: &Option<Extension<Named>>) -> bool {
        named.is_none() && self.host.lock().view().has_streams()
    }
}

pub(crate) async fn alerts(
    port: Port,
    named: Option<Extension<Named>>,
) -> Result<Json<Vec<AlertStatus>>, Response> {
    let status = port.status_with_host_alerts(&named).await?;
    if port.is_about_all(&named) {
        return Ok(Json(port.all_alerts()));
    }
    Ok(Json(status.alerts))
}
