//! Benchmarks how fast an empty cluster ingests a source's backlog.

use std::time::{Duration, Instant};

use kingbus_harness::backlog::{self, Size};
use kingbus_harness::binlog;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;

use super::Arguments;
use super::results::{Results, cpu_s_per_gb, rate};

/// Measures the ingest of a backlog by one node, by three nodes and by `mysqlbinlog --raw`.
pub(crate) fn drains(arguments: &Arguments, figures: &mut Results, size: Size) {
    println!("a backlog of {} transactions", size.name());
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let bytes = backlog.source.binlog_bytes();
    println!(
        "  {} MB of binlog in {} transactions",
        bytes / 1_000_000,
        backlog.transactions()
    );
    let size = size.name();
    for _ in 0..arguments.runs() {
        let raw = mysqlbinlog(&backlog.source, bytes);
        figures.add(&format!("mysqlbinlog_raw_{size}"), "MB/s", raw);
        for (name, nodes) in [("1_node", 1), ("3_nodes", 3)] {
            let drained = drain(&backlog.source, nodes);
            let name = format!("drain_{size}_{name}");
            figures.add(&name, "MB/s", rate(bytes, drained.took));
            let cpu = cpu_s_per_gb(bytes, drained.cpu);
            figures.add(&format!("{name}_cpu_s_per_gb"), "s", cpu);
            if nodes == 3 {
                let per_byte = drained.written_bytes_max as f64 / bytes as f64;
                figures.add(
                    &format!("disk_bytes_per_binlog_byte_{size}"),
                    "bytes",
                    per_byte,
                );
            }
            figures.add("rss_peak_mib", "MiB", drained.resident_mib_max);
        }
    }
}

fn mysqlbinlog(source: &Server, bytes: u64) -> f64 {
    let scratch = Scratch::new("raw");
    let start = Instant::now();
    binlog::fetch(source.port(), "binlog.000001", scratch.path());
    rate(bytes, start.elapsed())
}

struct Drained {
    took: Duration,
    /// Total over all nodes.
    cpu: Duration,
    /// Maximum over all nodes.
    written_bytes_max: u64,
    /// Maximum over all nodes.
    resident_mib_max: f64,
}

/// Measures from configuring the source on an empty cluster until every node has everything.
fn drain(source: &Server, nodes: usize) -> Drained {
    let scratch = Scratch::new("drain");
    let mut cluster = Cluster::start(&scratch, nodes);
    let executed = source.executed();
    let cpu_before = cpu(&mut cluster);
    let start = Instant::now();
    cluster.follow_without_tls(source.port(), "earliest");
    cluster.wait_executed(&executed);
    let took = start.elapsed();
    let written = cluster
        .nodes
        .iter_mut()
        .map(|node| node.process().written_bytes())
        .max();
    Drained {
        took,
        cpu: cpu(&mut cluster) - cpu_before,
        written_bytes_max: written.expect("a node"),
        resident_mib_max: resident_mib_max(&mut cluster),
    }
}

/// Returns the total CPU time of all nodes.
fn cpu(cluster: &mut Cluster) -> Duration {
    let nodes = cluster.nodes.iter_mut();
    nodes.map(|node| node.process().cpu()).sum()
}

/// Returns the highest peak resident memory of any node.
pub(crate) fn resident_mib_max(cluster: &mut Cluster) -> f64 {
    let peaks = cluster
        .nodes
        .iter_mut()
        .map(|node| Process::resident_bytes_peak(node.process()));
    peaks.max().expect("a node") as f64 / f64::from(1 << 20)
}
