//! Kills, freezes and cuts off leaders and sources, while requests keep arriving through HAProxy and a
//! migration sends DDL and `GRANT`. The servers have their default connection limit.
//!
//! `COMMIT_PATH_ROUNDS` sets the number of faults.

use std::fs;
use std::time::{Duration, Instant};

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{
    APP, Clients, HaProxy, Layout, ReplicaSet, alerts_in, failover_in, persist,
};
use kingbus_harness::wait;

/// At this rate, waiting commits take every connection within a second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(6);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    CutLinks,
}

#[test]
fn slow_commits_resume_on_mysql() {
    commits_resume(Versions::all(Version::V8_4).source_min(Version::V8_0));
}

#[test]
fn slow_commits_resume_on_mariadb() {
    commits_resume(Versions::all(Version::Maria11_8));
}

fn commits_resume(versions: Versions) {
    let layout = Layout {
        nodes: 3,
        versions,
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("commit-path", layout);
    if versions.source().is_mariadb() {
        add_fence_hook(&mut set);
    }
    set.servers[0].run(&[&format!("GRANT GRANT OPTION ON shop.* TO {APP}")]);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "3s",
        "--promote",
        "--attach-old-source",
    ]);
    let haproxy = HaProxy::start(&set);
    let clients = Clients::arrive(haproxy.port(), REQUEST_INTERVAL);
    for round in 0..super::setting("COMMIT_PATH_ROUNDS", 2) as usize {
        let source = set.source_index();
        without_syncs(&set.servers[1 - source], || set.wait_ready(1 - source));
        // Followers learn of a new connection, and open their spares, within a second or two.
        clients.wait_commits(&set.servers[source], 500);
        let fault = [Fault::Freeze, Fault::Kill, Fault::CutLinks][round % 3];
        if round % 2 == 0 {
            strike_leader(&mut set, &clients, source, fault);
        } else {
            strike_source(&mut set, &clients, source, fault);
        }
        let history = clients.history().clone();
        history.assert_one_writer();
        history.assert_stored(&set.servers[set.source_index()]);
    }
    let takeovers = set
        .cluster
        .nodes
        .iter()
        .map(|node| node.log().matches("using a spare").count());
    eprintln!(
        "{} commits, {} spares used",
        clients.commits(),
        takeovers.sum::<usize>()
    );
    let source = &set.servers[set.source_index()];
    let candidate = &set.servers[1 - set.source_index()];
    clients.stop().assert_stored(source);
    wait_same_executed(source, candidate);
    assert_same_data(source, candidate);
}

fn strike_leader(set: &mut ReplicaSet, clients: &Clients, source: usize, fault: Fault) {
    let leader = set.cluster.leader();
    let started = Instant::now();
    match fault {
        Fault::Kill => set.cluster.nodes[leader].kill(),
        Fault::Freeze => set.cluster.nodes[leader].process().freeze(),
        Fault::CutLinks => set.cluster.set_links(leader, Mode::Blackhole),
    }
    // More than can have been in progress.
    clients.wait_commits(&set.servers[source], 200);
    eprintln!(
        "{fault:?} of the leader: 200 commits after {:.1?}",
        started.elapsed()
    );
    match fault {
        Fault::Kill => set.cluster.nodes[leader].start(),
        Fault::Freeze => set.cluster.nodes[leader].process().thaw(),
        Fault::CutLinks => set.cluster.set_links(leader, Mode::Pass),
    }
    set.cluster.wait_serving();
}

fn strike_source(set: &mut ReplicaSet, clients: &Clients, old: usize, fault: Fault) {
    let pid_file = set.scratch.path().join(set.address(old));
    fs::write(&pid_file, set.servers[old].process().id().to_string()).expect("a file");
    let started = Instant::now();
    match fault {
        Fault::Kill => set.servers[old].kill(),
        Fault::Freeze => set.servers[old].process().freeze(),
        Fault::CutLinks => set.proxies[old].set(Mode::Blackhole),
    }
    if !set.servers[old].is_running() {
        fs::write(&pid_file, "").expect("a file");
    }
    clients.wait_commits(&set.servers[1 - old], 200);
    eprintln!(
        "{fault:?} of the source: 200 commits after {:.1?}",
        started.elapsed()
    );
    fs::remove_file(pid_file).expect("a file");

    set.proxies[old].set(Mode::Pass);
    let server = &mut set.servers[old];
    if server.is_running() && server.version().is_mariadb() {
        // The hook has killed it.
        server.kill();
    }
    if server.is_running() {
        server.process().thaw();
    } else {
        server.resume();
    }
    wait::until("the old source is fenced", || {
        (failover_in(&set.status()?)["fence"] == "read-only").then_some(())
    });
    without_syncs(&set.servers[old], || restore_candidate(set, clients, old));
}

/// Adds a hook that kills the process whose ID is in a file named after the server.
fn add_fence_hook(set: &mut ReplicaSet) {
    let directory = set.scratch.path().display();
    let command =
        format!("[ $KINGBUS_EVENT != fence ] || xargs -r kill -KILL <{directory}/$KINGBUS_FROM");
    set.reconfigure("", &format!("[hooks]\ncommand = '{command}'\nfence = true"));
}

/// A replica that syncs each commit might never gain on the clients.
fn without_syncs(server: &Server, catch_up: impl FnOnce()) {
    server.run(&["SET GLOBAL sync_binlog = 0, innodb_flush_log_at_trx_commit = 2"]);
    catch_up();
    server.run(&["SET GLOBAL sync_binlog = 1, innodb_flush_log_at_trx_commit = 1"]);
}

/// Waits until a former source has caught up.
fn restore_candidate(set: &ReplicaSet, clients: &Clients, old: usize) {
    let server = &set.servers[old];
    let outcome = || {
        let status = set.status()?;
        let has_diverged = alerts_in(&status).any(|(name, _)| name == "candidate-diverged");
        (has_diverged || set.candidate_in(&status, old)?["ready"] == true).then_some(has_diverged)
    };
    // On a busy machine, it gains on the clients only once they stop.
    let deadline = Instant::now() + wait::seconds(30);
    let what = "the old source is attached, or has diverged";
    wait::until(what, || {
        (outcome().is_some() || Instant::now() > deadline).then_some(())
    });
    let has_diverged = outcome().unwrap_or_else(|| clients.suspend(|| wait::until(what, outcome)));
    if has_diverged {
        // Otherwise each replay would add to the binlog that the next one has to replay.
        clients.suspend(|| rebuild(set, old));
    }
    wait_same_executed(&set.servers[1 - old], server);
}

/// Empties a server, and lets it replay the whole binlog.
fn rebuild(set: &ReplicaSet, old: usize) {
    let server = &set.servers[old];
    persist(server, "rpl_semi_sync_source_enabled = OFF");
    let prepare = if server.version().is_mariadb() {
        "SET GLOBAL gtid_slave_pos = ''"
    } else {
        "SET GLOBAL super_read_only = OFF"
    };
    server.run_translated(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "RESET BINARY LOGS AND GTIDS",
        prepare,
        "SET sql_log_bin = 0",
        "DROP DATABASE shop",
        &format!("DROP USER {APP}"),
        "SET GLOBAL super_read_only = ON",
        // With its own ID, it would skip the transactions that it once wrote.
        "SET GLOBAL server_id = 7",
    ]);
    follow(server, &[set.follower().port()]);
    wait_same_executed(&set.servers[1 - old], server);
    let id = server.port();
    server.run_translated(&[
        "STOP REPLICA",
        &format!("SET GLOBAL server_id = {id}"),
        "START REPLICA",
    ]);
}
