//! Formats the overview of a cluster with several streams.

use kingbus_api::alert::{AlertStatus, Severity};
use kingbus_api::states::{Commits, SourceState};
use kingbus_api::streams::{
    FailoverReadiness, MergedAlert, Overview, StreamOverview, StreamState, with_stream_option,
};
use kingbus_platform::config::units;

use crate::status::text::{self, table};

/// The status lists at most this many streams, and an alert names at most this many.
const ROWS_MAX: usize = 20;
const NAMES_MAX: usize = 5;

pub(crate) fn overview(all: &Overview, colours: bool) -> String {
    let count = |is: fn(&&StreamOverview) -> bool| all.streams.iter().filter(is).count();
    let total = all.streams.len();
    let mut out = format!(
        "streams   {total} ({} replicating, {} with alerts)\n\
         commits   protected in {} of {total} streams\n\
         failover  enabled, with a usable candidate, in {} of {total} streams\n\
         restore   see `kingbus status --stream NAME`\n\n",
        count(|stream| stream.source_state == Some(SourceState::Streaming)),
        count(|stream| stream.severity.is_some()),
        count(|stream| stream.commits == Some(Commits::Quorum)),
        count(|stream| stream.failover == Some(FailoverReadiness::Ready)),
    );
    if !all.alerts.is_empty() {
        out += &(text::alerts(&alerts(all), colours) + "\n");
    }
    let nodes = all.nodes.iter().map(|node| {
        // The node's own counts leave out the default stream.
        let stored = all
            .streams
            .iter()
            .filter(|one| one.nodes.contains(&node.node));
        let led = all
            .streams
            .iter()
            .filter(|one| one.leader == Some(node.node));
        let state = if node.reachable { "up" } else { "unreachable" };
        [
            node.node.to_string(),
            format!("{state}{}", if node.drained { ", drained" } else { "" }),
            or_dash(node.zone.as_ref()),
            stored.count().to_string(),
            led.count().to_string(),
            or_dash(node.replicas),
            or_dash(node.free_bytes.map(units::bytes)),
            or_dash(node.admin.as_ref()),
        ]
    });
    out += &table(
        [
            "NODE", "STATE", "ZONE", "STREAMS", "LEADERS", "REPLICAS", "FREE", "ADMIN",
        ],
        &nodes.collect::<Vec<_>>(),
    );
    let mut shown = all.streams.clone();
    if shown.len() > ROWS_MAX {
        shown.retain(|stream| stream.severity.is_some() || stream.state != StreamState::Ready);
        shown.sort_by_key(|stream| stream.severity.unwrap_or(Severity::Notice));
        shown.truncate(ROWS_MAX);
    }
    if !shown.is_empty() {
        out += &format!("\n{}", streams(&shown));
    }
    out + "\n`kingbus streams list` lists all streams, and `kingbus status --stream NAME` shows one.\n"
}

/// Returns the alerts, with the names of their streams in the text.
pub(crate) fn alerts(all: &Overview) -> Vec<AlertStatus> {
    let with_names = |MergedAlert { alert, streams }: &MergedAlert| {
        let text = alert.text.trim_end_matches('.');
        let text = match &streams[..] {
            [] => text.to_owned(),
            [only] => format!("[{only}] {text}"),
            [first, rest @ ..] if rest.len() <= NAMES_MAX => {
                format!(
                    "[{first}] {text}. The same alert is active in {}",
                    joined(rest)
                )
            }
            [first, rest @ ..] => format!(
                "[{first}] {text}. The same alert is active in {} and {} more",
                joined(&rest[..NAMES_MAX]),
                rest.len() - NAMES_MAX
            ),
        };
        let in_stream = |text: &str| {
            streams
                .first()
                .map_or_else(|| text.to_owned(), |name| with_stream_option(text, name))
        };
        AlertStatus {
            text: in_stream(&text),
            todo: in_stream(&alert.todo),
            ..alert.clone()
        }
    };
    all.alerts.iter().map(with_names).collect()
}

pub(crate) fn streams(all: &[StreamOverview]) -> String {
    let row = |stream: &StreamOverview| {
        let source = match stream.source_state {
            None => "no leader",
            Some(SourceState::Unconfigured) => "no source",
            Some(state) => state.as_str(),
        };
        let quota = stream
            .quota_bytes
            .map(|quota| format!(" of {}", units::bytes(quota)));
        [
            stream.name.clone(),
            match stream.state {
                StreamState::Ready => source.to_owned(),
                state => format!("{source}, {state}"),
            },
            joined(&stream.nodes),
            or_dash(stream.leader),
            or_dash(stream.source.as_ref()),
            or_dash(stream.commits.map(protection)),
            or_dash(stream.failover.map(FailoverReadiness::as_str)),
            or_dash(stream.lag_ms.map(|ms| format!("{} s", ms / 1_000))),
            stream.replicas.to_string(),
            units::bytes(stream.retained_bytes) + &quota.unwrap_or_default(),
            or_dash(stream.port),
            or_dash(stream.severity.map(|severity| format!("{severity:?}"))),
        ]
    };
    let heads = [
        "STREAM", "STATE", "NODES", "LEADER", "SOURCE", "COMMITS", "FAILOVER", "LAG", "REPLICAS",
        "BINLOG", "PORT", "ALERT",
    ];
    table(heads, &all.iter().map(row).collect::<Vec<_>>())
}

fn protection(commits: Commits) -> &'static str {
    match commits {
        Commits::Quorum => "protected",
        Commits::Asynchronous | Commits::OtherReplicas => "unprotected",
        Commits::Blocked => "blocked",
        Commits::MayBeBlocked | Commits::Unknown => "unknown",
    }
}

pub(crate) fn joined(all: &[impl ToString]) -> String {
    all.iter()
        .map(ToString::to_string)
        .collect::<Vec<_>>()
        .join(",")
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}
