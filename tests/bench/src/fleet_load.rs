//! Adds streams and sinks to the one-hour load, and watches the nodes for leaks.

use std::fs;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use kingbus_harness::failover::median;
use kingbus_harness::kafka::Broker;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable as _;
use serde_json::json;

use super::results::Results;

const SCRIPTED_STREAMS: usize = 16;

/// The stream that has a real source and the sinks.
const STREAM: &str = "cdc";

/// Each stream commits once per round.
const ROUND: Duration = Duration::from_millis(200);

/// A further stream is created or deleted after this many rounds.
const CHURN_ROUNDS: usize = 50;

pub(crate) struct FleetLoad {
    scripted: Vec<Arc<ScriptedSource>>,
    source: Server,
    processes: Vec<u32>,
    _broker: Broker,
}

impl FleetLoad {
    pub(crate) fn start(scratch: &Scratch, cluster: &mut Cluster) -> FleetLoad {
        let nodes = cluster.nodes.iter_mut();
        let processes = nodes.map(|node| node.process().id()).collect();
        let node = &cluster.nodes[0];
        let source = Server::start(scratch, STREAM, &["--binlog-row-metadata=FULL"]);
        source.run(&[
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id SERIAL PRIMARY KEY, note TEXT)",
        ]);
        let create = format!(
            "streams add {STREAM} --host 127.0.0.1 --port {} --user repl",
            source.port()
        );
        let (output, is_created) = node.command(&Vec::from_iter(create.split(' ')), Some("repl"));
        assert!(is_created, "{output}");
        node.wait_stream_executed(STREAM, &source.executed());
        let broker = Broker::start(scratch, &["broker.session.timeout.ms=60000"]);
        for delivery in ["at-least-once", "exactly-once"] {
            node.succeeds(&[
                "sinks",
                "add",
                delivery,
                "--stream",
                STREAM,
                "--kafka",
                &broker.address(),
                "--delivery",
                delivery,
            ]);
        }
        let add = |n| node.add_scripted(&format!("s{n}"), json!({}));
        FleetLoad {
            scripted: (0..SCRIPTED_STREAMS).map(add).collect(),
            source,
            processes,
            _broker: broker,
        }
    }

    pub(crate) fn run(&self, cluster: &Cluster, span: Duration, figures: &mut Results) {
        let start = Instant::now();
        let node = &cluster.nodes[0];
        let mut connection = self.source.connect();
        let insert = format!(
            "INSERT INTO shop.orders (note) VALUES {}",
            ["(UUID())"; 50].join(",")
        );
        let mut samples = vec![Vec::new(); self.processes.len()];
        for round in (0..).take_while(|_| start.elapsed() < span) {
            self.scripted.iter().for_each(|source| source.write(1));
            connection.query_drop(&insert).expect("new rows");
            match round % (2 * CHURN_ROUNDS) {
                0 => drop(
                    node.add_scripted("passing", json!({"allow_old_replicas": true}))
                        .commit(),
                ),
                CHURN_ROUNDS => drop(node.eventually(&["streams", "remove", "passing", "--yes"])),
                _ => {}
            }
            for (samples, process) in samples.iter_mut().zip(&self.processes) {
                samples.push(usage(*process));
            }
            sleep(ROUND);
        }
        for samples in samples {
            // The first quarter is the warm-up.
            let quarters: Vec<_> = samples.chunks(samples.len() / 4).collect();
            let level = |quarter: usize, kind: usize| {
                median(quarters[quarter].iter().map(|sample| sample[kind]))
            };
            figures.add("hour_rss_growth_mib", "MiB", level(3, 0) - level(1, 0));
            figures.add(
                "hour_descriptors_growth",
                "files",
                level(3, 1) - level(1, 1),
            );
        }
        for source in &self.scripted {
            assert!(source.is_acknowledged(seconds(120)), "a stream has stalled");
        }
        node.wait_stream_executed(STREAM, &self.source.executed());
        wait::until("both sinks have delivered everything", || {
            let status = node.stream_status(STREAM)?;
            let consumers = status["consumers"].as_array()?.iter();
            let current = consumers.filter(|consumer| consumer["scn"] == status["scn"]);
            (current.count() == 2).then_some(())
        });
    }
}

/// Returns a process's resident memory in MiB, and the number of its open files.
fn usage(process: u32) -> [f64; 2] {
    let status = fs::read_to_string(format!("/proc/{process}/status")).expect("it is running");
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmRSS:");
    let kib: f64 = words
        .nth(1)
        .and_then(|kib| kib.parse().ok())
        .expect("a size");
    let files = fs::read_dir(format!("/proc/{process}/fd")).expect("it is running");
    [kib / 1024.0, files.count() as f64]
}
