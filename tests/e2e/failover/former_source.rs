//! Brings a former source back after a switchover: as a replica, and as the source.

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{self, Maria11_8, V8_4};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::replica_set::{Layout, ReplicaSet, persist};
use kingbus_harness::wait;

use super::{wait_writable, write};

#[test]
fn slow_former_mysql_source_is_attached_as_advised() {
    former_source_is_attached_as_advised(V8_4);
}

#[test]
fn slow_former_mariadb_source_is_attached_as_advised() {
    former_source_is_attached_as_advised(Maria11_8);
}

fn former_source_is_attached_as_advised(version: Version) {
    let layout = Layout {
        versions: Versions::all(version),
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("former-source", layout);
    let former = &set.servers[0];
    let source = &set.servers[1];
    // After this purge, a server that asked for its own transactions again would be refused.
    former.run(&["FLUSH BINARY LOGS"]);
    write(former);
    wait_same_executed(former, source);
    set.cluster.nodes[0].eventually(&["purge", "--before", &former.newest_binlog()]);
    set.wait_ready(1);
    set.succeeds(&["switchover"]);
    write(source);
    set.wait_alert("candidate-not-replicating", "no channel");

    persist(former, "rpl_semi_sync_source_enabled = OFF");
    attach(former, set.cluster.nodes[0].port());
    write(source);
    wait_same_executed(source, former);
    assert_same_data(source, former);
    set.wait_cleared(&["candidate-not-replicating"]);
    set.succeeds(&["switchover"]);
    wait_writable(&set, &[0]);
    write(former);
}

fn attach(server: &Server, port: u16) {
    let demotion = if server.version().is_mariadb() {
        ", MASTER_DEMOTE_TO_SLAVE = 1"
    } else {
        ""
    };
    let change = format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, SOURCE_USER='{REPL}', \
         SOURCE_PASSWORD='{REPL}', SOURCE_AUTO_POSITION=1, GET_SOURCE_PUBLIC_KEY=1, SOURCE_SSL=0{demotion}"
    );
    server.run_translated(&[&change, "START REPLICA"]);
}

/// The frozen replica stands for the dump thread that a former source still has for kingbus.
#[test]
fn slow_switchover_unblocks_a_target_whose_semi_sync_replica_is_gone() {
    let layout = Layout {
        versions: Versions::all(Maria11_8),
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("stale-semi-sync-client", layout);
    let (source, target) = (&set.servers[0], &set.servers[1]);
    set.wait_ready(1);
    let flags = ["--rpl-semi-sync-slave-enabled=ON"];
    let gone = Server::start_version(&set.scratch, "gone", Maria11_8, &flags);
    follow(&gone, &[target.port()]);
    let wait_count = |name: &str| {
        let query = format!("SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_{name}'");
        wait::until(name, || {
            let (_, count) = target.row::<(String, u32)>(&query)?;
            (count == 1).then_some(())
        });
    };
    wait_count("clients");
    target.run(&[
        "SET GLOBAL rpl_semi_sync_master_timeout = 3600000, GLOBAL rpl_semi_sync_master_enabled = ON",
    ]);
    gone.process().freeze();
    source.run(&["CREATE DATABASE waiting"]);
    wait_count("wait_sessions");
    set.succeeds(&["switchover", &set.address(1)]);
    set.wait_source(1);
}
