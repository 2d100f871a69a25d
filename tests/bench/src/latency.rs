//! Benchmarks the latency from sending a transaction to the source until a reader sees it, both
//! directly from the source and through three nodes, including while a node serves a backlog to
//! another reader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kingbus_binlog::gtid::{Gtid, Tsid, Uuid};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::load;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use mysql::prelude::Queryable;

use super::awake::Awake;
use super::fanout::{ConnectMode, PLAIN};
use super::results::{Results, percentile};
use super::{Arguments, latency_baseline};

/// Transactions per second, and the number of connections that send them.
const LOADS: [(u64, u64); 2] = [(200, 1), (2_000, 8)];
/// The source uses MySQL's default sync settings.
pub(crate) const SYNCS: [&str; 2] = ["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"];
/// TLS is disabled, so that the results are comparable with those of binaries that did not support
/// it.
const FLAGS: [&str; 3] = [SYNCS[0], SYNCS[1], "--tls-version="];
const SERVER_ID: u32 = 910_000;
/// One-way delay between nodes in [`Case::Far`].
const FAR: Duration = Duration::from_millis(5);
/// Size of the column data in a backlog transaction.
const LARGE_BYTES: u64 = 1_000_000;
/// Server ID of the backlog reader.
const OTHER_ID: u32 = 920_000;

/// Measures both loads, read from the source and through a follower that is either idle or
/// repeatedly serving a backlog to another reader. The first load also runs with the CPUs kept
/// awake. Everything is then repeated with the minimal baseline program in place of the nodes.
/// Finally, the first load runs with a network delay between the nodes.
pub(crate) fn latency(arguments: &Arguments, figures: &mut Results) {
    println!("from a commit's sending until a reader has it");
    let scratch = Scratch::new("latency");
    let cluster = Cluster::start(&scratch, 3);
    let (source, backlog) = source(&scratch, arguments.backlog_bytes());
    let mut round = 0;
    for _ in 0..arguments.runs() {
        cluster.follow(source.port(), "earliest");
        cluster.wait_source("streaming");
        for load in loads(load_seconds(arguments), &mut round) {
            of_nodes(&cluster, &source, load, backlog, figures);
        }
        cluster.admin("DELETE", "/source", "").expect("an answer");
        for load in loads(load_seconds(arguments), &mut round) {
            let bytes = arguments.backlog_bytes();
            of_plain(&scratch, &source, load, bytes, figures);
        }
    }
    far(arguments, figures);
}

/// Starts a source with a backlog of about `bytes`, and returns it with the backlog's transaction
/// count.
pub(crate) fn source(scratch: &Scratch, bytes: u64) -> (Server, u64) {
    let source = Server::start(scratch, "source", &FLAGS);
    source.cache_password();
    load::prepare(&source);
    let backlog = bytes / LARGE_BYTES;
    source.run(&[
        "CREATE TABLE load_.backlog (n INT PRIMARY KEY, v LONGBLOB)",
        &format!(
            "CREATE PROCEDURE load_.fill() BEGIN DECLARE n INT DEFAULT 0; WHILE n < {backlog} DO \
             INSERT INTO load_.backlog VALUES (n, REPEAT(SHA2(n, 256), {LARGE_BYTES} / 64)); \
             SET n = n + 1; END WHILE; END"
        ),
        "CALL load_.fill()",
    ]);
    (source, backlog)
}

/// Measures with a network delay between nodes. This needs a separate cluster, whose nodes connect
/// through proxies.
fn far(arguments: &Arguments, figures: &mut Results) {
    let scratch = Scratch::new("latency-far");
    let cluster = Cluster::start_with_links(&scratch, 3);
    let source = Server::start(&scratch, "source", &FLAGS);
    source.cache_password();
    load::prepare(&source);
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");
    cluster.set_link_delay(FAR);
    for round in 1..=arguments.runs() as u64 {
        let (rate, writers) = LOADS[0];
        let load = Load {
            round,
            before: 0,
            rate,
            writers,
            ms: 1_000 * load_seconds(arguments),
            case: Case::Far,
            way: PLAIN,
        };
        of_nodes(&cluster, &source, load, 0, figures);
    }
}

/// Records the results of [`through_nodes`].
fn of_nodes(cluster: &Cluster, source: &Server, load: Load, backlog: u64, figures: &mut Results) {
    let measured = through_nodes(cluster, source, load, backlog);
    let name = format!("latency_{}", load.name());
    figures.add(&format!("{name}_reached"), "1/s", measured.reached);
    figures.add(&format!("{name}_source_cpu_us"), "µs", measured.source_us);
    let [direct, ours] = measured.times;
    for (which, times) in [("direct", &direct), ("3_nodes", &ours)] {
        for (share, percent) in [(0.5, "p50"), (0.99, "p99")] {
            let name = format!("latency_{which}_{}_{percent}_ms", load.name());
            figures.add(&name, "ms", percentile(times, share));
        }
    }
}

/// Measures a load read through a follower, which may also serve `backlog` transactions to another
/// reader.
pub(crate) fn through_nodes(
    cluster: &Cluster,
    source: &Server,
    load: Load,
    backlog: u64,
) -> Measured {
    cluster.wait_executed(&source.executed());
    let follower = (cluster.leader() + 1) % cluster.nodes.len();
    let port = cluster.nodes[follower].port();
    let again = move || {
        Dump::start(port, OTHER_ID, "").read_transactions(backlog);
    };
    let other = load.case.has_backlog().then(|| BacklogReader::start(again));
    let dump = (load.way.start)(port, SERVER_ID + 1, &source.executed());
    let measured = measure(source, load, Reader::Dump(dump));
    other.into_iter().for_each(BacklogReader::stop);
    measured
}

/// Measures a load read through the baseline program, while a file of `backlog` bytes may be sent
/// concurrently.
pub(crate) fn of_plain(
    scratch: &Scratch,
    source: &Server,
    load: Load,
    backlog: u64,
    figures: &mut Results,
) {
    let file = scratch.path().join("plain-backlog");
    let other = load.case.has_backlog().then(|| {
        if !file.exists() {
            latency_baseline::write_backlog(&file, backlog);
        }
        BacklogReader::start(move || latency_baseline::send_backlog(&file))
    });
    let reader = latency_baseline::start(source.port(), &source.executed(), scratch.path());
    let measured = measure(source, load, Reader::Plain(reader));
    other.into_iter().for_each(BacklogReader::stop);
    let name = format!("latency_plain_{}", load.name());
    figures.add(&format!("{name}_added_ms"), "ms", measured.added());
    figures.add(&format!("{name}_source_cpu_us"), "µs", measured.source_us);
}

/// A reader that reads the backlog repeatedly.
struct BacklogReader {
    end: Arc<AtomicBool>,
    reader: JoinHandle<()>,
}

impl BacklogReader {
    fn start(once: impl Fn() + Send + 'static) -> BacklogReader {
        let end = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&end);
        let reader = thread::spawn(move || {
            while !ends.load(Ordering::SeqCst) {
                once();
            }
        });
        BacklogReader { end, reader }
    }

    fn stop(self) {
        self.end.store(true, Ordering::SeqCst);
        self.reader.join().expect("a reader that did not fail");
    }
}

/// The workload during a measurement.
#[derive(Clone, Copy)]
pub(crate) struct Load {
    round: u64,
    /// Number of transactions that each writer has already committed in this round.
    before: u64,
    /// Transactions per second.
    rate: u64,
    writers: u64,
    ms: u64,
    case: Case,
    /// How the reader connects to a node.
    way: ConnectMode,
}

/// The background conditions of a measurement.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    /// No other activity.
    Alone,
    /// The CPUs are kept awake.
    Awake,
    /// Another reader is reading a backlog.
    Backlog,
    /// A backlog reader, with the CPUs kept awake.
    BacklogAwake,
    /// There is a network delay between the nodes.
    Far,
}

impl Case {
    fn has_backlog(self) -> bool {
        matches!(self, Case::Backlog | Case::BacklogAwake)
    }

    fn is_awake(self) -> bool {
        matches!(self, Case::Awake | Case::BacklogAwake)
    }
}

impl Load {
    /// Returns the name used in results.
    pub(crate) fn name(&self) -> String {
        let case = match self.case {
            Case::Alone => "",
            Case::Awake => "_awake",
            Case::Backlog => "_backlog",
            Case::BacklogAwake => "_backlog_awake",
            Case::Far => "_far",
        };
        format!("{}{case}", self.rate)
    }

    /// Repeats this load indefinitely, for `ms` each time. The writers keep their UUIDs, since
    /// thousands of UUIDs would slow the source down with every repetition.
    pub(crate) fn turns(self, ms: u64) -> impl Iterator<Item = Load> {
        let turn = Load { ms, ..self };
        (0..).map(move |n| Load {
            before: n * turn.each(),
            ..turn
        })
    }

    /// Returns the number of transactions per writer.
    fn each(&self) -> u64 {
        self.rate * self.ms / 1_000 / self.writers
    }

    pub(crate) fn transactions(&self) -> u64 {
        self.each() * self.writers
    }
}

/// Returns the duration of a load.
fn load_seconds(arguments: &Arguments) -> u64 {
    if arguments.quick { 2 } else { 8 }
}

/// Returns the loads of a run, each lasting `seconds` and with its own round number.
pub(crate) fn loads(seconds: u64, round: &mut u64) -> Vec<Load> {
    let mut loads = Vec::new();
    for (rate, writers) in LOADS {
        let all = [Case::Alone, Case::Awake, Case::Backlog, Case::BacklogAwake];
        // Under the heavier load, the CPUs rarely sleep anyway.
        let cases = all.into_iter();
        for case in cases.filter(|case| !case.is_awake() || rate == LOADS[0].0) {
            *round += 1;
            loads.push(Load {
                round: *round,
                before: 0,
                rate,
                writers,
                ms: 1_000 * seconds,
                case,
                way: PLAIN,
            });
        }
    }
    loads
}

/// Returns the first of [`loads`], with a reader that connects in the given way.
pub(crate) fn first_load(seconds: u64, round: &mut u64, way: ConnectMode) -> Load {
    *round += 1;
    let (rate, writers) = LOADS[0];
    Load {
        round: *round,
        before: 0,
        rate,
        writers,
        ms: 1_000 * seconds,
        case: Case::Alone,
        way,
    }
}

/// A reader of transactions.
enum Reader {
    Dump(Dump),
    Plain(latency_baseline::Reader),
}

/// The send time of each of a writer's transactions in nanoseconds since the start, indexed by
/// number.
type Sent = Arc<Vec<AtomicU64>>;

/// The result of a load.
pub(crate) struct Measured {
    /// Sorted transaction latencies in milliseconds, for the direct reader of the source and for
    /// the other reader.
    times: [Vec<f64>; 2],
    /// The achieved transactions per second, which is below the requested rate if the machine is
    /// too slow.
    reached: f64,
    /// The source's CPU time per transaction, in microseconds. The work is always the same, so this
    /// shows how fast the CPUs were at the time.
    source_us: f64,
}

impl Measured {
    /// Returns the median latencies in milliseconds, for the direct reader of the source and for
    /// the other reader.
    pub(crate) fn medians(&self) -> [f64; 2] {
        self.times.each_ref().map(|times| percentile(times, 0.5))
    }

    /// Returns the difference between the two medians.
    fn added(&self) -> f64 {
        let [direct, other] = self.medians();
        other - direct
    }
}

fn measure(source: &Server, load: Load, other: Reader) -> Measured {
    let _awake = load.case.is_awake().then(Awake::start);
    let sent: Vec<Sent> = (0..load.writers)
        .map(|_| Arc::new((0..=load.each()).map(|_| AtomicU64::new(0)).collect()))
        .collect();
    let start = Instant::now();
    let direct = Reader::Dump(Dump::start(source.port(), SERVER_ID, &source.executed()));
    let readers = [direct, other].map(|reader| {
        let sent = sent.clone();
        thread::spawn(move || read(reader, start, load, &sent))
    });
    let (begin, cpu) = (Instant::now(), source.process().cpu());
    thread::scope(|scope| {
        for (writer, sent) in (0..).zip(&sent) {
            scope.spawn(move || write(source, start, load, writer, sent));
        }
    });
    let reached = load.transactions() as f64 / begin.elapsed().as_secs_f64();
    let cpu = source.process().cpu() - cpu;
    let source_us = cpu.as_secs_f64() * 1e6 / load.transactions() as f64;
    let times = readers.map(|reader| reader.join().expect("a reader that did not fail"));
    Measured {
        times,
        reached,
        source_us,
    }
}

/// Returns the UUID under which a writer commits in a round.
fn uuid(round: u64, writer: u64) -> Uuid {
    Uuid((u128::from(round) << 64 | u128::from(writer)).to_be_bytes())
}

fn write(source: &Server, start: Instant, load: Load, writer: u64, sent: &Sent) {
    let mut conn = source.connect();
    let tsid = Tsid::untagged(uuid(load.round, writer));
    let pause = Duration::from_secs(1) * load.writers as u32 / load.rate as u32;
    let worker = 1_000 * load.round + writer;
    let begin = Instant::now();
    for number in 1..sent.len() {
        let (due, gno) = (begin + pause * number as u32, load.before + number as u64);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let next = format!("SET gtid_next = '{}'", Gtid { tsid, gno });
        conn.query_drop(next).expect("a GTID of our own");
        let insert = format!("INSERT INTO load_.rows_ VALUES ({worker}, {gno}, REPEAT('x', 300))");
        let now = start.elapsed().as_nanos() as u64;
        sent[number].store(now, Ordering::SeqCst);
        conn.query_drop(insert).expect("a row");
    }
}

fn read(reader: Reader, start: Instant, load: Load, sent: &[Sent]) -> Vec<f64> {
    let mut times = Vec::new();
    let mut seen = |Gtid { tsid, gno }: Gtid| {
        let seen = start.elapsed().as_nanos() as u64;
        let writer = (0..load.writers).find(|w| tsid == Tsid::untagged(uuid(load.round, *w)));
        if let Some(writer) = writer {
            let sent = sent[writer as usize][(gno - load.before) as usize].load(Ordering::SeqCst);
            times.push((seen - sent) as f64 / 1e6);
        }
        times.len() as u64 == load.transactions()
    };
    match reader {
        Reader::Plain(reader) => reader.read(seen),
        Reader::Dump(mut dump) => while !seen(dump.read_gtid()) {},
    }
    times.sort_by(f64::total_cmp);
    times
}
