//! Compares several binaries by alternating between them. The speed of a shared machine can vary by
//! half within minutes, so consecutive measurements say little about a difference, and interleaved
//! ones say more. The order rotates, so that no binary is always first.

use std::iter;
use std::path::Path;
use std::time::Instant;

use kingbus_harness::backlog::{self, Size};
use kingbus_harness::binaries;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;

use super::fanout::{self, ConnectMode, Reading};
use super::results::{Results, rate};
use super::{Arguments, latency};

/// Size of the backlog served during a load, which exceeds what the nodes hold in memory.
const BACKLOG_BYTES: u64 = 256 << 20;
/// Duration of a load.
const LOAD_SECONDS: u64 = 4;
/// The numbers of readers on one node.
const READERS: [u64; 4] = [1, 16, 64, 256];
/// Repetitions per round when a single measurement is selected.
const LINE_TIMES: usize = 3;

/// A cluster whose nodes all run the same binary.
pub(crate) struct VersionCluster {
    /// The prefix of this binary's result names. Empty if there is only one binary.
    pub program: String,
    pub cluster: Cluster,
    _scratch: Scratch,
}

/// Returns the prefix of a binary's result names.
pub(crate) fn label(program: &Path) -> String {
    format!("{}: ", program.display())
}

/// Starts a cluster of `count` nodes for the built binary and for each `--against` binary.
pub(crate) fn clusters(arguments: &Arguments, count: usize) -> Vec<VersionCluster> {
    let programs = iter::once(binaries::kingbus()).chain(arguments.against.iter().cloned());
    let start = |(at, program)| {
        let scratch = Scratch::new(&format!("turn{at}"));
        let mut cluster = Cluster::prepare(&scratch, count, false);
        for node in &mut cluster.nodes {
            node.program.clone_from(&program);
        }
        cluster.start_all();
        cluster.leader();
        let program = match arguments.against.is_empty() {
            true => String::new(),
            false => label(&program),
        };
        VersionCluster {
            program,
            cluster,
            _scratch: scratch,
        }
    };
    programs.enumerate().map(start).collect()
}

/// Measures what three nodes of each binary add to the median commit latency, and the same for the
/// baseline program.
pub(crate) fn latencies(arguments: &Arguments, figures: &mut Results) {
    println!("programs in turn: from a commit's sending until a reader has it");
    let scratch = Scratch::new("turn");
    let (source, backlog) = latency::source(&scratch, BACKLOG_BYTES);
    let mut all = clusters(arguments, 3);
    let mut round = 0;
    for _ in 0..arguments.rounds() {
        for VersionCluster {
            program, cluster, ..
        } in &all
        {
            cluster.follow(source.port(), "earliest");
            cluster.wait_source("streaming");
            for load in latency::loads(LOAD_SECONDS, &mut round) {
                if arguments
                    .line
                    .as_ref()
                    .is_some_and(|line| *line != load.name())
                {
                    continue;
                }
                let measured = latency::through_nodes(cluster, &source, load, backlog);
                let [direct, ours] = measured.medians();
                // Record all three, because a binary that takes CPU time from the source would
                // appear to add less.
                for (what, ms) in [
                    ("direct", direct),
                    ("3_nodes", ours),
                    ("added", ours - direct),
                ] {
                    let name = format!("{program}latency_{what}_{}_ms", load.name());
                    figures.add(&name, "ms", ms);
                }
            }
            // The source would treat two clusters with the same identity as one replica.
            cluster.admin("DELETE", "/source", "").expect("an answer");
        }
        if arguments.line.is_none() {
            for load in latency::loads(LOAD_SECONDS, &mut round) {
                latency::of_plain(&scratch, &source, load, BACKLOG_BYTES, figures);
            }
        }
        all.rotate_left(1);
    }
}

/// Measures how fast one and three nodes of each binary ingest a backlog from a source without TLS.
pub(crate) fn drains(arguments: &Arguments, figures: &mut Results, size: Size) {
    println!(
        "programs in turn: a backlog of {} transactions",
        size.name()
    );
    let mut backlog = backlog::source(size, arguments.backlog_bytes());
    let source = &mut backlog.source;
    source.stop();
    source.set_flags(&["--tls-version=", "--binlog-expire-logs-seconds=0"]);
    source.resume();
    source.cache_password();
    let (executed, bytes) = (source.executed(), source.binlog_bytes());
    for (line, nodes) in [("1_node", 1), ("3_nodes", 3)] {
        let is_wanted = arguments.line.as_ref().is_none_or(|wanted| wanted == line);
        for round in (0..arguments.rounds()).filter(|_| is_wanted) {
            let mut all = clusters(arguments, nodes);
            let first = round % all.len();
            all.rotate_left(first);
            for one in all {
                let began = Instant::now();
                one.cluster.follow(source.port(), "earliest");
                one.cluster.wait_executed(&executed);
                let name = format!("{}drain_{}_{line}_mbs", one.program, size.name());
                figures.add(&name, "MB/s", rate(bytes, began.elapsed()));
            }
        }
    }
}

/// Measures how fast one node of each binary sends events to readers. Each round uses new nodes,
/// because chunk sizes and page placement differ between logs and would otherwise bias every round
/// for that binary.
pub(crate) fn fanouts(arguments: &Arguments, figures: &mut Results, size: Size, way: ConnectMode) {
    let what = format!("{}{}", size.name(), way.name);
    println!("programs in turn: readers, fanout_{what}");
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let executed = backlog.source.executed();
    for round in 0..arguments.rounds() {
        let mut all = clusters(arguments, 1);
        let first = round % all.len();
        all.rotate_left(first);
        for VersionCluster {
            program, cluster, ..
        } in &all
        {
            cluster.follow(backlog.source.port(), "earliest");
            cluster.wait_executed(&executed);
            cluster.admin("DELETE", "/source", "").expect("an answer");
            let status = cluster.nodes[0].status().expect("a status");
            let entries = status["last"].as_f64().expect("a number");
            figures.add(&format!("{program}fanout_{what}_entries"), "", entries);
            // Warm up: a node's writes bypass the page cache, so the first pass would measure the
            // disk.
            let (count, port) = (backlog.transactions(), cluster.nodes[0].port());
            (way.start)(port, 1, "").take(count, backlog.bytes_of(count));
        }
        let mut in_turn = |line: &str, read: &dyn Fn(u16, &Process) -> Reading| {
            let times = match &arguments.line {
                None => 1,
                Some(wanted) if wanted == line => LINE_TIMES,
                Some(_) => 0,
            };
            for _ in 0..times {
                for VersionCluster {
                    program, cluster, ..
                } in &mut all
                {
                    let node = &mut cluster.nodes[0];
                    let name = format!("{program}fanout_{what}_{line}");
                    read(node.port(), node.process()).add(figures, &name);
                }
            }
        };
        for readers in READERS {
            in_turn(&readers.to_string(), &|port, node| {
                fanout::read_node(&backlog, port, node, readers, way)
            });
        }
        in_turn("spread_16", &|port, node| {
            fanout::spread(&backlog, port, node, &executed, way)
        });
        in_turn("beside_stalled_16", &|port, node| {
            fanout::beside_stalled(&backlog, port, node, way)
        });
    }
}
