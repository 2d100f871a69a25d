//! Benchmarks how long applications cannot write during a switchover and after a crash of the source.

use std::thread::sleep;
use std::time::{Duration, Instant};

use kingbus_harness::replica_set::{Clients, HaProxy, Layout, ReplicaSet, Workload};
use kingbus_harness::wait::seconds;

use super::Arguments;
use super::results::Results;

/// Number of switchovers, and of source kills, per benchmark run.
const ROUNDS: usize = 10;

/// Number of clients that write during the switchovers.
const CLIENTS: usize = 8;

const LAYOUT: Layout = Layout {
    nodes: 3,
    ..Layout::PAIR
};

/// Switches back and forth between two servers while clients write through HAProxy.
pub(crate) fn switchover(arguments: &Arguments, figures: &mut Results) {
    println!("switchovers with semi-sync on, under load through HAProxy");
    let set = ReplicaSet::start("bench-switchover", LAYOUT);
    let haproxy = HaProxy::start(&set);
    let clients = Clients::start(
        &[haproxy.port(); CLIENTS],
        Workload::Oltp,
        Duration::from_millis(20),
    );
    for round in 0..if arguments.quick { 2 } else { ROUNDS } {
        let to = (round + 1) % 2;
        set.wait_ready(to);
        let (calm_at, calm_commits) = (Instant::now(), clients.commits());
        sleep(seconds(3));
        let rate = (clients.commits() - calm_commits) as f64 / calm_at.elapsed().as_secs_f64();
        figures.add("switchover_transactions_per_s", "1/s", rate);
        let started = Instant::now();
        set.succeeds(&["switchover", &set.address(to), "--attach-old-source"]);
        let stall = clients.longest_stall(started);
        figures.add("switchover_stall_ms", "ms", stall.as_secs_f64() * 1e3);
    }
    clients
        .stop()
        .assert_stored(&set.servers[set.source_index()]);
}

/// Kills the source under load, with fresh servers and nodes each time.
pub(crate) fn failover(arguments: &Arguments, figures: &mut Results) {
    println!("kill -9 of the source, with semi-sync on and under load");
    for _ in 0..if arguments.quick { 1 } else { ROUNDS } {
        let mut set = ReplicaSet::start("bench-succession", LAYOUT);
        set.succeeds(&["failover", "enable", "--after", "2s", "--promote"]);
        let ports = [0, 0, 0, 0, 1].map(|at| set.servers[at].port());
        let clients = Clients::start(&ports, Workload::Inserts, Duration::from_millis(5));
        clients.wait_commits(&set.servers[0], 200);
        set.wait_ready(1);
        set.servers[0].kill();
        let killed = Instant::now();
        clients.wait_commits(&set.servers[1], 1);
        figures.add(
            "source_kill_to_commit_s",
            "s",
            killed.elapsed().as_secs_f64(),
        );
        clients.stop().assert_stored(&set.servers[1]);
    }
}
