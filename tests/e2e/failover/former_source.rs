//! Follows the advice for a former source that a plain switchover has left without a channel.

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version::{self, Maria11_8, V8_4};
use kingbus_harness::mysqld::{REPL, Server};
use kingbus_harness::replica_set::{Layout, ReplicaSet, persist};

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
