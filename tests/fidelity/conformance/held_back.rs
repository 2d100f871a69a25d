//! Replays `scenarios/failover/held-back-mariadb-restarts-writable.txt` on real servers. The oracle
//! `one_server_is_writable` excuses its outcome, which is justified only while this test passes.

use std::thread;
use std::time::Duration;

use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{Layout, ReplicaSet, connect_as_app, failover_in};
use kingbus_harness::wait::{self, seconds};
use mysql::prelude::Queryable;

const WRITE: &str = "INSERT INTO shop.writes (client, attempt) VALUES (1, 1)";

#[test]
fn slow_mariadb_restarts_writable_while_its_promotion_is_held_back() {
    replay(Version::Maria11_8);
}

fn replay(version: Version) {
    let layout = Layout {
        versions: Versions::all(version),
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("held-back", layout);
    set.servers[0].run(&["SET GLOBAL rpl_semi_sync_master_wait_point = AFTER_COMMIT"]);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "1s",
        "--promote",
        "--allow-data-loss",
    ]);
    set.wait_ready(1);

    // The candidate is slow enough for the old source to return before it is promoted.
    set.proxies[1].set_delay(Duration::from_millis(50));
    set.proxies[0].set(Mode::Closed);
    wait_connecting(&set);
    let mut client = set.servers[0].connect();
    let commit = thread::spawn(move || client.query_drop(WRITE));
    wait::until("the commit waits", || {
        let row =
            set.servers[0].row::<(String, u64)>("SHOW STATUS LIKE 'Rpl_semi_sync_%_wait_sessions'");
        row.filter(|(_, count)| *count > 0)
    });
    set.proxies[0].set(Mode::Pass);
    wait::throughout("the promotion is held back", seconds(10), || {
        set.writable() == [0]
    });
    set.proxies[1].set_delay(Duration::ZERO);
    wait_connecting(&set);

    set.servers[1].kill();
    set.servers[1].resume();
    assert_eq!(set.writable(), [0, 1]);
    connect_as_app(set.servers[1].port())
        .and_then(|mut app| app.query_drop(WRITE))
        .expect("it takes writes");

    set.wait_alert("multiple-writable-servers", "SIGKILL");
    set.servers[0].kill();
    assert!(commit.join().expect("it does not panic").is_err());
    set.wait_source(1);
}

fn wait_connecting(set: &ReplicaSet) {
    set.wait_status("the step is `connecting`", |status| {
        (failover_in(status)["operation"]["step"] == "connecting").then_some(())
    });
}
