//! Benchmarks the cost of monitoring a node with many clients: the response time, and the commit
//! latency added by continuous polling.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use kingbus_harness::dump::Dump;
use kingbus_harness::http;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scratch::Scratch;

use super::fanout::PLAIN;
use super::results::{Results, percentile};
use super::{Arguments, latency};

/// Number of reading clients, and of idle logged-in clients. With the load's reader, there are
/// 1,000.
const REPLICAS: u32 = 255;
const OTHERS: u32 = 744;
const SERVER_ID: u32 = 930_000;

/// The endpoints to poll.
const PATHS: [(&str, &str); 2] = [("metrics", "/metrics"), ("status", "/status")];
const ASKED: usize = 200;

/// Polling interval during the load, which is shorter than any real monitor's.
const PAUSE: Duration = Duration::from_millis(100);
const ROUNDS: usize = 10;
const LOAD_SECONDS: u64 = 4;

pub(crate) fn watched(arguments: &Arguments, figures: &mut Results) {
    println!(
        "a node with {} connections is looked at",
        REPLICAS + OTHERS + 1
    );
    let scratch = Scratch::new("watched");
    let cluster = Cluster::start(&scratch, 3);
    let (source, _) = latency::source(&scratch, 0);
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");
    cluster.wait_executed(&source.executed());
    let node = &cluster.nodes[(cluster.leader() + 1) % 3];
    let (port, admin, executed) = (node.port(), node.admin(), source.executed());
    let rounds = if arguments.quick { 1 } else { ROUNDS };
    let (mut round, mut transactions) = (0, 0);
    let loads: Vec<_> = (0..2 * rounds)
        .map(|_| latency::first_load(LOAD_SECONDS, &mut round, PLAIN))
        .collect();
    loads
        .iter()
        .for_each(|load| transactions += load.transactions());
    for id in 0..REPLICAS {
        let mut reader = Dump::start(port, SERVER_ID + id, &executed);
        thread::spawn(move || {
            reader.read_transactions(transactions);
            // Keep the connection open until all measurements are done.
            thread::park();
        });
    }
    let others: Vec<Dump> = (0..OTHERS).map(|_| Dump::idle(port)).collect();

    let ask = move |path| {
        let asked = Instant::now();
        let answer = http::request(admin, "GET", path, "").expect("an answer");
        assert_eq!(answer.code, 200, "{path}");
        asked.elapsed().as_secs_f64() * 1e3
    };
    for (name, path) in PATHS {
        let mut times: Vec<f64> = (0..ASKED).map(|_| ask(path)).collect();
        times.sort_by(f64::total_cmp);
        for (share, percent) in [(0.5, "p50"), (0.99, "p99")] {
            figures.add(
                &format!("watched_{name}_{percent}_ms"),
                "ms",
                percentile(&times, share),
            );
        }
    }
    for (at, load) in loads.into_iter().enumerate() {
        let is_watched = at % 2 == 1;
        let end = Arc::new(AtomicBool::new(!is_watched));
        let ends = end.clone();
        let watcher = thread::spawn(move || {
            while !ends.load(Ordering::SeqCst) {
                for (_, path) in PATHS {
                    ask(path);
                }
                thread::sleep(PAUSE);
            }
        });
        let [_, ours] = latency::through_nodes(&cluster, &source, load, 0).medians();
        end.store(true, Ordering::SeqCst);
        watcher.join().expect("it is answered");
        let name = if is_watched { "watched" } else { "unwatched" };
        figures.add(&format!("latency_{name}_ms"), "ms", ours);
    }
    drop(others);
}
