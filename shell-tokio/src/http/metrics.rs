//! Serves `GET /metrics`, which renders the status in the Prometheus text format 0.0.4.

use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use kingbus_core::api::report::NodeReport;
use kingbus_core::api::states::{NodeRole, SourceState};
use kingbus_core::api::status::{DiskStatus, Status};

use crate::metrics::counters::{
    ARCHIVE_READ_BYTES, ARCHIVE_READERS, ARCHIVE_WAITING, ARCHIVE_WAITING_S, ARCHIVED_BYTES,
    CACHE_BYTES, CLIENTS, INDEX_BYTES, READ_BYTES, REASONS, REFUSED, SENT_BYTES,
};
use crate::metrics::exposition::Exposition;
use crate::metrics::histogram::{COMMIT, SYNC};
use crate::metrics::history::source_lag;

pub(super) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const SOURCE_STATES: [SourceState; 5] = [
    SourceState::Unconfigured,
    SourceState::Connecting,
    SourceState::Streaming,
    SourceState::Failed,
    SourceState::Paused,
];

/// Renders all metrics of a node.
pub(super) fn text(status: &Status) -> String {
    let mut page = Exposition::default();
    page.gauge(
        "build_info",
        "Version of the program; always 1",
        [(
            &[("version", env!("CARGO_PKG_VERSION").to_owned())][..],
            1_u8,
        )],
    );
    page.one(
        "leader",
        "Whether this node leads",
        u8::from(status.role == NodeRole::Leader),
    );
    page.one(
        "serving",
        "Whether this node serves replicas",
        u8::from(status.serving),
    );
    page.one(
        "raft_term",
        "Raft term: it grows with each election",
        status.term,
    );
    page.one(
        "log_last_entry",
        "Last entry in the log of this node",
        status.last,
    );
    page.one(
        "log_committed_entry",
        "Last entry that is on a majority",
        status.commit,
    );
    alerts(&mut page, status);
    source(&mut page, status);
    let own = status.nodes.iter().find(|node| node.node == status.node);
    if let Some(own) = own {
        log(&mut page, own);
        replicas(&mut page, own);
    }
    consumers(&mut page, status);
    clients(&mut page);
    archive(&mut page);
    corruption(&mut page, &status.disk);
    members(&mut page, status);
    page.histogram(&SYNC);
    page.histogram(&COMMIT);
    page.text()
}

fn alerts(page: &mut Exposition, status: &Status) {
    let labels = status.alerts.iter().map(|alert| {
        let severity = format!("{:?}", alert.severity).to_lowercase();
        let node = alert.node.map_or_else(String::new, |node| node.to_string());
        [
            ("name", alert.name.clone()),
            ("urgency", severity),
            ("node", node),
            ("text", alert.text.clone()),
        ]
    });
    let labels: Vec<_> = labels.collect();
    page.gauge(
        "finding",
        "What is wrong with the cluster, as this node knows it; see docs/findings.md",
        labels.iter().map(|labels| (&labels[..], 1_u8)),
    );
}

fn source(page: &mut Exposition, status: &Status) {
    if status.role != NodeRole::Leader {
        return;
    }
    let states = SOURCE_STATES.map(|state| (state, [("state", state.to_string())]));
    page.gauge(
        "source_state",
        "State of the connection to the source; 1 for the one it is in",
        states
            .iter()
            .map(|(state, labels)| (&labels[..], u8::from(*state == status.source.state))),
    );
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let Some(lag) = source_lag(status, now.unwrap_or_default()) else {
        return;
    };
    page.one(
        "source_lag_seconds",
        "How long the last transaction took from its commit at the source to this node, by their clocks",
        lag.as_secs_f64(),
    );
    if let Some(behind_ms) = status.source.behind_ms {
        page.one(
            "source_behind_seconds",
            "For how long the store lacks something that the source has",
            behind_ms as f64 / 1e3,
        );
    }
    if let Some(waits) = status.source.waits {
        page.one(
            "source_waits",
            "Whether the source waited for the store with the last transaction",
            u8::from(waits),
        );
    }
    page.one(
        "source_quiet_seconds",
        "For how long no transaction came",
        status.quiet_ms as f64 / 1e3,
    );
}

fn corruption(page: &mut Exposition, disk: &DiskStatus) {
    let entries: u64 = disk
        .corruption
        .iter()
        .map(|corruption| corruption.last + 1 - corruption.first)
        .sum();
    page.one(
        "damaged_entries",
        "Entries in the damaged parts of this node's log",
        entries,
    );
    page.counter(
        "repairs_total",
        "Damaged parts of the log that were written anew",
        disk.repaired,
    );
    page.one(
        "scrub_progress_ratio",
        "How much of the log the scrub's pass has read",
        disk.scrub.percent as f64 / 1e2,
    );
    page.counter(
        "scrub_passes_total",
        "Passes of the scrub over the whole log",
        disk.scrub.passes,
    );
}

fn log(page: &mut Exposition, own: &NodeReport) {
    let Some(report) = &own.report else { return };
    page.counter(
        "log_bytes_total",
        "Bytes of binlog that came, purged ones too",
        report.log_bytes,
    );
    page.counter(
        "transactions_total",
        "Transactions that the store has or had",
        report.transactions,
    );
    page.one(
        "log_kept_bytes",
        "Bytes of binlog on the disk",
        report.kept_bytes,
    );
    if let Some(free) = report.free_bytes {
        page.one("disk_free_bytes", "Bytes that the disk has left", free);
    }
    if let Some(seconds) = report.full_in_s {
        let help = "Time until the disk is full, if binlog comes as it came within the last day";
        page.one("disk_full_in_seconds", help, seconds);
    }
}

fn replicas(page: &mut Exposition, own: &NodeReport) {
    let all = own.report.iter().flat_map(|report| &report.replicas);
    let all = all.map(|replica| {
        let labels = [
            ("client", replica.client.clone()),
            ("server_id", replica.server_id.to_string()),
        ];
        (labels, replica.behind_ms)
    });
    let all: Vec<_> = all.collect();
    page.one(
        "replicas",
        "Clients that read binlog from this node",
        all.len(),
    );
    page.gauge(
        "replica_behind_seconds",
        "For how long a client was not sent all there is",
        all.iter()
            .map(|(labels, ms)| (&labels[..], *ms as f64 / 1e3)),
    );
}

fn consumers(page: &mut Exposition, status: &Status) {
    let all = status.consumers.iter();
    let all: Vec<_> = all
        .map(|one| ([("consumer", one.name.clone())], one.behind))
        .collect();
    page.gauge(
        "consumer_behind_transactions",
        "Transactions that came since a program said how far it is",
        all.iter().map(|(labels, behind)| (&labels[..], *behind)),
    );
    let silent = all.iter().zip(&status.consumers);
    page.gauge(
        "consumer_silent_seconds",
        "Time since a program said how far it is",
        silent.filter_map(|((labels, _), one)| Some((&labels[..], one.silent_s?))),
    );
}

fn archive(page: &mut Exposition) {
    page.one(
        "archive_files_waiting",
        "Closed binlog files that are not archived yet",
        ARCHIVE_WAITING.load(Ordering::Relaxed),
    );
    page.one(
        "archive_waiting_seconds",
        "Age of the first of them",
        ARCHIVE_WAITING_S.load(Ordering::Relaxed),
    );
    page.counter(
        "archived_bytes_total",
        "Bytes of binlog that this node archived",
        ARCHIVED_BYTES.load(Ordering::Relaxed),
    );
    page.one(
        "archive_readers",
        "Files that this node reads from the archive",
        ARCHIVE_READERS.load(Ordering::Relaxed),
    );
    page.counter(
        "archive_read_bytes_total",
        "Bytes of binlog that this node read from the archive",
        ARCHIVE_READ_BYTES.load(Ordering::Relaxed),
    );
}

fn clients(page: &mut Exposition) {
    page.one(
        "connections",
        "Connections at the port for replicas",
        CLIENTS.load(Ordering::Relaxed),
    );
    page.counter(
        "sent_bytes_total",
        "Bytes that went to clients of the port for replicas",
        SENT_BYTES.load(Ordering::Relaxed),
    );
    page.counter(
        "log_read_bytes_total",
        "Bytes that were read from the disk, since they were not in memory any more",
        READ_BYTES.load(Ordering::Relaxed),
    );
    page.one(
        "cache_bytes",
        "Bytes of the log in memory, since they were written lately",
        CACHE_BYTES.load(Ordering::Relaxed),
    );
    page.one(
        "index_bytes",
        "Bytes of the index on the disk",
        INDEX_BYTES.load(Ordering::Relaxed),
    );
    let reasons = REASONS.map(|reason| [("reason", reason.to_owned())]);
    let refused = reasons.iter().zip(&REFUSED);
    page.counters(
        "refused_total",
        "Clients that were refused at the port for replicas",
        refused.map(|(labels, count)| (&labels[..], count.load(Ordering::Relaxed))),
    );
}

fn members(page: &mut Exposition, status: &Status) {
    let nodes: Vec<_> = status
        .nodes
        .iter()
        .map(|node| ([("node", node.node.to_string())], node))
        .collect();
    page.gauge(
        "member_silent_seconds",
        "For how long nothing was heard of a member",
        nodes
            .iter()
            .map(|(labels, node)| (&labels[..], node.silent_ms as f64 / 1e3)),
    );
    let lacks = status.members.iter().filter_map(|member| {
        let labels = [("node", member.node.to_string())];
        Some((labels, member.lacks?))
    });
    let lacks: Vec<_> = lacks.collect();
    page.gauge(
        "member_lacks_entries",
        "Entries of the log that a member lacks; only the leader knows",
        lacks
            .iter()
            .map(|(labels, entries)| (&labels[..], *entries)),
    );
    let said = nodes
        .iter()
        .filter_map(|(labels, node)| Some((labels, node.report.as_ref()?)));
    page.gauge(
        "member_behind_seconds",
        "For how long a member lacks something that the leader has, as it said last",
        said.map(|(labels, report)| (&labels[..], report.behind_ms as f64 / 1e3)),
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the status of a leader that has a value for every optional metric.
    fn status() -> Status {
        let replica = json!({
            "client": "repl@10.0.0.9", "server_id": 9, "state": "streaming", "behind_ms": 1500,
        });
        let report = json!({
            "role": "leader", "serving": true, "term": 2, "applied": 7, "log_bytes": 5_000_000_000_u64,
            "transactions": 40, "behind_ms": 0, "disk": "ok", "kept_bytes": 300, "free_bytes": 900,
            "full_in_s": 60, "program": "", "replicas": [replica], "findings": [],
        });
        let alert = json!({
            "name": "disk-full", "urgency": "critical", "node": 1, "for_s": 1,
            "means": "", "todo": "", "text": "a \"b\"\nc\\",
        });
        let status = json!({
            "node": 1, "role": "leader", "term": 2, "commit": 7, "applied": 7, "last": 8, "serving": true,
            "executed": "", "purged": "", "first": 1, "binlog": { "file": "b.000001", "position": 4 },
            "last_commit_us": 1, "replicas": [], "findings": [alert],
            "source": { "state": "streaming", "semi_sync": true, "waits": true, "behind_ms": 0 },
            "members": [{ "node": 1, "address": "", "role": "voter", "outgoing": false, "lacks": 0 }],
            "consumers": [{ "name": "etl", "scn": 1, "behind": 3, "silent_s": 4 }],
            "disk": { "state": "ok", "segment": 1 },
            "nodes": [{ "node": 1, "address": "", "silent_ms": 0, "report": report }],
        });
        serde_json::from_value(status).expect("a status")
    }

    /// Dashboards and alerting rules depend on the names, types, labels and buckets.
    #[test]
    fn released_series_are_all_exported() {
        let text = text(&status()).replace(env!("CARGO_PKG_VERSION"), "VERSION");
        let series = text.lines().map(|line| match line.starts_with('#') {
            true => line,
            false => line.rsplit_once(' ').expect("a value").0,
        });
        let series: Vec<&str> = series.collect();
        for released in include_str!("../metrics/released.txt").lines() {
            assert!(series.contains(&released), "{released} is not in\n{text}");
        }
    }

    #[test]
    fn values_are_plain_decimals() {
        let text = text(&status());
        assert!(text.contains("\nkingbus_log_bytes_total 5000000000\n"));
        assert!(text.contains("server_id=\"9\"} 1.5\n"));
    }
}
