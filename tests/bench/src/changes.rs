//! Benchmarks row changes as JSON: their cost on a node, compared with Debezium's engine on the
//! same backlog.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use kingbus_harness::debezium::Debezium;
use kingbus_harness::dump::{Dump, Event};
use kingbus_harness::failover::median;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use mysql::prelude::Queryable;

use super::Arguments;
use super::results::{Results, cpu_s_per_gb, rate};

pub(crate) const TABLES: usize = 16;
pub(crate) const COLUMNS: &str = "(id BIGINT PRIMARY KEY AUTO_INCREMENT, customer INT, amount DECIMAL(12,2), \
        state ENUM('new','paid'), made DATETIME(6), weight DOUBLE, email VARCHAR(80), note VARCHAR(200))";
pub(crate) const ROW: &str =
    "NULL, RAND() * 1e6, RAND() * 1e3, 'new', NOW(6), RAND(), UUID(), REPEAT('a note ', 12)";

/// Number of commits whose latency to both readers is measured.
const COMMITS: usize = 1_000;

/// Measures one reader of all tables, one reader per table and a reader that matches nothing, and
/// then the commit latency.
pub(crate) fn changes(arguments: &Arguments, figures: &mut Results) {
    println!("changes of rows as JSON");
    let scratch = Scratch::new("changes");
    let source = Server::start(&scratch, "source", &["--binlog-row-metadata=FULL"]);
    let debezium = Debezium::prepare(&scratch, &source);
    // One million rows per GiB of the configured backlog size.
    let rows = fill(&source, (arguments.backlog_bytes() >> 20) as usize * 1_000);
    let bytes = source.binlog_bytes();
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow_without_tls(source.port(), "earliest");
    cluster.wait_executed(&source.executed());
    let node = &mut cluster.nodes[0];
    read(node, &[String::new()]);
    for _ in 0..arguments.runs() {
        let mut add = |of: &str, [took, cpu]: [Duration; 2]| {
            figures.add(
                &format!("{of}_rows_per_s"),
                "1/s",
                rows as f64 / took.as_secs_f64(),
            );
            figures.add(
                &format!("{of}_rows_per_cpu_s"),
                "1/s",
                rows as f64 / cpu.as_secs_f64(),
            );
            figures.add(&format!("{of}_cpu_s_per_gb"), "s", cpu_s_per_gb(bytes, cpu));
        };
        add(
            "debezium",
            debezium.measure(rows).map(Duration::from_secs_f64),
        );
        add("changes", read(node, &[String::new()]));
        add(
            "changes_as_debezium",
            read(node, &["format=debezium".to_owned()]),
        );
        let each: Vec<String> = (0..TABLES)
            .map(|nth| format!("tables=shop.t{nth}"))
            .collect();
        add("changes_16_tables", read(node, &each));
        let [_, cpu] = read(node, &each[..1]);
        figures.add(
            "changes_1_table_cpu_s_per_gb",
            "s",
            cpu_s_per_gb(bytes, cpu),
        );
        let [took, _] = read(node, &["tables=no.table".to_owned()]);
        figures.add("changes_of_nothing_mbs", "MB/s", rate(bytes, took));
        let mut dump = Dump::start(node.port(), 1, "");
        let taken = dump.take((rows / 200 * 101) as u64, bytes - bytes / 100);
        figures.add(
            "changes_plain_dump_mbs",
            "MB/s",
            rate(taken, dump.asked.elapsed()),
        );
    }
    figures.add("changes_behind_a_replica_ms", "ms", later_ms(&source, node));
}

/// Inserts rows with eight typical columns, half in single-row transactions and half in
/// transactions of 100 rows. Returns their number, which is rounded down.
pub(crate) fn fill(source: &Server, rows: usize) -> usize {
    let rounds = rows / (200 * TABLES);
    let tables: Vec<String> = (0..TABLES).map(|nth| format!("shop.t{nth}")).collect();
    let each =
        |statement: &dyn Fn(&String) -> String| tables.iter().map(statement).collect::<String>();
    let one = each(&|table| format!("INSERT INTO {table} VALUES ({ROW});"));
    let hundred =
        each(&|table| format!("INSERT INTO {table} SELECT {ROW} FROM {table} LIMIT 100;"));
    source.run(&[
        "CREATE DATABASE shop",
        &each(&|table| format!("CREATE TABLE {table} {COLUMNS};")),
        &format!(
            "CREATE PROCEDURE shop.fill() BEGIN DECLARE n INT DEFAULT 0; \
             WHILE n < 100 DO {one} SET n = n + 1; END WHILE; {hundred} END"
        ),
    ]);
    source.run(&vec!["CALL shop.fill()"; rounds]);
    rounds * 200 * TABLES
}

pub(crate) fn ask(port: u16, query: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
    write!(
        stream,
        "GET /v1/changes?{query} HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n"
    )
    .expect("sent");
    let (mut answer, mut first) = (BufReader::with_capacity(256 << 10, stream), String::new());
    answer.read_line(&mut first).expect("an answer");
    assert!(first.contains("200"), "{first}");
    answer
}

/// Runs these readers over the whole backlog, and returns the elapsed time and the node's CPU time.
pub(crate) fn read(node: &mut Node, queries: &[String]) -> [Duration; 2] {
    let (cpu, began, port) = (node.process().cpu(), Instant::now(), node.admin());
    thread::scope(|scope| {
        for query in queries {
            let query = format!("after=earliest&until=latest&{query}");
            scope.spawn(move || io::copy(&mut ask(port, &query), &mut io::sink()).expect("lines"));
        }
    });
    [began.elapsed(), node.process().cpu() - cpu]
}

/// Returns the median delay of a change reader relative to a replica.
fn later_ms(source: &Server, node: &Node) -> f64 {
    let (lines, mut dump) = (
        ask(node.admin(), "after=latest").lines(),
        Dump::start(node.port(), 2, &source.executed()),
    );
    let began = Instant::now();
    let now_ms = move |_| began.elapsed().as_secs_f64() * 1e3;
    let lines = lines
        .map_while(Result::ok)
        .filter(|line| line.contains("\"last\""))
        .map(drop);
    let commits = std::iter::repeat_with(move || while dump.read() != Event::Xid {});
    let reader = thread::spawn(move || lines.take(COMMITS).map(now_ms).collect::<Vec<_>>());
    let replica = thread::spawn(move || commits.take(COMMITS).map(now_ms).collect::<Vec<_>>());
    let mut sql = source.connect();
    for _ in 0..COMMITS {
        sql.query_drop("INSERT INTO shop.t0 () VALUES ()")
            .expect("a commit");
        thread::sleep(Duration::from_millis(5));
    }
    let [reader, replica] = [reader, replica].map(|times| times.join().expect("it has read all"));
    median(
        reader
            .iter()
            .zip(replica)
            .map(|(reader, replica)| reader - replica),
    )
}
