//! Measures how long replicas stall when the leader of three nodes is killed or transfers
//! leadership.

use std::panic::resume_unwind;
use std::thread;
use std::time::Instant;

use mysql::prelude::Queryable;

use crate::check::{connected_port, move_to, wait_row};
use crate::kingbus::Cluster;
use crate::mysqld::Server;
use crate::{http, wait};

/// Seconds from the start of a leader change until a row committed after it arrives on each
/// replica.
#[derive(Clone, Copy, Debug)]
pub struct Gap {
    /// For the replica that was reading from the old leader.
    pub at_leader: f64,
    /// For the replica that was reading from another node.
    pub elsewhere: f64,
}

/// Kills the leader while one replica reads from it and one from another node, measures the gap,
/// and restarts the node. Requires a table `load_.kills (number BIGINT PRIMARY KEY)`.
pub fn kill_leader(
    cluster: &mut Cluster,
    source: &Server,
    replicas: [&Server; 2],
    number: u64,
) -> Gap {
    let leader = read_from_leader(cluster, replicas);
    let start = Instant::now();
    cluster.nodes[leader].kill();
    let gap = measure_gap(source, replicas, number, start);
    cluster.nodes[leader].start();
    cluster.wait_serving();
    gap
}

/// Like [`kill_leader`], but transfers leadership instead.
pub fn transfer_leadership(
    cluster: &mut Cluster,
    source: &Server,
    replicas: [&Server; 2],
    number: u64,
) -> Gap {
    let leader = read_from_leader(cluster, replicas);
    let start = Instant::now();
    let answer = http::request(cluster.nodes[leader].admin(), "POST", "/handover", "");
    let answer = answer.expect("an answer of the leader");
    assert_eq!(answer.code, 200, "POST /handover: {}", answer.body);
    let gap = measure_gap(source, replicas, number, start);
    cluster.wait_serving();
    gap
}

/// Like [`kill_leader`], but shuts the leader down gracefully instead.
pub fn stop_leader(cluster: &mut Cluster, source: &Server, replicas: [&Server; 2], number: u64) {
    let leader = read_from_leader(cluster, replicas);
    let start = Instant::now();
    cluster.nodes[leader].stop();
    measure_gap(source, replicas, number, start);
    cluster.nodes[leader].start();
    cluster.wait_serving();
}

/// Points the first replica at the leader and the second at another node. Returns the leader.
fn read_from_leader(cluster: &Cluster, replicas: [&Server; 2]) -> usize {
    let leader = cluster.leader();
    let other = (leader + 1) % cluster.nodes.len();
    attach_replica(replicas[0], cluster.nodes[leader].port());
    attach_replica(replicas[1], cluster.nodes[other].port());
    leader
}

/// Commits a row and waits until it is on both replicas.
fn measure_gap(source: &Server, replicas: [&Server; 2], number: u64, start: Instant) -> Gap {
    let mut writer = source.connect();
    let insert = format!("INSERT INTO load_.kills VALUES ({number})");
    let count = format!("SELECT COUNT(*) FROM load_.kills WHERE number = {number}");
    // With semi-sync, this blocks until a new leader has the row. If that never happens, the waits
    // on the replicas fail.
    thread::spawn(move || writer.query_drop(insert));
    thread::scope(|scope| {
        let waits = replicas.map(|replica| {
            let count = &count;
            scope.spawn(move || wait_row(replica, count, start).as_secs_f64())
        });
        let [at_leader, elsewhere] =
            waits.map(|wait| wait.join().unwrap_or_else(|panic| resume_unwind(panic)));
        Gap {
            at_leader,
            elsewhere,
        }
    })
}

/// Points a replica at this node, and waits until it is connected.
pub fn attach_replica(replica: &Server, port: u16) {
    if connected_port(replica) != Some(port) {
        move_to(replica, port);
    }
    wait::until("a replica reads from the node it was sent to", || {
        (connected_port(replica)? == port).then_some(())
    });
}

/// Returns the median.
pub fn median(values: impl IntoIterator<Item = f64>) -> f64 {
    let mut values: Vec<f64> = values.into_iter().collect();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.len() % 2 == 1 {
        values[middle]
    } else {
        (values[middle - 1] + values[middle]) / 2.0
    }
}
