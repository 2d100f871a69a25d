//! Sets up source failover tests: a semi-sync source, three nodes, a replica, and a standby that
//! can be promoted.

use std::time::{Duration, Instant};

use mysql::prelude::Queryable;

use crate::check::{assert_same_data, follow, wait_same_executed};
use crate::load::{self, Load};
use crate::mysqld::{REPL, SEMI_SYNC, Server};
use crate::topology::Topology;
use crate::wait::{self, seconds};

/// Pause between two inserts by one client.
pub const PAUSE: Duration = Duration::from_millis(5);

/// Starts the topology. The standby replicates from the nodes.
pub fn stage(name: &str) -> (Topology, Server) {
    let stage = Topology::new(name, 3, &[SEMI_SYNC]);
    stage.source.semi_sync_on();
    load::prepare(&stage.source);
    let grant = format!(
        "GRANT RELOAD, REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN ON *.* \
         TO '{REPL}'@'%'"
    );
    stage.source.run(&[&grant]);
    let standby = Server::start(&stage.scratch, "standby", &[SEMI_SYNC]);
    standby.run(&["SET GLOBAL super_read_only = ON"]);
    follow(&standby, &stage.cluster.ports());
    wait_same_executed(&stage.source, &standby, seconds(60));
    (stage, standby)
}

/// Runs `kingbus source` against a follower.
pub fn source(stage: &Topology, arguments: &[&str]) -> String {
    let node = &stage.cluster.nodes[(stage.cluster.leader() + 1) % 3];
    let arguments = [&["source"], arguments].concat();
    let (text, done) = node.command(&arguments, Some(REPL));
    assert!(done, "{arguments:?}: {text}");
    text
}

/// Adds a server as a failover candidate.
pub fn add(stage: &Topology, server: &Server) {
    let port = server.port().to_string();
    let add = [
        "add",
        "--host",
        "127.0.0.1",
        "--port",
        &port,
        "--user",
        REPL,
    ];
    source(stage, &add);
}

/// Waits until the output of `kingbus source candidates` contains `part`.
pub fn wait_candidates_output(stage: &Topology, part: &str) {
    wait::until(&format!("the candidates say: {part}"), seconds(20), || {
        source(stage, &["candidates"]).contains(part).then_some(())
    });
}

/// Retries a write on the new source until it commits, and returns the time since `start`.
pub fn wait_commit(server: &Server, number: u64, start: Instant) -> Duration {
    let insert = format!("INSERT INTO load_.rows_ VALUES (1000, {number}, 'to the next source')");
    wait::until("a commit on the next source", seconds(60), || {
        server
            .connect()
            .query_drop(&insert)
            .ok()
            .map(|()| start.elapsed())
    })
}

/// Kills the source under load, and checks that the standby, a failover candidate, takes over
/// without data loss. Returns the time from the kill to the standby's first commit, including the
/// two-second failover delay.
pub fn fail_over(stage: &mut Topology, standby: &Server) -> Duration {
    source(stage, &["failover", "--after", "2s", "--promote"]);
    wait_candidates_output(stage, "it has everything and is read-only");
    // The leader must have observed that the cluster has caught up with the source.
    wait::until("the store is current", seconds(30), || {
        let status = stage.cluster.nodes[stage.cluster.leader()].status()?;
        (status["source"]["behind_ms"].as_u64()? == 0).then_some(())
    });

    let load = Load::start(&stage.source, 1, 4, PAUSE);
    wait::until("commits", seconds(30), || {
        (load.committed() > 200).then_some(())
    });
    stage.source.kill();
    let start = Instant::now();
    let committed = load.stop();
    let took = wait_commit(standby, 1, start);
    let lost = committed.difference(&load::rows(standby)).count();
    assert_eq!(
        lost, 0,
        "commits that clients saw are not on the next source"
    );
    wait_same_executed(standby, &stage.replica, seconds(30));
    assert_same_data(standby, &stage.replica);
    took
}
