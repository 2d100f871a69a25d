//! Serves `GET /metrics`, which renders the status in the Prometheus text format 0.0.4.

use std::fmt::{Display, Write as _};
use std::sync::atomic::Ordering;
use std::time::{SystemTime, UNIX_EPOCH};

use kingbus_core::api::report::NodeReport;
use kingbus_core::api::states::{NodeRole, SourceState};
use kingbus_core::api::status::{DiskStatus, Status};

use crate::metrics::counters::{
    ARCHIVE_READ_BYTES, ARCHIVE_READERS, ARCHIVE_WAITING, ARCHIVE_WAITING_S, ARCHIVED_BYTES,
    CACHE_BYTES, CLIENTS, INDEX_BYTES, READ_BYTES, REASONS, REFUSED, SENT_BYTES,
};
use crate::metrics::histogram::{BUCKETS_US, COMMIT, Histogram, SYNC};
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
    let mut page = MetricsText::default();
    page.gauge(
        "build_info",
        "Version of the program; always 1",
        [(&[("version", env!("CARGO_PKG_VERSION").to_owned())][..], 1)],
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
    page.times("fdatasync_seconds", "Time to make the log durable", &SYNC);
    page.times(
        "commit_seconds",
        "Time from binlog of the source until a majority has it, which is acknowledged then; of the leader",
        &COMMIT,
    );
    page.0
}

fn alerts(page: &mut MetricsText, status: &Status) {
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
        labels.iter().map(|labels| (&labels[..], 1)),
    );
}

fn source(page: &mut MetricsText, status: &Status) {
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

fn corruption(page: &mut MetricsText, disk: &DiskStatus) {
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

fn log(page: &mut MetricsText, own: &NodeReport) {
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

fn replicas(page: &mut MetricsText, own: &NodeReport) {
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

fn consumers(page: &mut MetricsText, status: &Status) {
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

fn archive(page: &mut MetricsText) {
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

fn clients(page: &mut MetricsText) {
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
    page.metric(
        "refused_total",
        "Clients that were refused at the port for replicas",
        "counter",
        refused.map(|(labels, count)| (&labels[..], count.load(Ordering::Relaxed))),
    );
}

fn members(page: &mut MetricsText, status: &Status) {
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

/// Accumulates the metrics text.
#[derive(Default)]
struct MetricsText(String);

impl MetricsText {
    fn one(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, help, "gauge", [(&[][..], value)]);
    }

    fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.metric(name, help, "counter", [(&[][..], value)]);
    }

    fn gauge<'a, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        values: impl IntoIterator<Item = (&'a [(&'a str, String)], V)>,
    ) {
        self.metric(name, help, "gauge", values);
    }

    fn times(&mut self, name: &str, help: &str, times: &Histogram) {
        let (counts, sum_us) = times.read();
        self.head(name, help, "histogram");
        let ends = BUCKETS_US.iter().map(|us| (*us as f64 / 1e6).to_string());
        for (end, count) in ends.chain(["+Inf".to_owned()]).zip(counts) {
            self.line(&format!("{name}_bucket"), &[("le", end)], count);
        }
        self.line(&format!("{name}_sum"), &[], sum_us as f64 / 1e6);
        self.line(&format!("{name}_count"), &[], counts[BUCKETS_US.len()]);
    }

    fn metric<'a, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        kind: &str,
        values: impl IntoIterator<Item = (&'a [(&'a str, String)], V)>,
    ) {
        self.head(name, help, kind);
        for (labels, value) in values {
            self.line(name, labels, value);
        }
    }

    fn head(&mut self, name: &str, help: &str, kind: &str) {
        self.push(format_args!(
            "# HELP kingbus_{name} {help}\n# TYPE kingbus_{name} {kind}\n"
        ));
    }

    fn line(&mut self, name: &str, labels: &[(&str, String)], value: impl Display) {
        self.push(format_args!("kingbus_{name}"));
        for (number, (label, text)) in labels.iter().enumerate() {
            let before = if number == 0 { '{' } else { ',' };
            self.push(format_args!("{before}{label}=\"{}\"", escaped(text)));
        }
        let end = if labels.is_empty() { "" } else { "}" };
        self.push(format_args!("{end} {value}\n"));
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.0
            .write_fmt(text)
            .expect("text can be written to a string");
    }
}

/// Escapes a label value.
fn escaped(text: &str) -> String {
    text.replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n")
}
