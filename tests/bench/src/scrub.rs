//! Benchmarks the impact of the scrub on commits, ingest and readers, by alternating it on and off
//! on the same nodes.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};
use std::{fs, thread};

use kingbus_harness::backlog::{self, Size};
use kingbus_harness::dump::Dump;
use kingbus_harness::failover::median;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{http, wait};
use kingbus_node::config::SCRUB_S_DEFAULT;
use kingbus_protocol::compression::{Method, ZSTD_LEVEL_DEFAULT};

use super::fanout::{self, PLAIN, POSITION, TLS};
use super::results::{Results, rate};
use super::{Arguments, changes, commits, latency};

/// Each node scrubs at the default rate for a log of this size.
const LOG_BYTES: u64 = 1 << 40;

/// The result name prefixes for the two modes.
const SCRUBBING: &str = "scrubbing: ";
const RESTING: &str = "resting: ";

/// A measurement stops early once its error is below this percentage, after a minimum number of
/// pairs.
const ERROR_MAX: f64 = 1.0;
const PAIRS_MIN: usize = 30;

/// Number of pairs of large ingests per source and cluster, which fill 10 GB. After that, fresh
/// ones are started.
const DRAINS_MAX: usize = 20;

/// Number of dumps, and of leadership transfers, per sample.
const DUMPS: u32 = 25;
const LEADER_TRANSFERS: u32 = 5;

/// Duration of one commit load.
const LOAD_MS: u64 = 250;

const NO_SYNCS: &str = "SET GLOBAL sync_binlog = 0, innodb_flush_log_at_trx_commit = 0";

/// Time for a node to reload its configuration.
const RELOAD: Duration = Duration::from_millis(5);

/// A cluster that has caught up with a source, and whose scrub can be switched on and off.
struct ScrubBench<'a> {
    cluster: Cluster,
    source: &'a Server,
    arguments: &'a Arguments,
    figures: &'a mut Results,
    /// The log size at the start of each pass, by node and pass. A pass keeps its rate while the
    /// log grows.
    pass_bytes: BTreeMap<(usize, u64), u64>,
    _scratch: Scratch,
}

impl<'a> ScrubBench<'a> {
    fn new(
        nodes: usize,
        source: &'a Server,
        arguments: &'a Arguments,
        figures: &'a mut Results,
    ) -> ScrubBench<'a> {
        let scratch = Scratch::new("scrub-nodes");
        let mut cluster = Cluster::start(&scratch, nodes);
        cluster.follow(source.port(), "earliest");
        cluster.wait_executed(&source.executed());
        for node in &mut cluster.nodes {
            // A node delays its first scrub unless the scrub period is very short.
            scrub_within(node, 1);
            wait::until("a pass has ended", || (passes(node) > 0).then_some(()));
            scrub_within(node, SCRUB_S_DEFAULT);
        }
        ScrubBench {
            cluster,
            source,
            arguments,
            figures,
            pass_bytes: BTreeMap::new(),
            _scratch: scratch,
        }
    }

    /// Takes one measurement in pairs, alternating the order.
    fn line(&mut self, name: &str, unit: &'static str, measure: impl FnMut(&mut Cluster) -> f64) {
        self.pairs(name, unit, 1..=self.arguments.rounds(), measure);
    }

    /// Runs the pairs with these numbers, and returns whether the measurement is complete.
    fn pairs(
        &mut self,
        name: &str,
        unit: &'static str,
        numbers: RangeInclusive<usize>,
        mut measure: impl FnMut(&mut Cluster) -> f64,
    ) -> bool {
        if !is_wanted(self.arguments, name) {
            return true;
        }
        // Warm up, or the first sample would measure the disk.
        measure(&mut self.cluster);
        let mut ways = [SCRUBBING, RESTING];
        for pairs in numbers {
            for way in ways {
                self.scrub(way == SCRUBBING);
                let value = measure(&mut self.cluster);
                self.figures
                    .add_one_of_many(&format!("{way}{name}"), unit, value);
            }
            ways.reverse();
            let difference = self.figures.difference(SCRUBBING, RESTING, name);
            let (percent, error) = difference.expect("both were measured");
            if pairs == self.arguments.rounds() || pairs >= PAIRS_MIN && error < ERROR_MAX {
                println!("  {name}: {percent:+.1} % ± {error:.1} in {pairs} pairs");
                return true;
            }
        }
        false
    }

    fn scrub(&mut self, scrubs: bool) {
        for node in &mut self.cluster.nodes {
            let pass = self.pass_bytes.entry((node.id, passes(node)));
            let bytes = *pass.or_insert_with(|| self.source.binlog_bytes());
            let log_bytes = if scrubs { LOG_BYTES } else { bytes };
            scrub_within(node, SCRUB_S_DEFAULT * bytes / log_bytes);
        }
        thread::sleep(RELOAD);
    }
}

fn is_wanted(arguments: &Arguments, name: &str) -> bool {
    let line = arguments.line.as_ref();
    line.is_none_or(|line| name.contains(&format!("_{line}_m")))
}

/// Measures three nodes that ingest binlog.
pub(crate) fn writes(arguments: &Arguments, figures: &mut Results) {
    println!("commits and drains, with the scrub and without");
    small_writes(arguments, figures);
    large_drains(arguments, figures);
}

fn small_writes(arguments: &Arguments, figures: &mut Results) {
    let scratch = Scratch::new("scrub-source");
    let (source, backlog) = latency::source(&scratch, arguments.backlog_bytes());
    source.run(&[
        "INSTALL PLUGIN rpl_semi_sync_source SONAME 'semisync_source.so'",
        "CREATE PROCEDURE load_.small(worker INT) BEGIN DECLARE n INT DEFAULT 0; WHILE n < 4000 DO \
         INSERT INTO load_.rows_ VALUES (worker, n, REPEAT('x', 200)); SET n = n + 1; END WHILE; END",
    ]);
    let mut turns = ScrubBench::new(3, &source, arguments, figures);
    for load in latency::loads(1, &mut 0) {
        let mut loads = load.turns(LOAD_MS);
        turns.line(&format!("latency_{}_ms", load.name()), "ms", |cluster| {
            let load = loads.next().expect("they never end");
            latency::through_nodes(cluster, &source, load, backlog).medians()[1]
        });
    }
    source.semi_sync_on();
    // Use worker numbers that the loads above have not used.
    let mut worker = 1 << 30;
    turns.line("semi_sync_p50_ms", "ms", |_| {
        worker += 1;
        median(commits::commit(&source, worker, LOAD_MS / 5))
    });
    turns.line("leader_move_ms", "ms", |cluster| {
        median((0..LEADER_TRANSFERS).map(|_| {
            worker += 1;
            transfer_leadership(cluster, &source, worker)
        }))
    });
    source.run(&["SET GLOBAL rpl_semi_sync_source_enabled = OFF", NO_SYNCS]);
    turns.line("drain_small_mbs", "MB/s", |cluster| {
        worker += 1;
        drain(cluster, &source, &format!("CALL load_.small({worker})"))
    });
}

fn large_drains(arguments: &Arguments, figures: &mut Results) {
    let name = "drain_large_mbs";
    let update = "UPDATE load_.backlog SET n = -1 - n WHERE n BETWEEN -16 AND 15";
    let (mut has_ended, mut pairs) = (!is_wanted(arguments, name), 0);
    while !has_ended {
        let scratch = Scratch::new("scrub-source");
        let (source, _) = latency::source(&scratch, arguments.backlog_bytes());
        source.run(&[NO_SYNCS]);
        let mut turns = ScrubBench::new(3, &source, arguments, figures);
        let measure = |cluster: &mut Cluster| drain(cluster, &source, update);
        has_ended = turns.pairs(name, "MB/s", pairs + 1..=pairs + DRAINS_MAX, measure);
        pairs += DRAINS_MAX;
    }
}

/// Measures one node that serves a backlog.
pub(crate) fn reads(arguments: &Arguments, figures: &mut Results, size: Size) {
    let name = size.name();
    println!("readers of {name} transactions, with the scrub and without");
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let (executed, bytes) = (backlog.source.executed(), backlog.source.binlog_bytes());
    let mut turns = ScrubBench::new(1, &backlog.source, arguments, figures);
    let port = turns.cluster.nodes[0].port();
    let mut line = |what: &str, read: &dyn Fn(&mut Node) -> f64| {
        let name = format!("fanout_{name}_{what}_mbs");
        turns.line(&name, "MB/s", |cluster| read(&mut cluster.nodes[0]));
    };
    let plain = fanout::READERS.map(|readers| (readers, PLAIN));
    for (readers, way) in plain.into_iter().chain([(16, TLS), (16, POSITION)]) {
        line(&format!("{readers}{}", way.name), &|node| {
            fanout::read_node(&backlog, port, node.process(), readers, way).mbs()
        });
    }
    line("spread_16", &|node| {
        fanout::spread(&backlog, port, node.process(), &executed, PLAIN).mbs()
    });
    line("beside_stalled_16", &|node| {
        fanout::beside_stalled(&backlog, port, node.process(), PLAIN).mbs()
    });
    let level = ZSTD_LEVEL_DEFAULT;
    for (algorithm, method) in [("zlib", Method::Zlib), ("zstd", Method::Zstd { level })] {
        line(algorithm, &|node| {
            let dumps = vec![Dump::start_compressed(port, 1, "", method)];
            fanout::take(
                dumps,
                &backlog,
                backlog.transactions(),
                port,
                node.process(),
            )
            .mbs()
        });
    }
    line("json", &|node| {
        rate(bytes, changes::read(node, &[String::new()])[0])
    });
    let half = format!("{}:1-{}", backlog.source.uuid(), backlog.transactions() / 2);
    turns.line(&format!("dump_{name}_start_ms"), "ms", |_| {
        median((1..=DUMPS).map(|id| {
            let mut dump = Dump::start_narrow(port, id, &half);
            dump.read_gtid();
            dump.asked.elapsed().as_secs_f64() * 1e3
        }))
    });
}

/// Returns the milliseconds from requesting a leadership transfer until the new leader has
/// acknowledged a commit.
fn transfer_leadership(cluster: &Cluster, source: &Server, worker: usize) -> f64 {
    begin_file(cluster, source);
    let (leader, began) = (cluster.nodes[cluster.leader()].admin(), Instant::now());
    let answer = http::request(leader, "POST", "/handover", "").expect("an answer");
    assert_eq!(answer.code, 200, "POST /handover: {}", answer.body);
    source.run(&[&format!("INSERT INTO load_.rows_ VALUES ({worker}, 0, '')")]);
    began.elapsed().as_secs_f64() * 1e3
}

/// Measures how fast the nodes reconnect and ingest what a statement wrote while replication was
/// paused.
fn drain(cluster: &Cluster, source: &Server, statement: &str) -> f64 {
    begin_file(cluster, source);
    let (leader, before) = (&cluster.nodes[cluster.leader()], source.binlog_bytes());
    assert!(leader.command(&["source", "pause"], None).1);
    source.run(&[statement]);
    let (executed, began) = (source.executed(), Instant::now());
    assert!(leader.command(&["source", "resume"], None).1);
    cluster.wait_executed(&executed);
    let took = began.elapsed();
    rate(source.binlog_bytes() - before, took)
}

/// Starts a new binlog file. For each new connection, the source rereads the file that contains the
/// cluster's last transaction from its start.
fn begin_file(cluster: &Cluster, source: &Server) {
    source.run(&["FLUSH BINARY LOGS", "DROP TABLE IF EXISTS load_.none"]);
    cluster.wait_executed(&source.executed());
}

fn passes(node: &Node) -> u64 {
    wait::until("it answers", || {
        node.status()?["disk"]["scrub"]["passes"].as_u64()
    })
}

fn scrub_within(node: &mut Node, within_s: u64) {
    let config = fs::read_to_string(node.config()).expect("it was written");
    let rest = &config[config.find("data =").expect("it begins so")..];
    fs::write(
        node.config(),
        format!("scrub_within = \"{within_s}s\"\n{rest}"),
    )
    .expect("written");
    node.process().hang_up();
}
