//! Benchmarks many readers on one node, compared with the same number on the source.

use std::thread;
use std::time::{Duration, Instant};

use kingbus_harness::backlog::{self, Backlog, Size};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::ports;
use kingbus_harness::process::Process;
use kingbus_harness::scratch::Scratch;

use super::Arguments;
use super::limits::own_cpu;
use super::results::{Results, cpu_s_per_gb, rate};

/// The numbers of concurrent readers to measure.
pub(crate) const READERS: [u64; 5] = [1, 4, 16, 64, 256];
/// Total data for all readers of one run, in multiples of the backlog. No reader gets more than one
/// backlog. If each got only a little, most of it would end up in the kernel's queues and no reader
/// would have to keep up with the others.
const SHARES: u64 = 16;
/// The same total for MySQL, which serves each reader separately and takes up to ten times as long.
const MYSQL_SHARES: u64 = 4;
/// With more readers than this, each MySQL reader gets a small receive buffer. Otherwise the data
/// buffered for finished readers exhausts the kernel's TCP memory, and the last readers wait
/// forever.
const MYSQL_WIDE_MAX: u64 = 64;
/// The readers' first server ID.
const SERVER_ID: u32 = 900_000;
/// Number of readers that connect but never read.
const STALLED: u32 = 16;
/// The stalled readers' first server ID.
const STALLED_ID: u32 = 930_000;

/// A way for readers to connect.
#[derive(Clone, Copy)]
pub(crate) struct ConnectMode {
    /// The suffix used in result names.
    pub name: &'static str,
    /// Starts a reader, given the port, the server ID and its executed GTIDs.
    pub start: fn(u16, u32, &str) -> Dump,
}

/// Unencrypted.
pub(crate) const PLAIN: ConnectMode = ConnectMode {
    name: "",
    start: Dump::start,
};
/// Encrypted.
pub(crate) const TLS: ConnectMode = ConnectMode {
    name: "_tls",
    start: Dump::start_encrypted,
};

/// By file and position.
pub(crate) const POSITION: ConnectMode = ConnectMode {
    name: "_position",
    start: Dump::start_by_position,
};

/// Alternates between 16 readers that request by GTID and 16 that request by file and position.
pub(crate) fn by_position(arguments: &Arguments, figures: &mut Results) {
    println!("readers by GTID and by position");
    let backlog = backlog::source(Size::Small, arguments.backlog_bytes());
    let scratch = Scratch::new("position");
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(backlog.source.port(), "earliest");
    cluster.wait_executed(&backlog.source.executed());
    let node = &mut cluster.nodes[0];
    for way in [PLAIN, POSITION, POSITION, PLAIN].repeat(arguments.runs()) {
        let name = format!("dump{}_16", way.name);
        read_node(&backlog, node.port(), node.process(), 16, way).add(figures, &name);
    }
}

/// Compares a node with its MariaDB source, for 16 readers of small transactions.
pub(crate) fn mariadb(arguments: &Arguments, figures: &mut Results) {
    println!("readers of a MariaDB stream");
    let scratch = Scratch::new("fanout-mariadb");
    let source = Server::start_version(&scratch, "source", Version::Maria11_8, &[]);
    let backlog = backlog::on(source, Size::Small, arguments.backlog_bytes() / 4);
    let (mut cluster, source) = (Cluster::start(&scratch, 1), &backlog.source);
    cluster.follow(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let node = &mut cluster.nodes[0];
    let pair = [
        ("fanout_mariadb_16", node.port(), &*node.process()),
        ("mariadb_fanout_16", source.port(), source.process()),
    ];
    for (name, port, server) in pair.repeat(arguments.runs()) {
        read(&backlog, port, server, 16, SHARES, Dump::start_mariadb).add(figures, name);
    }
}

/// Measures every reader count for one transaction size.
pub(crate) fn fanout(arguments: &Arguments, figures: &mut Results, size: Size) {
    println!("readers of {} transactions", size.name());
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let scratch = Scratch::new("fanout");
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(backlog.source.port(), "earliest");
    cluster.wait_executed(&backlog.source.executed());
    for _ in 0..arguments.runs() {
        for readers in READERS {
            let name = format!("fanout_{}_{readers}", size.name());
            let port = cluster.nodes[0].port();
            let node = cluster.nodes[0].process();
            let ours = read_node(&backlog, port, node, readers, PLAIN);
            ours.add(figures, &name);
            if readers == 256 {
                let mib = node.resident_bytes() as f64 / f64::from(1 << 20);
                figures.add("rss_256_readers_mib", "MiB", mib);
            }
            let source = &backlog.source;
            let (port, process) = (source.port(), source.process());
            let start = match readers > MYSQL_WIDE_MAX {
                true => Dump::start_narrow,
                false => Dump::start,
            };
            let theirs = read(&backlog, port, process, readers, MYSQL_SHARES, start);
            theirs.add(figures, &format!("mysql_{name}"));
        }
        let (port, executed) = (cluster.nodes[0].port(), backlog.source.executed());
        let node = cluster.nodes[0].process();
        let name = |what: &str| format!("fanout_{}_{what}_16", size.name());
        spread(&backlog, port, node, &executed, PLAIN).add(figures, &name("spread"));
        beside_stalled(&backlog, port, node, PLAIN).add(figures, &name("beside_stalled"));
    }
    // The source would treat two clusters with the same identity as one replica.
    drop(cluster);
    for _ in 0..arguments.runs() {
        let name = format!("fanout_{}_tail_16", size.name());
        tail(&backlog).add(figures, &name);
    }
}

/// Measures 16 readers over TLS for one transaction size.
pub(crate) fn encrypted(arguments: &Arguments, figures: &mut Results, size: Size) {
    println!("readers of {} transactions over TLS", size.name());
    let backlog = backlog::source(size, arguments.backlog_bytes());
    let scratch = Scratch::new("fanout-tls");
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(backlog.source.port(), "earliest");
    cluster.wait_executed(&backlog.source.executed());
    for _ in 0..arguments.runs() {
        let name = format!("fanout_{}_tls_16", size.name());
        let port = cluster.nodes[0].port();
        let node = cluster.nodes[0].process();
        read_node(&backlog, port, node, 16, TLS).add(figures, &name);
        let (port, source) = (backlog.source.port(), backlog.source.process());
        let theirs = read(&backlog, port, source, 16, MYSQL_SHARES, TLS.start);
        theirs.add(figures, &format!("mysql_{name}"));
    }
}

/// The result of one run.
pub(crate) struct Reading {
    bytes: u64,
    took: Duration,
    /// Bytes that the server wrote to its sockets. This exceeds the bytes read, because each reader
    /// leaves a few megabytes unread.
    sent: u64,
    /// The server's CPU time.
    cpu: Duration,
    /// The total CPU time of all readers.
    readers_cpu: Duration,
}

impl Reading {
    /// Returns the combined throughput of all readers, in MB/s.
    pub(crate) fn mbs(&self) -> f64 {
        rate(self.bytes, self.took)
    }

    /// Records the results with `name` as their prefix.
    pub(crate) fn add(&self, figures: &mut Results, name: &str) {
        figures.add(&format!("{name}_mbs"), "MB/s", self.mbs());
        for (of, bytes, cpu) in [
            ("", self.sent, self.cpu),
            ("_readers", self.bytes, self.readers_cpu),
        ] {
            let name = format!("{name}{of}_cpu_s_per_gb");
            figures.add(&name, "s", cpu_s_per_gb(bytes, cpu));
        }
    }
}

/// Measures readers of a node that all start together from the first transaction.
pub(crate) fn read_node(
    backlog: &Backlog,
    port: u16,
    node: &Process,
    readers: u64,
    way: ConnectMode,
) -> Reading {
    read(backlog, port, node, readers, SHARES, way.start)
}

fn read(
    backlog: &Backlog,
    port: u16,
    server: &Process,
    readers: u64,
    shares: u64,
    start: fn(u16, u32, &str) -> Dump,
) -> Reading {
    let each = (backlog.transactions() * shares / readers).clamp(1, backlog.transactions());
    let dumps = (0..readers).map(|n| start(port, SERVER_ID + n as u32, ""));
    take(dumps.collect(), backlog, each, port, server)
}

/// Measures 16 readers alongside 16 that are connected but never read.
pub(crate) fn beside_stalled(
    backlog: &Backlog,
    port: u16,
    node: &Process,
    way: ConnectMode,
) -> Reading {
    let stalled = (0..STALLED).map(|n| (way.start)(port, STALLED_ID + n, ""));
    let _stalled: Vec<Dump> = stalled.collect();
    read_node(backlog, port, node, 16, way)
}

/// Measures 16 readers, each at a different position in the log.
pub(crate) fn spread(
    backlog: &Backlog,
    port: u16,
    server: &Process,
    executed: &str,
    way: ConnectMode,
) -> Reading {
    let uuid = executed.split(':').next().expect("a GTID set has a UUID");
    let part = backlog.transactions() / 16;
    let dumps = (0..16).map(|n| {
        let has = if n == 0 {
            String::new()
        } else {
            format!("{uuid}:1-{}", n * part)
        };
        (way.start)(port, SERVER_ID + n as u32, &has)
    });
    take(dumps.collect(), backlog, part, port, server)
}

/// Measures 16 readers that are connected from the start while the node ingests the backlog.
fn tail(backlog: &Backlog) -> Reading {
    let scratch = Scratch::new("tail");
    let mut cluster = Cluster::start(&scratch, 1);
    let port = cluster.nodes[0].port();
    // A cluster without any binlog does not serve.
    cluster.follow(backlog.source.port(), "earliest");
    cluster.wait_serving();
    let dumps = (0..16).map(|n| Dump::start(port, SERVER_ID + n, ""));
    take(
        dumps.collect(),
        backlog,
        backlog.transactions(),
        port,
        cluster.nodes[0].process(),
    )
}

/// Reads `each` transactions from each dump. All dumps must be from the server at `port`.
pub(crate) fn take(
    dumps: Vec<Dump>,
    backlog: &Backlog,
    each: u64,
    port: u16,
    server: &Process,
) -> Reading {
    let bytes = backlog.bytes_of(each);
    let queued = ports::queued_bytes(port);
    let (cpu, readers_cpu) = (server.cpu(), own_cpu());
    let start = Instant::now();
    let threads = dumps.into_iter();
    let threads: Vec<_> = threads
        .map(|mut dump| thread::spawn(move || (dump.take(each, bytes), dump)))
        .collect();
    let ended: Vec<(u64, Dump)> = threads
        .into_iter()
        .map(|reader| reader.join().expect("a reader that did not fail"))
        .collect();
    let took = start.elapsed();
    let cpu = server.cpu() - cpu;
    let bytes = ended.iter().map(|(bytes, _)| bytes).sum();
    Reading {
        bytes,
        took,
        // Bytes queued beforehand may have been for earlier readers that have disconnected.
        sent: (bytes + ports::queued_bytes(port)).saturating_sub(queued),
        cpu,
        readers_cpu: own_cpu() - readers_cpu,
    }
}
