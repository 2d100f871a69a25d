//! Assembles `GET /metrics`. The series of a stream other than the default one have the label `stream`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::response::Response;
use kingbus_api::status::Status;
use kingbus_api::streams::{DEFAULT, Overview, StreamState};
use kingbus_platform::metrics::exposition::Exposition;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::metrics;
use crate::{Backend, Port};

/// Renders the metrics of the node and of the port's stream, or with `is_all` of all its streams.
pub(crate) async fn text(port: &Port, is_all: bool) -> Result<String, Response> {
    let (mut page, status) = (Exposition::default(), recent_status(port).await?);
    metrics::of_node(&mut page, &status);
    if !is_all || port.host.lock().view().is_default_used() {
        add_stream(&mut page, port, &status);
    }
    let mut all = vec![status.clone()];
    if is_all {
        add_others(&mut page, port, &mut all).await;
    } else {
        metrics::alerts(
            &mut page,
            &port.alert_labels.steady(&status.alerts, Instant::now()),
        );
    }
    metrics::disk_full_in(&mut page, &all);
    Ok(page.text() + &port.limits.metrics())
}

async fn add_others(page: &mut Exposition, default: &Port, all: &mut Vec<Arc<Status>>) {
    let others = default.others.lock().clone().into_values();
    let read = |port: Port| async { Some((recent_status(&port).await.ok()?, port)) };
    for (status, port) in others
        .map(read)
        .collect::<JoinSet<_>>()
        .join_all()
        .await
        .into_iter()
        .flatten()
    {
        add_stream(page, &port, &status);
        all.push(status);
    }
    let (host, mut alerts) = (default.host.lock(), BTreeMap::<_, Vec<_>>::new());
    for (stream, alert) in host.view().alerts() {
        alerts
            .entry(stream.filter(|name| *name != DEFAULT))
            .or_default()
            .push(alert);
    }
    for (stream, alerts) in alerts {
        page.stream = stream.map(str::to_owned);
        match stream {
            None => metrics::alerts(page, &default.alert_labels.steady(&alerts, Instant::now())),
            Some(_) => metrics::alert_counts(page, &alerts),
        }
    }
    page.stream = None;
    add_overview(page, &host.view().overview());
}

fn add_overview(page: &mut Exposition, all: &Overview) {
    for state in [
        StreamState::Creating,
        StreamState::Moving,
        StreamState::Ready,
    ] {
        let count = all
            .streams
            .iter()
            .filter(|stream| stream.state == state)
            .count();
        page.gauge(
            "streams",
            "Streams in the cluster",
            [(&[("state", state.to_string())][..], count)],
        );
    }

    for stream in &all.streams {
        let labels = [("stream", stream.name.clone())];
        page.gauge(
            "quota_bytes",
            "Bytes of retained binlog at which ingest pauses",
            stream.quota_bytes.map(|bytes| (&labels[..], bytes)),
        );
        page.gauge(
            "quota_used_ratio",
            "Retained binlog as a fraction of the quota",
            stream
                .quota_bytes
                .map(|quota| (&labels[..], stream.retained_bytes as f64 / quota as f64)),
        );
    }
}

fn add_stream(page: &mut Exposition, port: &Port, status: &Status) {
    page.stream = port
        .config
        .borrow()
        .stream
        .as_ref()
        .map(|copy| copy.id.name.clone());
    metrics::of_stream(
        page,
        status,
        *port.dumps.archive().gauges(),
        port.dumps.index_bytes(),
    );
}

async fn recent_status(port: &Port) -> Result<Arc<Status>, Response> {
    if let Some(Backend::Node(node)) = port.backend.get()
        && let Some(status) = node.status_cache.get(node).await
    {
        return Ok(status);
    }
    Ok(port.status().await?.into())
}
