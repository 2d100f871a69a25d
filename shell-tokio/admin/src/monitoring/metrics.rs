//! Turns the status and the counters into metrics.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use kingbus_api::alert::AlertStatus;
use kingbus_api::report::NodeReport;
use kingbus_api::states::{NodeRole, SourceState};
use kingbus_api::status::{DiskStatus, Status};
use kingbus_platform::metrics::counters::{
    ArchiveGauges, CACHE_BYTES, CLIENTS, PANICS, READ_BYTES, REASONS, REFUSED, SENT_BYTES,
    TOKEN_REASONS, TOKENS_REFUSED,
};
use kingbus_platform::metrics::exposition::Exposition;
use kingbus_platform::metrics::histogram::{COMMIT, SYNC};
use kingbus_platform::metrics::history::source_lag;

use super::archive_metrics;

pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

const SOURCE_STATES: [SourceState; 6] = [
    SourceState::Unconfigured,
    SourceState::Connecting,
    SourceState::Streaming,
    SourceState::Stalled,
    SourceState::Failed,
    SourceState::Paused,
];

/// Adds the metrics that a node has once. `status` is that of a stream with all nodes in question.
pub(crate) fn of_node(page: &mut Exposition, status: &Status) {
    page.gauge(
        "build_info",
        "Version of the binary; always 1",
        [(
            &[("version", env!("CARGO_PKG_VERSION").to_owned())][..],
            1_u8,
        )],
    );
    let own = status.nodes.iter().find(|node| node.node == status.node);
    if let Some(free) = own.and_then(|own| own.report.as_ref()?.free_bytes) {
        page.one("disk_free_bytes", "Free disk space", free);
    }
    page.counter(
        "panics_total",
        "Panics in any task",
        PANICS.load(Ordering::Relaxed),
    );
    clients(page);
    admin_port(page);
    archive_metrics::traffic(page);
    members(page, status);
    page.histogram(&SYNC);
    page.histogram(&COMMIT);
}

pub(crate) fn of_stream(
    page: &mut Exposition,
    status: &Status,
    gauges: ArchiveGauges,
    index_bytes: u64,
) {
    page.one("index_bytes", "Bytes of the index on the disk", index_bytes);
    page.one(
        "leader",
        "Whether this node is the leader",
        u8::from(status.role == NodeRole::Leader),
    );
    page.one(
        "serving",
        "Whether this node serves replicas",
        u8::from(status.serving),
    );
    page.one(
        "raft_term",
        "Raft term, which increases with each election",
        status.term,
    );
    page.one(
        "log_last_entry",
        "Index of the last entry in this node's Raft log",
        status.last,
    );
    page.one(
        "log_committed_entry",
        "Index of the last committed entry",
        status.commit,
    );

    source(page, status);
    let own = status.nodes.iter().find(|node| node.node == status.node);
    if let Some(own) = own {
        log(page, own);
        replicas(page, own);
    }
    disconnected_replicas(page, status);
    consumers(page, status);
    super::cdc_metrics::add(page, status);
    super::failover_metrics::add(page, status);
    archive_metrics::of_stream(page, gauges);
    corruption(page, &status.disk);
}

/// Adds the alerts with their texts.
pub(crate) fn alerts(page: &mut Exposition, active: &[AlertStatus]) {
    alert_counts(page, active);
    let texts: BTreeSet<_> = active
        .iter()
        .map(|alert| {
            let [name, (_, severity), node] = alert_labels(alert);
            [
                name,
                ("urgency", severity),
                node,
                ("text", alert.text.clone()),
            ]
        })
        .collect();
    page.gauge(
        "finding",
        "An active alert with its text; always 1",
        texts.iter().map(|labels| (&labels[..], 1_u8)),
    );
}

pub(crate) fn alert_counts(page: &mut Exposition, active: &[AlertStatus]) {
    let mut counts = BTreeMap::<_, u64>::new();
    for alert in active {
        *counts.entry(alert_labels(alert)).or_default() += 1;
    }
    page.gauge(
        "alert",
        "Number of active alerts with this name",
        counts.iter().map(|(labels, count)| (&labels[..], *count)),
    );
}

fn alert_labels(alert: &AlertStatus) -> [(&'static str, String); 3] {
    [
        ("name", alert.name.clone()),
        ("severity", format!("{:?}", alert.severity).to_lowercase()),
        (
            "node",
            alert.node.map_or_else(String::new, |node| node.to_string()),
        ),
    ]
}

fn source(page: &mut Exposition, status: &Status) {
    if status.role != NodeRole::Leader {
        return;
    }
    let states = SOURCE_STATES.map(|state| (state, [("state", state.to_string())]));
    page.gauge(
        "source_state",
        "State of the connection to the source; 1 for the current state",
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
        "Time from the last transaction's commit on the source to its arrival; includes clock skew",
        lag.as_secs_f64(),
    );
    if let Some(behind_ms) = status.source.behind_ms {
        page.one(
            "source_behind_seconds",
            "How long the cluster has been missing transactions that the source has",
            behind_ms as f64 / 1e3,
        );
    }
    if let Some(waits) = status.source.waits {
        page.one(
            "source_waits",
            "Whether the source waited for a semi-sync acknowledgement of the last transaction",
            u8::from(waits),
        );
    }
    page.one(
        "source_quiet_seconds",
        "Time since the last transaction arrived",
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
        "Corrupt entries in this node's log",
        entries,
    );
    page.counter(
        "repairs_total",
        "Corrupt ranges that were repaired",
        disk.repaired,
    );
    page.one(
        "scrub_progress_ratio",
        "Progress of the current scrub pass, from 0 to 1",
        disk.scrub.percent as f64 / 1e2,
    );
    page.counter(
        "scrub_passes_total",
        "Completed scrub passes",
        disk.scrub.passes,
    );
}

fn log(page: &mut Exposition, own: &NodeReport) {
    let Some(report) = &own.report else { return };
    page.counter(
        "log_bytes_total",
        "Bytes of binlog received, including purged ones",
        report.log_bytes,
    );
    page.counter(
        "transactions_total",
        "Transactions received, including purged ones",
        report.transactions,
    );
    page.one(
        "log_kept_bytes",
        "Bytes of binlog on the disk",
        report.kept_bytes,
    );

    if page.stream.is_some() {
        page.one(
            "copy_lag_seconds",
            "This node's lag behind the leader of a stream",
            report.behind_ms as f64 / 1e3,
        );
    }
}

/// Each stream has estimated the time as if it were alone on the disk, so their rates add up.
pub(crate) fn disk_full_in(page: &mut Exposition, all: &[Arc<Status>]) {
    let alone = all.iter().filter_map(|status| {
        status
            .nodes
            .iter()
            .find(|node| node.node == status.node)?
            .report
            .as_ref()?
            .full_in_s
    });
    if let Some(rate) = alone
        .map(|seconds| 1.0 / seconds as f64)
        .reduce(|a, b| a + b)
    {
        let help = "Estimated time until the disk is full, at the growth rate of the last day";
        page.one("disk_full_in_seconds", help, rate.recip().round());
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
        "Send lag: how long a client has had unsent binlog. This is not its apply lag",
        all.iter()
            .map(|(labels, ms)| (&labels[..], *ms as f64 / 1e3)),
    );
}

fn disconnected_replicas(page: &mut Exposition, status: &Status) {
    let all = status.disconnected_replicas.iter();
    let all: Vec<_> = all
        .map(|one| {
            (
                [("server_id", one.server_id.to_string())],
                one.disconnected_s,
            )
        })
        .collect();
    page.one(
        "replicas_disconnected",
        "Known replicas that are not connected to any node",
        all.len(),
    );
    page.gauge(
        "replica_disconnected_seconds",
        "Time since a disconnected replica was last seen",
        all.iter().map(|(labels, seconds)| (&labels[..], *seconds)),
    );
}

fn admin_port(page: &mut Exposition) {
    let reasons = TOKEN_REASONS.map(|reason| [("reason", reason.to_owned())]);
    let refused = reasons.iter().zip(&TOKENS_REFUSED);
    page.counters(
        "tokens_refused_total",
        "Admin port requests that were refused because of their token",
        refused.map(|(labels, count)| (&labels[..], count.load(Ordering::Relaxed))),
    );
}

fn consumers(page: &mut Exposition, status: &Status) {
    let all = status.consumers.iter();
    let all: Vec<_> = all
        .map(|one| ([("consumer", one.name.clone())], one.behind))
        .collect();
    page.gauge(
        "consumer_behind_transactions",
        "Transactions after a consumer's stored position",
        all.iter().map(|(labels, behind)| (&labels[..], *behind)),
    );
    let silent = all.iter().zip(&status.consumers);
    page.gauge(
        "consumer_silent_seconds",
        "Time since a consumer stored its position",
        silent.filter_map(|((labels, _), one)| Some((&labels[..], one.silent_s?))),
    );
}

fn clients(page: &mut Exposition) {
    page.one(
        "connections",
        "Open connections on the MySQL port",
        CLIENTS.load(Ordering::Relaxed),
    );
    page.counter(
        "sent_bytes_total",
        "Bytes sent on the MySQL port",
        SENT_BYTES.load(Ordering::Relaxed),
    );
    page.counter(
        "log_read_bytes_total",
        "Bytes of the log that were read from disk because they were not cached",
        READ_BYTES.load(Ordering::Relaxed),
    );
    page.one(
        "cache_bytes",
        "Bytes of recently written log in the cache",
        CACHE_BYTES.load(Ordering::Relaxed),
    );

    let reasons = REASONS.map(|reason| [("reason", reason.to_owned())]);
    let refused = reasons.iter().zip(&REFUSED);
    page.counters(
        "refused_total",
        "Clients that were refused on the MySQL port",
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
        "Time since a member was last seen",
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
        "A member's lag in log entries; exported by the leader",
        lacks
            .iter()
            .map(|(labels, entries)| (&labels[..], *entries)),
    );
    let said = nodes
        .iter()
        .filter_map(|(labels, node)| Some((labels, node.report.as_ref()?)));
    page.gauge(
        "member_behind_seconds",
        "A member's lag behind the leader, from its latest health report",
        said.map(|(labels, report)| (&labels[..], report.behind_ms as f64 / 1e3)),
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn text(status: &Status, active: &[AlertStatus]) -> String {
        let mut page = Exposition::default();
        of_node(&mut page, status);
        of_stream(&mut page, status, ArchiveGauges::default(), 0);
        disk_full_in(&mut page, &[Arc::new(status.clone())]);
        alerts(&mut page, active);
        page.text()
    }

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
            "query_server": {
                "user": "", "follows_source": true, "health": { "lag_transactions": 0, "lag_ms": 0 },
            },
            "sinks": [{
                "name": "etl", "destination": "", "state": "running", "lag_transactions": 3,
                "report": kingbus_api::cdc::SinkReport::default(),
            }],
            "disconnected_replicas": [
                { "server_id": 8, "uuid": "", "client": "", "node": 1, "disconnected_s": 70 },
            ],
            "disk": { "state": "ok", "segment": 1 },
            "nodes": [{ "node": 1, "address": "", "silent_ms": 0, "report": report }],
        });
        let mut status: Status = serde_json::from_value(status).expect("a status");
        status.source.failover_state = Some(Default::default());
        let stats = json!({
            "candidates": [{ "server": "db2:3306", "replicating": true, "lag_ms": 2500 }],
            "failovers": 1, "switchovers": 0, "abandoned": 0, "last_downtime_ms": 6000,
        });
        status.failover_stats = serde_json::from_value(stats).expect("statistics");
        status
    }

    fn scrape() -> String {
        let status = status();
        text(&status, &status.alerts)
    }

    #[test]
    fn manual_lists_every_metric_with_its_type() {
        let manual = include_str!("../../../../docs/reference/metrics.md");
        for line in scrape().lines() {
            if let Some((name, kind)) = line
                .strip_prefix("# TYPE ")
                .and_then(|rest| rest.split_once(' '))
            {
                let row = format!("| `{name}` | {kind} |");
                assert!(
                    manual.contains(&row),
                    "docs/reference/metrics.md needs the row {row}"
                );
            }
        }
    }

    #[test]
    fn alerts_with_the_same_labels_are_one_series() {
        let status = status();
        let text = text(
            &status,
            &[status.alerts.clone(), status.alerts.clone()].concat(),
        );
        assert!(
            text.contains(
                "\nkingbus_alert{name=\"disk-full\",severity=\"critical\",node=\"1\"} 2\n"
            )
        );
        assert_eq!(text.matches("\nkingbus_finding{").count(), 1);
    }

    /// Dashboards and alerting rules depend on the names, types, labels and buckets.
    #[test]
    fn released_series_are_all_exported() {
        let text = scrape().replace(env!("CARGO_PKG_VERSION"), "VERSION");
        let series = text.lines().map(|line| match line.starts_with('#') {
            true => line,
            false => line.rsplit_once(' ').expect("a value").0,
        });
        let series: Vec<&str> = series.collect();
        for released in include_str!("released.txt").lines() {
            assert!(series.contains(&released), "{released} is not in\n{text}");
        }
    }

    #[test]
    fn values_are_plain_decimals() {
        let text = scrape();
        assert!(text.contains("\nkingbus_log_bytes_total 5000000000\n"));
        assert!(text.contains("server_id=\"9\"} 1.5\n"));
        assert!(text.contains("candidate_lag_seconds{server=\"db2:3306\"} 2.5\n"));
        assert!(text.contains("disconnected_seconds{server_id=\"8\"} 70\n"));
    }
}
