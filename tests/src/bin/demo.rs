//! Runs a one-minute demo with a real source, three nodes and a real replica, in which the leader
//! is killed.

#![allow(clippy::print_stdout, reason = "the demo prints to the terminal")]

use std::panic;
use std::time::{Duration, Instant};

use kingbus_tests::check::{
    assert_same_data, assert_same_events, connected_port, follow, wait_row, wait_same_executed,
};
use kingbus_tests::failover::attach_replica;
use kingbus_tests::kingbus::Cluster;
use kingbus_tests::load::{self, Load};
use kingbus_tests::mysqld::{SEMI_SYNC, Server};
use kingbus_tests::scratch::Scratch;
use kingbus_tests::wait;

/// Number of rows written before the failure.
const ROWS: u64 = 1000;
/// Interval between two rows of one client.
const PAUSE: Duration = Duration::from_millis(2);

struct Story {
    start: Instant,
}

impl Story {
    fn tell(&self, text: &str) {
        println!("\n[{:5.1} s] {text}", self.start.elapsed().as_secs_f64());
    }

    fn detail(&self, text: &str) {
        println!("          {text}");
    }
}

fn main() {
    panic::set_hook(Box::new(|info| {
        eprintln!("\nThe demo failed: {info}");
    }));
    println!("kingbus: a distributed store for MySQL binlogs.");
    println!("This demo runs real servers on 127.0.0.1, and removes them afterwards.");
    let story = Story {
        start: Instant::now(),
    };
    tell(&story);
    story.tell("Done. All servers and nodes are stopped, and their data is removed.");
}

fn tell(story: &Story) {
    let scratch = Scratch::new("demo");
    story.tell("Starting a MySQL source, a MySQL replica and three kingbus nodes.");
    let source = Server::start(&scratch, "source", &[SEMI_SYNC]);
    let replica = Server::start(&scratch, "replica", &["--replica-parallel-workers=2"]);
    let version: Option<String> = source.row("SELECT VERSION()");
    story.detail(&format!(
        "source:  MySQL {}, port {}",
        version.unwrap_or_default(),
        source.port()
    ));
    story.detail(&format!("replica: same version, port {}", replica.port()));
    let mut cluster = Cluster::start(&scratch, 3);
    for node in &mut cluster.nodes {
        let (id, port, process) = (node.id, node.port(), node.process().id());
        story.detail(&format!("node {id}:  PID {process}, MySQL port {port}"));
    }

    let leader = cluster.leader();
    story.tell(&format!(
        "Node {} was elected leader. Configuring the source.",
        leader + 1
    ));
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");
    cluster.wait_serving();
    source.semi_sync_on();
    story.detail("Semi-sync is on: a commit returns only once two nodes have it on disk.");
    follow(&replica, &cluster.ports());
    story.detail(
        "The replica reads from kingbus, with MySQL's connection failover across all nodes.",
    );

    first_rows(story, &source, &replica);
    status(story, &cluster, leader);
    let load = kill_leader(story, &mut cluster, &source, &replica, leader);
    compare(story, load, &scratch, &cluster, &source, &replica);
}

fn first_rows(story: &Story, source: &Server, replica: &Server) {
    load::prepare(source);
    let start = Instant::now();
    let load = Load::start(source, 1, 4, Duration::ZERO);
    wait::until("rows are committed", || {
        (load.committed() >= ROWS).then_some(())
    });
    let rows = load.stop().len();
    let wrote = start.elapsed();
    wait_same_executed(source, replica);
    let there = load::rows(replica).len();
    story.tell(&format!(
        "Four clients wrote {rows} rows, one per transaction, in {wrote:.1?}."
    ));
    story.detail(&format!(
        "The replica has {there} of them, {:.1?} later.",
        start.elapsed() - wrote
    ));
}

fn status(story: &Story, cluster: &Cluster, leader: usize) {
    story.tell("$ kingbus status");
    let (text, _) = cluster.nodes[leader].command(&["status"], None);
    for line in text.lines() {
        story.detail(&format!("  {line}"));
    }
}

fn kill_leader(
    story: &Story,
    cluster: &mut Cluster,
    source: &Server,
    replica: &Server,
    leader: usize,
) -> Load {
    attach_replica(replica, cluster.nodes[leader].port());
    let load = Load::start(source, 11, 4, PAUSE);
    wait::until("rows are committed", || {
        (load.committed() > 200).then_some(())
    });
    let process = cluster.nodes[leader].process().id();
    story.tell(&format!(
        "Killing the leader during writes (kill -9 {process}). The replica is connected to it."
    ));
    let start = Instant::now();
    cluster.nodes[leader].kill();
    let next = cluster.leader_other_than(leader);
    story.detail(&format!(
        "after {:.1?}: node {} is the leader",
        start.elapsed(),
        next + 1
    ));
    source.run(&["INSERT INTO load_.rows_ VALUES (0, 0, 'committed after the kill')"]);
    story.detail(&format!(
        "after {:.1?}: commits on the source succeed again",
        start.elapsed()
    ));
    let count = "SELECT COUNT(*) FROM load_.rows_ WHERE worker = 0";
    let after = wait_row(replica, count, start);
    let port = connected_port(replica).unwrap_or_default();
    let at = cluster
        .nodes
        .iter()
        .find(|node| node.port() == port)
        .map_or(0, |node| node.id);
    story.detail(&format!(
        "after {after:.1?}: the replica has failed over to node {at} and receives them"
    ));

    cluster.nodes[leader].start();
    let start = Instant::now();
    cluster.wait_serving();
    story.tell(&format!(
        "Restarted node {}. It caught up and was serving after {:.1?}.",
        leader + 1,
        start.elapsed()
    ));
    load
}

fn compare(
    story: &Story,
    load: Load,
    scratch: &Scratch,
    cluster: &Cluster,
    source: &Server,
    replica: &Server,
) {
    let committed = load.stop();
    wait_same_executed(source, replica);
    let there = load::rows(replica);
    let missing = committed.difference(&there).count();
    story.tell(&format!(
        "Writes stopped. Rows committed during the failure: {}. Missing on the replica: {missing}.",
        committed.len()
    ));
    assert_eq!(
        missing, 0,
        "rows that were committed are not on the replica"
    );
    assert_same_data(source, replica);
    story.detail("Executed GTIDs and CHECKSUM TABLE match on the source and the replica.");
    cluster.wait_executed(&source.executed());
    let transactions = assert_same_events(scratch, source, cluster);
    story.detail(&format!(
        "mysqlbinlog gets the same {transactions} transactions from each node, byte for byte."
    ));
}
