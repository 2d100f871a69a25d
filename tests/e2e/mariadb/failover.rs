//! Replaces a MariaDB source under load.

use std::time::Duration;

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::{Clients, HaProxy, Layout, ReplicaSet, Workload};
use kingbus_harness::wait;

use super::assert_replicates;

pub(crate) fn switchover_and_failover_lose_nothing(version: Version) {
    let layout = Layout {
        nodes: 3,
        servers: 3,
        versions: Versions::all(version),
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("mariadb-failover", layout);
    set.servers[0].run(&["SET gtid_domain_id = 3", "CREATE DATABASE other_domain"]);
    let haproxy = HaProxy::start(&set);
    let clients = Clients::start(
        &[haproxy.port(); 2],
        Workload::Oltp,
        Duration::from_millis(20),
    );
    for next in [1, 0] {
        set.wait_ready(next);
        set.succeeds(&["switchover", &set.address(next), "--attach-old-source"]);
        set.wait_source(next);
        assert_eq!(set.writable(), [next]);
        clients.wait_commits(&set.servers[next], 20);
    }

    set.wait_ready(1);
    set.servers[1].run(&["SET gtid_domain_id = 9", "CREATE DATABASE errant"]);
    set.wait_alert("candidate-diverged", &set.address(1));
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "2s",
        "--promote",
        "--allow-data-loss",
    ]);
    set.wait_ready(2);
    set.servers[0].kill();
    set.wait_source(2);
    clients.wait_commits(&set.servers[2], 20);
    set.servers[0].resume();
    wait::until("the old source is fenced", || {
        (set.writable() == [2]).then_some(())
    });
    let history = clients.stop();
    history.assert_stored(&set.servers[2]);
    history.assert_one_writer();

    let replica = layout.versions.start_replica(&set.scratch, "replica", &[]);
    kingbus_harness::check::follow(&replica, &set.cluster.ports());
    assert_replicates(&set.servers[2], &replica);
}
