//! Runs the real canal through an automatic failover under load.

use std::time::Duration;

use kingbus_harness::cdc_tools::{self, Job, Start, Tool};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::replica_set::{Clients, HaProxy, Layout, ReplicaSet, Workload};
use kingbus_harness::wait;

#[test]
fn slow_canal_delivers_every_acknowledged_row_on_8_0() {
    delivers_every_acknowledged_row(Version::V8_0);
}

#[test]
fn slow_canal_delivers_every_acknowledged_row_on_mariadb() {
    delivers_every_acknowledged_row(Version::Maria10_11);
}

fn delivers_every_acknowledged_row(version: Version) {
    let layout = Layout {
        nodes: 3,
        versions: Versions::all(version),
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("canal", layout);
    let source = &set.servers[0];
    cdc_tools::create_account(source);
    // canal cannot parse the empty GTID list in MariaDB's first file.
    for server in &set.servers {
        server.run(&["FLUSH BINARY LOGS"]);
    }
    cdc_tools::enable_pass_through(set.follower());
    let jobs = [Start::Default, Start::Gtid(source.executed())].map(|start| {
        let mut job = Job::new(&set.scratch, Tool::Canal, start, source);
        job.port = set.follower().port();
        job.spawn();
        job.wait_streaming();
        job
    });
    let haproxy = HaProxy::start(&set);
    let clients = Clients::start(
        &[haproxy.port(); 4],
        Workload::Oltp,
        Duration::from_millis(20),
    );
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "2s",
        "--promote",
        "--allow-data-loss",
    ]);
    clients.wait_commits(source, 300);
    set.wait_ready(1);
    set.servers[0].kill();
    set.wait_source(1);
    let source = &set.servers[1];
    clients.wait_commits(source, 300);
    clients.stop().assert_stored(source);

    super::write(source);
    let stored = source.rows::<(String, String, String)>(
        "SELECT id, client, attempt FROM shop.writes ORDER BY id",
    );
    let mut stored: Vec<[String; 3]> = stored.into_iter().map(Into::into).collect();
    let last = stored.last().expect("a row").clone();
    stored.sort();
    for job in &jobs {
        let mut delivered = wait::until("canal delivers the last row", || {
            Some(job.rows(["id", "client", "attempt"])).filter(|rows| rows.contains(&last))
        });
        delivered.sort();
        assert_eq!(delivered, stored, "{:?}", job.start);
    }
}
