//! Benchmarks how long replicas and commits stall when the leader crashes or transfers leadership.

use std::time::Duration;

use kingbus_harness::check::follow;
use kingbus_harness::failover::{kill_leader, stop_leader, transfer_leadership};
use kingbus_harness::load::{self, Load};
use kingbus_harness::mysqld::{SEMI_SYNC, Server};
use kingbus_harness::topology::Topology;

use super::Arguments;
use super::results::Results;

/// Number of leader kills, and of leadership transfers, per benchmark run.
const ROUNDS: u64 = 10;

/// Kills the leader repeatedly, then transfers leadership as many times, then stops the leader as
/// many times.
pub(crate) fn failover(arguments: &Arguments, figures: &mut Results) {
    println!("kill -9 of the leader, and leadership transfers, with semi-sync on and under load");
    let mut stage = Topology::new("bench-kill", 3, &[SEMI_SYNC]);
    stage.source.semi_sync_on();
    load::prepare(&stage.source);
    stage
        .source
        .run(&["CREATE TABLE load_.kills (number BIGINT PRIMARY KEY)"]);
    let second = Server::start(&stage.scratch, "replica2", &[]);
    follow(&second, &stage.cluster.ports());
    let load = Load::start(&stage.source, 1, 3, Duration::from_millis(2));
    let rounds = if arguments.quick { 2 } else { ROUNDS };
    for round in 0..rounds {
        let replicas = [&stage.replica, &second];
        load.longest();
        let gap = kill_leader(&mut stage.cluster, &stage.source, replicas, round);
        figures.add("leader_kill_to_streaming_s", "s", gap.at_leader);
        figures.add("leader_kill_to_streaming_elsewhere_s", "s", gap.elsewhere);
        figures.add(
            "leader_kill_commit_ms",
            "ms",
            load.longest().as_secs_f64() * 1e3,
        );
    }
    for round in rounds..2 * rounds {
        let replicas = [&stage.replica, &second];
        load.longest();
        let gap = transfer_leadership(&mut stage.cluster, &stage.source, replicas, round);
        figures.add("leader_move_ms", "ms", gap.elsewhere * 1e3);
        figures.add(
            "leader_move_commit_ms",
            "ms",
            load.longest().as_secs_f64() * 1e3,
        );
    }
    for round in 2 * rounds..3 * rounds {
        load.longest();
        stop_leader(
            &mut stage.cluster,
            &stage.source,
            [&stage.replica, &second],
            round,
        );
        figures.add(
            "leader_stop_commit_ms",
            "ms",
            load.longest().as_secs_f64() * 1e3,
        );
    }
    load.stop();
}
