//! How long after it was sent to the source a transaction is seen by a reader: of the source itself, and
//! of three nodes, also while one of them sends another reader all it has.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use kingbus_core::binlog::gtid::{Gtid, Tsid, Uuid};
use kingbus_tests::dump::Dump;
use kingbus_tests::kingbus::Cluster;
use kingbus_tests::load;
use kingbus_tests::mysqld::Server;
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait::seconds;
use mysql::prelude::Queryable;

use super::awake::Awake;
use super::fanout::{PLAIN, Way};
use super::figures::{Figures, percentile};
use super::{Arguments, plain};

/// Transactions a second, and connections that send them.
const LOADS: [(u64, u64); 2] = [(200, 1), (2_000, 8)];
/// The source syncs as it does out of the box.
pub const SYNCS: [&str; 2] = ["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"];
/// It does not encrypt, so that these figures go on from those of programs that could not.
const FLAGS: [&str; 3] = [SYNCS[0], SYNCS[1], "--tls-version="];
const SERVER_ID: u32 = 910_000;
/// How long everything between nodes takes in the case [`Case::Far`], one way.
const FAR: Duration = Duration::from_millis(5);
/// Column bytes of a transaction of the backlog.
const LARGE_BYTES: u64 = 1_000_000;
/// The reader of the backlog.
const OTHER_ID: u32 = 920_000;

/// Both loads, read from the source and through a node that does not lead: when that has nothing else to do,
/// and while it serves a backlog to another reader, over and over; the first load also on processors that do
/// not sleep. Then all of it with the plainest program of the same job in the place of the nodes; last, the
/// first load with nodes that are far from each other.
pub fn latency(arguments: &Arguments, figures: &mut Figures) {
    println!("from a commit's sending until a reader has it");
    let scratch = Scratch::new("latency");
    let cluster = Cluster::start(&scratch, 3);
    let (source, backlog) = source(&scratch, arguments.backlog_bytes());
    let mut round = 0;
    for _ in 0..arguments.runs() {
        cluster.follow(source.port(), "earliest");
        cluster.wait_source("streaming", seconds(30));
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

/// A source, and how many transactions its backlog of about `bytes` has.
pub fn source(scratch: &Scratch, bytes: u64) -> (Server, u64) {
    let source = Server::start(scratch, "source", &FLAGS);
    source.knows_password();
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

/// A cluster of its own, since its nodes are connected in another way.
fn far(arguments: &Arguments, figures: &mut Figures) {
    let scratch = Scratch::new("latency-far");
    let cluster = Cluster::start_with_links(&scratch, 3);
    let source = Server::start(&scratch, "source", &FLAGS);
    source.knows_password();
    load::prepare(&source);
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming", seconds(30));
    cluster.set_distance(FAR);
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

/// The figures of [`through_nodes`].
fn of_nodes(cluster: &Cluster, source: &Server, load: Load, backlog: u64, figures: &mut Figures) {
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

/// A load, read through a node that does not lead; `backlog` transactions are served beside it.
pub fn through_nodes(cluster: &Cluster, source: &Server, load: Load, backlog: u64) -> Measured {
    cluster.wait_executed(&source.executed(), seconds(60));
    let follower = (cluster.leader() + 1) % cluster.nodes.len();
    let port = cluster.nodes[follower].port();
    let again = move || {
        Dump::start(port, OTHER_ID, "").read_transactions(backlog);
    };
    let other = load.case.has_backlog().then(|| Other::start(again));
    let dump = (load.way.start)(port, SERVER_ID + 1, &source.executed());
    let measured = measure(source, load, Reader::Dump(dump));
    other.into_iter().for_each(Other::stop);
    measured
}

/// A load, read through the plainest program; a file of `backlog` bytes is sent beside it.
pub fn of_plain(
    scratch: &Scratch,
    source: &Server,
    load: Load,
    backlog: u64,
    figures: &mut Figures,
) {
    let file = scratch.path().join("plain-backlog");
    let other = load.case.has_backlog().then(|| {
        if !file.exists() {
            plain::write_backlog(&file, backlog);
        }
        Other::start(move || plain::send_backlog(&file))
    });
    let reader = plain::start(source.port(), &source.executed(), scratch.path());
    let measured = measure(source, load, Reader::Plain(reader));
    other.into_iter().for_each(Other::stop);
    let name = format!("latency_plain_{}", load.name());
    figures.add(&format!("{name}_added_ms"), "ms", measured.added());
    figures.add(&format!("{name}_source_cpu_us"), "µs", measured.source_us);
}

/// A reader that takes the backlog again and again.
struct Other {
    end: Arc<AtomicBool>,
    reader: JoinHandle<()>,
}

impl Other {
    fn start(once: impl Fn() + Send + 'static) -> Other {
        let end = Arc::new(AtomicBool::new(false));
        let ends = Arc::clone(&end);
        let reader = thread::spawn(move || {
            while !ends.load(Ordering::SeqCst) {
                once();
            }
        });
        Other { end, reader }
    }

    fn stop(self) {
        self.end.store(true, Ordering::SeqCst);
        self.reader.join().expect("a reader that did not fail");
    }
}

/// What happens while times are taken.
#[derive(Clone, Copy)]
pub struct Load {
    round: u64,
    /// Transactions that each writer has committed in this round before.
    before: u64,
    /// Transactions a second.
    rate: u64,
    writers: u64,
    ms: u64,
    case: Case,
    /// How the reader of a node connects.
    way: Way,
}

/// What is so meanwhile.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Case {
    /// Nothing else.
    Alone,
    /// The processors do not sleep.
    Awake,
    /// Another reader takes a backlog.
    Backlog,
    /// Both.
    BacklogAwake,
    /// The nodes are far from each other.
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
    /// What figures call it.
    pub fn name(&self) -> String {
        let case = match self.case {
            Case::Alone => "",
            Case::Awake => "_awake",
            Case::Backlog => "_backlog",
            Case::BacklogAwake => "_backlog_awake",
            Case::Far => "_far",
        };
        format!("{}{case}", self.rate)
    }

    /// The same again and again, each for so long. The writers keep their UUIDs: thousands would make the
    /// source slower with each turn.
    pub fn turns(self, ms: u64) -> impl Iterator<Item = Load> {
        let turn = Load { ms, ..self };
        (0..).map(move |n| Load {
            before: n * turn.each(),
            ..turn
        })
    }

    /// Of each writer.
    fn each(&self) -> u64 {
        self.rate * self.ms / 1_000 / self.writers
    }

    pub fn transactions(&self) -> u64 {
        self.each() * self.writers
    }
}

/// How long a load takes.
fn load_seconds(arguments: &Arguments) -> u64 {
    if arguments.quick { 2 } else { 20 }
}

/// The loads of a run, each of so many seconds and with the number of a round of its own.
pub fn loads(seconds: u64, round: &mut u64) -> Vec<Load> {
    let mut loads = Vec::new();
    for (rate, writers) in LOADS {
        let all = [Case::Alone, Case::Awake, Case::Backlog, Case::BacklogAwake];
        // Processors with more to do hardly sleep.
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

/// The first of [`loads`], with such a reader.
pub fn first_load(seconds: u64, round: &mut u64, way: Way) -> Load {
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

/// Who sees transactions.
enum Reader {
    Dump(Dump),
    Plain(plain::Reader),
}

/// When each transaction of a writer was sent, in nanoseconds since the start, by number.
type Sent = Arc<Vec<AtomicU64>>;

/// What came of a load.
pub struct Measured {
    /// The milliseconds of each transaction, ascending: for a reader of the source itself, and for the other.
    times: [Vec<f64>; 2],
    /// Transactions a second that the source took: fewer than asked for where the machine is too slow.
    reached: f64,
    /// Processor time of the source for each of them, in microseconds: the same work each time, so it tells
    /// how fast the processors were just then.
    source_us: f64,
}

impl Measured {
    /// The medians, in milliseconds: of a reader of the source itself, and of the other.
    pub fn medians(&self) -> [f64; 2] {
        self.times.each_ref().map(|times| percentile(times, 0.5))
    }

    /// What lies between them.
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

/// The UUID under which a writer commits in a run.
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
