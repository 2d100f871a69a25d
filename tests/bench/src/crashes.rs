//! Benchmarks how long commits stall when one of three nodes fails, and how fast it catches up.
//!
//! The source is scripted, because MySQL's own outliers would hide a stall of a few milliseconds. The
//! nodes have no readers, so the slower follower gets its entries in batches.

use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::scripted_source::ScriptedSource;
use kingbus_harness::wait::seconds;

use super::Arguments;
use super::compare::{self, VersionCluster};
use super::results::{Results, rate};

/// How long commits run before and after a fault.
const MARGIN: Duration = Duration::from_millis(100);
const TRANSACTION_BYTES: u64 = 4096;

pub(crate) fn run(arguments: &Arguments, figures: &mut Results) {
    println!("failures of a node under back-to-back commits");
    for round in 0..arguments.rounds() {
        let mut all = compare::clusters(arguments, 3);
        let first = round % all.len();
        all.rotate_left(first);
        for mut one in all {
            let VersionCluster {
                program, cluster, ..
            } = &mut one;
            let mut add = |name: &str, unit, value| {
                figures.add(&format!("{program}{name}"), unit, value);
            };
            fail_each_node(cluster, arguments.backlog_bytes(), &mut add);
        }
    }
}

fn fail_each_node(
    cluster: &mut Cluster,
    backlog_bytes: u64,
    add: &mut impl FnMut(&str, &'static str, f64),
) {
    let source = ScriptedSource::start();
    cluster.put_source(&source.settings());
    source.commit();
    add("no_fault_commit_ms", "ms", longest_commit(&source, || {}));

    // Either follower may be the one that commits rely on.
    for offset in [1, 2] {
        let follower = (cluster.leader() + offset) % 3;
        let node = &mut cluster.nodes[follower];
        let hung = longest_commit(&source, || node.process().freeze());
        add("follower_hang_commit_ms", "ms", hung);
        node.process().thaw();
        cluster.wait_executed(&source.executed());

        let killed = longest_commit(&source, || cluster.nodes[follower].kill());
        add("follower_kill_commit_ms", "ms", killed);
        let caught_up = catch_up(cluster, follower, &source, backlog_bytes);
        add("follower_catch_up_mbs", "MB/s", caught_up);
    }

    let leader = cluster.leader();
    let killed = longest_commit(&source, || cluster.nodes[leader].kill());
    add("leader_kill_scripted_commit_ms", "ms", killed);
}

/// Returns the longest commit around a fault, in milliseconds.
fn longest_commit(source: &ScriptedSource, fault: impl FnOnce() + Send) -> f64 {
    let mut longest = Duration::ZERO;
    thread::scope(|scope| {
        let injection = scope.spawn(|| {
            sleep(MARGIN);
            fault();
            sleep(MARGIN);
        });
        while !injection.is_finished() {
            longest = longest.max(source.commit());
        }
    });
    longest.as_secs_f64() * 1e3
}

/// Writes a backlog, starts the stopped follower, and returns the rate at which it receives that.
fn catch_up(cluster: &mut Cluster, follower: usize, source: &ScriptedSource, bytes: u64) -> f64 {
    source.write(bytes / TRANSACTION_BYTES);
    assert!(source.is_acknowledged(seconds(120)));
    let started = Instant::now();
    cluster.nodes[follower].start();
    cluster.wait_executed(&source.executed());
    rate(bytes, started.elapsed())
}
