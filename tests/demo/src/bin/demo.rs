//! Runs a one-minute demo with real servers: the leader is killed, a mistake is undone, and the source
//! fails over and is rebuilt.

#![allow(clippy::print_stdout, reason = "the demo prints to the terminal")]

use std::collections::BTreeSet;
use std::panic;
use std::time::{Duration, Instant};

use kingbus_harness::check::{
    assert_same_data, assert_same_events, connected_port, wait_row, wait_same_executed,
};
use kingbus_harness::failover::attach_replica;
use kingbus_harness::load::{self, Id, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::operator::Operator;
use kingbus_harness::replica_set::{Layout, ReplicaSet, is_steady};
use kingbus_harness::wait;

/// The servers, by their index in the replica set.
const SOURCE: usize = 0;
const CANDIDATE: usize = 1;
const REPLICA: usize = 2;

/// Number of rows written before each failure.
const ROWS: u64 = 500;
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

    fn after(&self, start: Instant, text: &str) {
        self.detail(&format!(
            "after {:.1} s: {text}",
            start.elapsed().as_secs_f64()
        ));
    }

    /// Runs a kingbus command, and shows it with its output.
    fn run(&self, set: &ReplicaSet, command: &str) {
        self.detail(&format!("$ kingbus {command}"));
        let arguments: Vec<&str> = command.split(' ').collect();
        let output = set.cluster.leader_node().succeeds(&arguments);
        // Progress goes to the standard error, so it would appear after the result.
        for line in output.lines().filter(|line| !line.ends_with("%)")) {
            self.detail(&format!("  {line}"));
        }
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
    let mut set = start(&story);
    kill_leader(&story, &mut set);
    undo_mistake(&story, &set);
    kill_source(&story, &mut set);
    rebuild_old_source(&story, &mut set);
    drop(set);
    story.tell("Done. All servers and nodes are stopped, and their data is removed.");
}

fn start(story: &Story) -> ReplicaSet {
    story.tell("Starting a MySQL source, three kingbus nodes and two MySQL replicas.");
    let layout = Layout {
        nodes: 3,
        servers: 3,
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("demo", layout);
    load::prepare(&set.servers[SOURCE]);
    // Undo needs the names of the columns.
    set.servers[SOURCE].run(&["GRANT REFERENCES ON *.* TO repl"]);
    set.cluster
        .leader_node()
        .eventually(&["schema", "snapshot"]);
    story.tell("The replicas read from kingbus, and are candidates for failover.");
    story.detail("Semi-sync is on: a commit returns only once two nodes have it on disk.");
    story.run(&set, "failover enable --after 2s --promote");
    set.wait_ready(CANDIDATE);
    set.wait_ready(REPLICA);
    story.run(&set, "status");
    set
}

fn kill_leader(story: &Story, set: &mut ReplicaSet) {
    let (source, replica) = (&set.servers[SOURCE], &set.servers[REPLICA]);
    let cluster = &mut set.cluster;
    let leader = cluster.leader();
    attach_replica(replica, cluster.nodes[leader].port());
    let load = start_writing(source, 1);
    story.tell(
        "1. Killing the kingbus leader (kill -9) during writes. A replica is connected to it.",
    );
    let start = Instant::now();
    let after = |text: &str| story.after(start, text);
    cluster.nodes[leader].kill();
    let next = cluster.leader_other_than(leader);
    after(&format!("node {} is the leader", next + 1));
    source.run(&["INSERT INTO load_.rows_ VALUES (0, 0, 'committed after the kill')"]);
    after("commits on the source succeed again");
    wait_row(
        replica,
        "SELECT COUNT(*) FROM load_.rows_ WHERE worker = 0",
        start,
    );
    let port = connected_port(replica);
    let node = cluster.nodes.iter().find(|node| Some(node.port()) == port);
    after(&format!(
        "the replica receives them from node {}",
        node.map_or(0, |node| node.id)
    ));
    cluster.nodes[leader].start();
    cluster.wait_serving();
    after(&format!("node {} has restarted and caught up", leader + 1));

    compare(story, &load.stop(), source, replica);
    cluster.wait_executed(&source.executed());
    let transactions = assert_same_events(&set.scratch, source, cluster);
    story.detail(&format!(
        "mysqlbinlog gets the same {transactions} transactions from each node, byte for byte."
    ));
}

fn undo_mistake(story: &Story, set: &ReplicaSet) {
    let source = &set.servers[SOURCE];
    let show = || {
        let rows: Vec<(String, u32, u32)> = source.rows("SELECT * FROM cafe.products");
        for (name, price, stock) in &rows {
            story.detail(&format!("  {name:6}  price {price:2}  stock {stock}"));
        }
        rows
    };
    let execute = |statement: &str| {
        story.detail(&format!("mysql> {statement}"));
        source.run(&[statement]);
    };
    story.tell("2. An UPDATE without its WHERE, and then a sale.");
    source.run(&[
        "CREATE DATABASE cafe",
        "CREATE TABLE cafe.products (name VARCHAR(20) PRIMARY KEY, price INT, stock INT)",
        "INSERT INTO cafe.products VALUES ('coffee', 12, 5), ('tea', 8, 5)",
        "CREATE USER dba",
        "GRANT ALL ON cafe.* TO dba",
    ]);
    execute("UPDATE cafe.products SET price = 0");
    let mistake = last_gtid(source);
    execute("UPDATE cafe.products SET stock = stock - 1 WHERE name = 'tea'");
    show();
    set.cluster.wait_executed(&source.executed());
    let port = source.port();
    story.run(
        set,
        &format!("undo {mistake} --apply --yes --host 127.0.0.1 --port {port} --user dba"),
    );
    story.detail("The prices are back, and the sale is kept:");
    assert_eq!(show(), [("coffee".into(), 12, 5), ("tea".into(), 8, 4)]);
}

fn kill_source(story: &Story, set: &mut ReplicaSet) {
    set.wait_ready(CANDIDATE);
    let load = start_writing(&set.servers[SOURCE], 11);
    story.tell("3. Killing the MySQL source (kill -9) during writes.");
    let start = Instant::now();
    set.servers[SOURCE].kill();
    let committed = load.stop();
    let promoted = set.wait_status("a candidate is promoted", |status| {
        set.source_in(status)
            .filter(|at| *at != SOURCE && is_steady(status))
    });
    let source = &set.servers[promoted];
    source.run(&["INSERT INTO load_.rows_ VALUES (0, 1, 'committed after the failover')"]);
    let address = set.address(promoted);
    story.after(
        start,
        &format!("{address} is the source, and takes writes. The other replica needed no change."),
    );
    let other = if promoted == CANDIDATE {
        REPLICA
    } else {
        CANDIDATE
    };
    compare(story, &committed, source, &set.servers[other]);
}

fn rebuild_old_source(story: &Story, set: &mut ReplicaSet) {
    story.tell(
        "4. The old source is back, perhaps with commits that nobody was told of. Rebuilding it.",
    );
    set.servers[SOURCE].resume();
    let operator = Operator::of(
        &set.scratch,
        &set.cluster.nodes[0],
        set.servers[SOURCE].version(),
    );
    let command = format!("replicas rebuild {} --candidate --yes", set.address(SOURCE));
    story.detail(&format!("$ kingbus {command}"));
    let outcome = operator
        .run_supervising(&command, &mut set.servers[SOURCE])
        .expect(0, "");
    // The steps are shown twice: as a plan, and as they run.
    for line in outcome
        .output
        .lines()
        .filter(|line| !line.starts_with([' ', 'O']))
    {
        story.detail(&format!("  {line}"));
    }
    set.wait_ready(SOURCE);
    story.run(set, "candidates");
}

/// Starts four clients, numbered from `first`, and waits for their first rows.
fn start_writing(source: &Server, first: u64) -> Load {
    let load = Load::start(source, first, 4, PAUSE);
    wait::until("rows are committed", || {
        (load.committed() >= ROWS).then_some(())
    });
    load
}

fn last_gtid(source: &Server) -> String {
    let uuid: String = source.row("SELECT @@server_uuid").expect("a UUID");
    let executed = source.executed();
    let (_, last) = executed.rsplit_once('-').expect("a range");
    format!("{uuid}:{last}")
}

fn compare(story: &Story, committed: &BTreeSet<Id>, source: &Server, replica: &Server) {
    wait_same_executed(source, replica);
    let missing = committed.difference(&load::rows(replica)).count();
    story.detail(&format!(
        "Commits that clients saw succeed: {}. Missing on the replica: {missing}.",
        committed.len()
    ));
    assert_eq!(missing, 0, "committed rows are not on the replica");
    assert_same_data(source, replica);
    story.detail("Executed GTIDs and CHECKSUM TABLE match on the source and the replica.");
}
