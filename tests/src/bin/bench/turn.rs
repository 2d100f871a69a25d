//! Several programs in turn. The speed of a shared machine changes by half within minutes: what was measured
//! one after the other says little of their difference, what was measured in turn says more. No program
//! is always the first of a round.

use std::iter;
use std::path::Path;
use std::time::Instant;

use kingbus_tests::backlog::{self, Size};
use kingbus_tests::kingbus::Cluster;
use kingbus_tests::process::Process;
use kingbus_tests::programs;
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait::seconds;

use super::fanout::{self, Reading, Way};
use super::figures::{Figures, rate};
use super::{Arguments, latency};

/// Served beside a load: more than the nodes have in memory.
const BACKLOG_BYTES: u64 = 256 << 20;
/// How long a load takes.
const LOAD_SECONDS: u64 = 4;
/// So many of one node.
const READERS: [u64; 4] = [1, 16, 64, 256];
/// A line that is measured alone is measured so often in each round.
const LINE_TIMES: usize = 3;

/// Nodes that all run one program.
pub struct Of {
    /// Figures of this program begin so; empty when there is no other one.
    pub program: String,
    /// The nodes.
    pub cluster: Cluster,
    _scratch: Scratch,
}

/// What the figures of a program begin with.
pub fn label(program: &Path) -> String {
    format!("{}: ", program.display())
}

/// So many nodes of the program that was built, and of each of `--against`.
pub fn clusters(arguments: &Arguments, count: usize) -> Vec<Of> {
    let programs = iter::once(programs::kingbus()).chain(arguments.against.iter().cloned());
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
        Of {
            program,
            cluster,
            _scratch: scratch,
        }
    };
    programs.enumerate().map(start).collect()
}

/// What three nodes of each program add to the median of a commit, and the plainest program in their place.
pub fn latencies(arguments: &Arguments, figures: &mut Figures) {
    println!("programs in turn: from a commit's sending until a reader has it");
    let scratch = Scratch::new("turn");
    let (source, backlog) = latency::source(&scratch, BACKLOG_BYTES);
    let mut all = clusters(arguments, 3);
    let mut round = 0;
    for _ in 0..arguments.rounds() {
        for Of {
            program, cluster, ..
        } in &all
        {
            cluster.follow(source.port(), "earliest");
            cluster.wait_source("streaming", seconds(30));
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
                // Whoever takes the processor from the source seems to add less.
                for (what, ms) in [
                    ("direct", direct),
                    ("3_nodes", ours),
                    ("added", ours - direct),
                ] {
                    let name = format!("{program}latency_{what}_{}_ms", load.name());
                    figures.add(&name, "ms", ms);
                }
            }
            // Two followers of one identity are the same to a source.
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

/// How fast one and three nodes of each program take in a backlog, from a source that does not encrypt.
pub fn drains(arguments: &Arguments, figures: &mut Figures, size: Size) {
    println!(
        "programs in turn: a backlog of {} transactions",
        size.name()
    );
    let mut backlog = backlog::source(size, arguments.backlog_bytes());
    let source = &mut backlog.source;
    source.stop();
    source.set_flags(&["--tls-version=", "--binlog-expire-logs-seconds=0"]);
    source.resume();
    source.knows_password();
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
                one.cluster.wait_executed(&executed, seconds(600));
                let name = format!("{}drain_{}_{line}_mbs", one.program, size.name());
                figures.add(&name, "MB/s", rate(bytes, began.elapsed()));
            }
        }
    }
}

/// How fast one node of each program sends events to readers. Each round has new nodes: the size of chunks
/// and the places of pages differ from log to log, and would otherwise count for the program in all rounds.
pub fn fanouts(arguments: &Arguments, figures: &mut Figures, size: Size, way: Way) {
    let what = format!("{}{}", size.name(), way.name);
    println!("programs in turn: readers, fanout_{what}");
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let executed = backlog.source.executed();
    for round in 0..arguments.rounds() {
        let mut all = clusters(arguments, 1);
        let first = round % all.len();
        all.rotate_left(first);
        for Of {
            program, cluster, ..
        } in &all
        {
            cluster.follow(backlog.source.port(), "earliest");
            cluster.wait_executed(&executed, seconds(600));
            cluster.admin("DELETE", "/source", "").expect("an answer");
            let status = cluster.nodes[0].status().expect("a status");
            let entries = status["last"].as_f64().expect("a number");
            figures.add(&format!("{program}fanout_{what}_entries"), "", entries);
            // A node writes past the page cache: the first pass would measure the disk.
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
                for Of {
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
