//! Checks that the default timeouts hold when all cores are busy. Three nodes run under full load, with
//! further streams and sinks, and without any leader failure. There must be no election.

use std::os::unix::fs::MetadataExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};
use std::{fmt, fs, mem, thread};

use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{SEMI_SYNC, Server};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::seconds;
use mysql::prelude::Queryable;

use super::Arguments;
use super::fleet_load::FleetLoad;
use super::ingest::resident_mib_max;
use super::results::{Results, rate};

/// The source uses MySQL's default sync settings and retains one minute of binlog.
const SOURCE: [&str; 5] = [
    SEMI_SYNC,
    "--sync-binlog=1",
    "--innodb-flush-log-at-trx-commit=1",
    "--max-binlog-size=256M",
    "--binlog-expire-logs-seconds=60",
];
/// Each node's retention limit.
const RETAIN_BYTES: u64 = 4 << 30;
/// Extra retention for lagging readers. It exceeds what arrives while a reader reads half of the
/// retained log.
const RETAIN_SLACK_BYTES: u64 = 8 << 30;
/// The number of clients, the number of rows that each one keeps replacing so that the table does
/// not grow, and the number of UUID copies per row. This gives transactions of 1 kB and of 2 MB of
/// binlog.
const CLIENTS: [(u64, u64, u64); 2] = [(8, 1_000, 8), (1, 20, 27_000)];
/// The readers' first server IDs.
const TAIL_ID: u32 = 940_000;
const BACKLOG_ID: u32 = 950_000;
/// Number of transactions that a tail reader reads between checks of the stop flag.
const TAIL_TRANSACTIONS: u64 = 1_000;
/// Interval between status polls, and between two dumps of a reader.
const PAUSE: Duration = Duration::from_millis(250);
/// Time for the server logs to record an election.
const ELECTION_LOG_DELAY: Duration = Duration::from_secs(2);
/// Maximum number of server log lines printed per node after an election.
const LOG_LINES_MAX: usize = 40;

/// Runs the load, for an hour by default.
pub(crate) fn hour(arguments: &Arguments, figures: &mut Results) {
    let minutes = arguments.minutes();
    println!("three nodes under full load for {minutes} minutes");
    let scratch = Scratch::new("hour");
    let mut cluster = start(&scratch);
    let source = Server::start(&scratch, "source", &SOURCE);
    cluster.follow(source.port(), "earliest");
    source.run(&[
        "CREATE DATABASE load_",
        "CREATE TABLE load_.hour (client INT, n INT, v LONGBLOB, PRIMARY KEY (client, n))",
        "CREATE PROCEDURE load_.write(c INT, count INT, copies INT) BEGIN DECLARE n INT DEFAULT 0; \
         WHILE n < count DO REPLACE INTO load_.hour VALUES (c, n, REPEAT(UUID(), copies)); SET n = n + 1; \
         END WHILE; END",
    ]);
    cluster.wait_executed(&source.executed());
    cluster.wait_serving();
    source.semi_sync_on();
    let before = last(&source.executed());
    let fleet = FleetLoad::start(&scratch, &mut cluster);
    let load = Load::new(&cluster, &source);
    let span = seconds(60 * minutes);
    let seen = thread::scope(|scope| {
        scope.spawn(|| fleet.run(&cluster, span, figures));
        load.run(span)
    });
    let took = load.start.elapsed();
    let transactions = (last(&source.executed()) - before) as f64 / took.as_secs_f64();
    let bytes = load.tail_bytes.into_inner() / cluster.nodes.len() as u64;
    let readers_lost = load.readers_lost.into_inner();
    figures.add("hour_elections", "times", seen.elections as f64);
    figures.add("hour_not_serving", "times", seen.not_serving as f64);
    figures.add("hour_readers_lost", "times", readers_lost as f64);
    figures.add("hour_minutes", "min", took.as_secs_f64() / 60.0);
    figures.add("hour_transactions_per_s", "1/s", transactions);
    figures.add("hour_mbs", "MB/s", rate(bytes, took));
    figures.add("hour_rss_peak_mib", "MiB", resident_mib_max(&mut cluster));
    for node in &cluster.nodes {
        figures.add("hour_disk_ratio", "times", disk_ratio(node));
    }
}

/// Returns the space that the segments of the busy stream take, per byte of its stored binlog.
fn disk_ratio(node: &Node) -> f64 {
    let files = fs::read_dir(node.data().join("log")).expect("the segment directory");
    // A purge may delete a file meanwhile.
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.blocks() * 512));
    let status = node.status().expect("a node that answers");
    let stored = &status["nodes"][node.id - 1]["report"]["kept_bytes"];
    sizes.sum::<u64>() as f64 / stored.as_f64().expect("a size")
}

/// Starts nodes with default settings, except for retention.
fn start(scratch: &Scratch) -> Cluster {
    let mut cluster = Cluster::prepare(scratch, 3, false);
    for node in &cluster.nodes {
        let config = fs::read_to_string(node.config()).expect("just written");
        let keep =
            format!("retain_bytes = {RETAIN_BYTES}\nretain_slack_bytes = {RETAIN_SLACK_BYTES}\n");
        fs::write(node.config(), keep + &config).expect("a configuration file");
    }
    cluster.start_all();
    cluster.leader();
    cluster
}

/// Returns the last transaction number of a GTID set with one interval.
fn last(executed: &str) -> u64 {
    let number = executed.rsplit(['-', ':']).next().unwrap_or_default();
    number.parse().unwrap_or(0)
}

/// The writers, readers and monitors of a run.
struct Load<'a> {
    cluster: &'a Cluster,
    source: &'a Server,
    start: Instant,
    /// The Raft term at the start.
    term: u64,
    /// Total over all tail readers.
    tail_bytes: AtomicU64,
    /// Number of dumps that ended unexpectedly.
    readers_lost: AtomicU64,
    /// Tells the readers and monitors to stop.
    end: AtomicBool,
    /// Tells the writers to stop. They stop last, so that the readers have something to read.
    end_writing: AtomicBool,
}

/// Counts of the observed events.
#[derive(Default)]
struct Observations {
    elections: u64,
    not_serving: u64,
}

/// A change in a node's state since the last poll. The state is `None` if the node does not
/// respond.
struct StateChange {
    at: Duration,
    node: usize,
    state: Option<State>,
}

#[derive(PartialEq, Eq, Clone)]
struct State {
    term: u64,
    role: String,
    leader: Option<u64>,
    serving: bool,
    not_serving_because: Option<String>,
}

impl fmt::Display for StateChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let at = self.at.as_secs_f64();
        write!(f, "{at:.1} s: node {} ", self.node + 1)?;
        let Some(state) = &self.state else {
            return f.write_str("does not answer");
        };
        let State { term, role, .. } = state;
        write!(f, "is {role} in term {term}")?;
        match state.leader {
            Some(leader) => write!(f, ", led by node {leader}, ")?,
            None => f.write_str(", without a leader, ")?,
        }
        match &state.not_serving_because {
            Some(because) => write!(f, "does not serve: {because}"),
            None => f.write_str("serves"),
        }
    }
}

impl Load<'_> {
    fn new<'a>(cluster: &'a Cluster, source: &'a Server) -> Load<'a> {
        let terms = cluster
            .nodes
            .iter()
            .filter_map(state)
            .map(|state| state.term);
        Load {
            cluster,
            source,
            start: Instant::now(),
            term: terms.max().expect("a node that answers"),
            tail_bytes: AtomicU64::new(0),
            readers_lost: AtomicU64::new(0),
            end: AtomicBool::new(false),
            end_writing: AtomicBool::new(false),
        }
    }

    fn run(&self, span: Duration) -> Observations {
        let nodes = &self.cluster.nodes;
        let (sender, looks) = mpsc::channel();
        thread::scope(|scope| {
            for (first, (clients, rows, copies)) in (0..).step_by(100).zip(CLIENTS) {
                for client in first..first + clients {
                    scope.spawn(move || self.write(client, rows, copies));
                }
            }
            let mut readers = Vec::new();
            for (at, node) in nodes.iter().enumerate() {
                readers.push(scope.spawn(move || self.again(|| self.read_tail(node))));
                readers.push(scope.spawn(move || self.again(|| self.read_backlog(node))));
                let sender = sender.clone();
                scope.spawn(move || self.watch(at, node, &sender));
            }
            let seen = self.observe(&looks, span);
            self.end.store(true, Ordering::SeqCst);
            for reader in readers {
                reader.join().expect("a reader that goes on");
            }
            self.end_writing.store(true, Ordering::SeqCst);
            seen
        })
    }

    fn write(&self, client: u64, rows: u64, copies: u64) {
        let mut conn = self.source.connect();
        let call = format!("CALL load_.write({client}, {rows}, {copies})");
        while !self.end_writing.load(Ordering::SeqCst) {
            conn.query_drop(&call).expect("rows of a client");
        }
    }

    /// Calls `read` repeatedly. A dump that fails is counted in the results and restarted.
    fn again(&self, read: impl Fn()) {
        while !self.end.load(Ordering::SeqCst) {
            if catch_unwind(AssertUnwindSafe(&read)).is_err() {
                self.readers_lost.fetch_add(1, Ordering::SeqCst);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Reads from the node's current position until the run ends.
    fn read_tail(&self, node: &Node) {
        let executed = node.text("/executed").expect("a node that answers");
        let mut dump = Dump::start(node.port(), TAIL_ID + node.id as u32, &executed);
        while !self.end.load(Ordering::SeqCst) {
            let before = dump.bytes;
            let bytes = dump.read_transactions(TAIL_TRANSACTIONS) - before;
            self.tail_bytes.fetch_add(bytes, Ordering::SeqCst);
        }
    }

    /// Reads the second half of the node's current log once. The first half may be purged at any
    /// time.
    fn read_backlog(&self, node: &Node) {
        let executed = node.text("/executed").expect("a node that answers");
        let (uuid, _) = executed.split_once(':').expect("a set that is not empty");
        let (purged, all) = (
            node.text("/purged").map_or(0, |set| last(&set)),
            last(&executed),
        );
        let from = purged + (all - purged) / 2;
        let executed = if from == 0 {
            String::new()
        } else {
            format!("{uuid}:1-{from}")
        };
        let mut dump = Dump::start(node.port(), BACKLOG_ID + node.id as u32, &executed);
        dump.read_transactions(all - from);
    }

    /// Reports each change in a node's state.
    fn watch(&self, at: usize, node: &Node, looks: &Sender<StateChange>) {
        let mut last = None;
        while !self.end.load(Ordering::SeqCst) {
            let state = state(node);
            if last.as_ref() != Some(&state) {
                let look = StateChange {
                    at: self.start.elapsed(),
                    node: at,
                    state: state.clone(),
                };
                // The receiver is gone at the end of the run.
                let _ = looks.send(look);
                last = Some(state);
            }
            thread::sleep(PAUSE);
        }
    }

    /// Prints state changes for the duration `span`, and the server logs after each election.
    fn observe(&self, looks: &Receiver<StateChange>, span: Duration) -> Observations {
        let mut seen = Observations::default();
        let mut term = self.term;
        let mut serving = vec![true; self.cluster.nodes.len()];
        let mut printed = vec![0; self.cluster.nodes.len()];
        let left = || span.saturating_sub(self.start.elapsed());
        while let Ok(look) = looks.recv_timeout(left()) {
            println!("  {look}");
            let serves = look.state.as_ref().is_some_and(|state| state.serving);
            let served = mem::replace(&mut serving[look.node], serves);
            seen.not_serving += u64::from(served && !serves);
            let now = look.state.map_or(0, |state| state.term);
            if now > term {
                seen.elections += now - term;
                term = now;
                thread::sleep(ELECTION_LOG_DELAY);
                for (node, printed) in self.cluster.nodes.iter().zip(&mut printed) {
                    print_log(node, printed);
                }
            }
        }
        seen
    }
}

fn state(node: &Node) -> Option<State> {
    let status = node.status()?;
    Some(State {
        term: status["term"].as_u64()?,
        role: status["role"].as_str()?.to_owned(),
        leader: status["leader"].as_u64(),
        serving: status["serving"].as_bool()?,
        not_serving_because: status["not_serving_because"].as_str().map(str::to_owned),
    })
}

/// Prints the new lines of a node's server log, except those about readers connecting and
/// disconnecting.
fn print_log(node: &Node, printed: &mut usize) {
    let log = node.log();
    let lines = log.lines().filter(|line| !line.contains(" replica "));
    let lines: Vec<&str> = lines.collect();
    let from = lines.len().saturating_sub(LOG_LINES_MAX).max(*printed);
    *printed = lines.len();
    for line in &lines[from..] {
        println!("    node {}: {line}", node.id);
    }
}
