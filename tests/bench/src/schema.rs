//! Benchmarks reading a large schema from a distant source.

use std::time::{Duration, Instant};

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::proxy::Proxy;
use kingbus_harness::scratch::Scratch;
use mysql::prelude::Queryable;

use super::Arguments;
use super::results::Results;

const ROUND_TRIP: Duration = Duration::from_millis(60);
const COLUMNS: &str =
    "id BIGINT PRIMARY KEY, name VARCHAR(80), price DECIMAL(9, 2), at DATETIME, KEY (name)";

pub(crate) fn read(arguments: &Arguments, figures: &mut Results) {
    let tables = if arguments.quick { 300 } else { 5_000 };
    let scratch = Scratch::new("schema");
    let source =
        Versions::all(Version::V8_4).start_source(&scratch, &["--innodb-file-per-table=0"]);
    source.run(&["GRANT REFERENCES ON *.* TO repl", "CREATE DATABASE shop"]);
    let mut session = source.connect();
    session.query_drop("SET sql_log_bin = 0").expect("set");
    for number in 0..tables {
        session
            .query_drop(format!("CREATE TABLE shop.t{number} ({COLUMNS})"))
            .expect("a table");
    }
    let proxy = Proxy::start(source.port());
    proxy.set_delay(ROUND_TRIP / 2);
    let cluster = Cluster::start(&scratch, 1);
    cluster.follow(proxy.port(), "earliest");
    let node = &cluster.nodes[0];
    node.wait_output(&["status"], "unknown: 0");
    for _ in 0..arguments.runs() {
        let started = Instant::now();
        node.succeeds(&["schema", "snapshot"]);
        figures.add("schema_read_s", "s", started.elapsed().as_secs_f64());
    }
}
