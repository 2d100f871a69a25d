//! Tests switchovers as applications see them through HAProxy.

use std::time::{Duration, Instant};

use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::SERVER_UUID;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::ports;
use kingbus_harness::proxy::Mode;
use kingbus_harness::replica_set::{
    Clients, HaProxy, Layout, ReplicaSet, Workload, connect_as_app, is_on,
};
use kingbus_harness::wait::{self, seconds};
use mysql::Row;
use mysql::prelude::Queryable;

use super::{INSERT, assert_contains, wait_writable, wait_writer};

#[test]
fn switchovers_move_the_writers_and_lose_nothing() {
    let versions = Versions::all(Version::V9_6).source_min(Version::V8_0);
    let layout = Layout {
        nodes: 3,
        versions,
        proxied: true,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("switchover", layout);
    let (first, second) = (&set.servers[0], &set.servers[1]);
    first.run(&[
        "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY STARTS NOW() + INTERVAL 1 DAY DO DO 0",
    ]);
    second.run(&[&format!(
        "CHANGE REPLICATION SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {} FOR CHANNEL 'other'",
        ports::free()
    )]);
    let haproxy = HaProxy::start(&set);
    let clients = Clients::start(
        &[haproxy.port(); 2],
        Workload::Oltp,
        Duration::from_millis(40),
    );
    let mut idle = haproxy.connect_to(first);
    set.wait_ready(1);
    wait_writer(&set, Some(0));

    give_up_behind_a_long_transaction(&set);
    idle.ping()
        .expect("an abandoned switchover disconnects nobody");

    let text = set.succeeds(&["switchover", "--attach-old-source"]);
    assert_contains(&text, &[&set.address(1)]);
    assert_eq!(set.writable(), [1]);
    clients.wait_commits(second, 10);
    assert!(
        idle.ping().is_err(),
        "HAProxy closes the connections to the old source"
    );
    wait_writer(&set, Some(1));
    set.wait_source(1);
    assert!(is_on(second, "rpl_semi_sync_source_enabled"));
    assert_eq!(persisted(first, "super_read_only").as_deref(), Some("ON"));
    assert_eq!(persisted(second, "super_read_only").as_deref(), Some("OFF"));
    assert_eq!(
        persisted(second, "rpl_semi_sync_source_enabled").as_deref(),
        Some("ON")
    );
    assert_eq!(
        channels(second),
        ["other"],
        "only the channel from kingbus is removed"
    );
    let alert = set.wait_alert("events-disabled", "`shop`.`nightly`");
    assert_contains(&set.succeeds(&["candidates"]), &["`shop`.`nightly`"]);
    second.run(&[alert.split_once("run: ").expect("statements").1]);
    set.wait_cleared(&["events-disabled"]);

    // The promotion is executed, but kingbus does not learn that from the reply.
    set.wait_ready(0);
    set.proxies[0].lose_reply_to("GLOBAL read_only = OFF");
    set.succeeds(&["switchover", &set.address(0), "--attach-old-source"]);
    assert!(!set.proxies[0].cancel_lost_reply(), "no reply was lost");
    wait_writable(&set, &[0]);
    clients.wait_commits(first, 10);
    set.wait_ready(1);
    set.wait_cleared(&["no-writable-server", "multiple-writable-servers"]);

    // A former leader that resumes from a suspension can still request a dump.
    let late = Dump::start_as(first.port(), SERVER_UUID, &first.executed());
    wait::until("the leader is displaced", || {
        set.cluster
            .nodes
            .iter()
            .find(|node| node.log().contains("server_uuid"))
    });
    drop(late);
    clients.wait_commits(first, 10);

    let history = clients.stop();
    history.assert_stored(first);
    history.assert_one_writer();
    wait_same_executed(first, second);
    assert_same_data(first, second);

    // HAProxy prefers the first node, but does not depend on it. Without a quorum, nobody may write.
    let mut conn = haproxy.connect_to(first);
    set.cluster.set_links(0, Mode::Blackhole);
    wait::throughout("the connection stays open", seconds(4), || {
        conn.ping().is_ok()
    });
    conn.query_drop(INSERT)
        .expect("two nodes acknowledge a commit");
    set.cluster.nodes[1].kill();
    wait::until("HAProxy closes the connection", || conn.ping().err());
}

fn give_up_behind_a_long_transaction(set: &ReplicaSet) {
    let source = &set.servers[0];
    let mut long = connect_as_app(source.port()).expect("a connection");
    for statement in ["BEGIN", INSERT, "DO SLEEP(3)"] {
        long.query_drop(statement).expect("a long transaction");
    }
    let (started, before) = (Instant::now(), persisted(source, "super_read_only"));
    let text = set.fails(&["switchover"]);
    wait::assert_fast("giving up", started.elapsed(), seconds(20));
    let id = long.connection_id();
    assert_contains(
        &text,
        &[&format!("session {id} (app@"), &format!("KILL {id}")],
    );
    assert!(!text.contains("GRANT"), "{text}");
    assert_eq!((set.source_index(), set.writable()), (0, vec![0]));
    assert_eq!(persisted(source, "super_read_only"), before);
    long.query_drop("COMMIT")
        .expect("the transaction was left alone");
    wait_same_executed(source, &set.servers[1]);
}

fn persisted(server: &Server, name: &str) -> Option<String> {
    server.row(&format!(
        "SELECT VARIABLE_VALUE FROM performance_schema.persisted_variables WHERE VARIABLE_NAME = '{name}'"
    ))
}

fn channels(server: &Server) -> Vec<String> {
    let rows: Vec<Row> = server.rows("SHOW REPLICA STATUS");
    rows.iter()
        .filter_map(|row| row.get("Channel_Name"))
        .collect()
}

#[test]
fn slow_events_that_ran_on_the_source_run_on_its_successor() {
    let layout = Layout {
        versions: Versions::all(Version::V8_4),
        ..Layout::PAIR
    };
    let set = ReplicaSet::start("events", layout);
    let event = |name: &str, status: &str| {
        format!("CREATE DEFINER = jobs EVENT jobs.{name} ON SCHEDULE EVERY 1 DAY {status} DO DO 1")
    };
    for server in &set.servers {
        server.run(&["SET GLOBAL event_scheduler = ON"]);
    }
    set.servers[0].run(&[
        &format!("GRANT SET_ANY_DEFINER ON *.* TO {REPL}"),
        "CREATE DATABASE jobs",
        "CREATE USER jobs",
        "GRANT ALL ON jobs.* TO jobs",
        "SET sql_mode = 'PIPES_AS_CONCAT', character_set_client = latin1, collation_connection = latin1_bin",
        &event("`it's nightly`", "ENABLE"),
        &event("cleanup", "DISABLE"),
        &event("report", "ENABLE"),
    ]);
    set.succeeds(&[
        "failover",
        "enable",
        "--after",
        "60s",
        "--promote",
        "--attach-old-source",
    ]);
    set.wait_ready(1);
    set.servers[0].run(&["ALTER DEFINER = jobs EVENT jobs.report DISABLE"]);

    let enabled = |at: usize| {
        set.servers[at].rows::<String>(
            "SELECT CONCAT_WS(' ', EVENT_NAME, DEFINER, SQL_MODE, CHARACTER_SET_CLIENT, \
             COLLATION_CONNECTION) FROM information_schema.events WHERE STATUS = 'ENABLED'",
        )
    };
    for (old, new) in [(0, 1), (1, 0)] {
        set.wait_ready(new);
        set.succeeds(&["switchover"]);
        wait::until("only the new source runs an event", || {
            (!enabled(new).is_empty() && enabled(old).is_empty()).then_some(())
        });
        assert_eq!(
            enabled(new),
            ["it's nightly jobs@% PIPES_AS_CONCAT latin1 latin1_bin"]
        );
        set.wait_cleared(&["events-disabled"]);
    }
}

#[test]
fn slow_candidate_from_before_semi_sync_is_not_promoted_without_it() {
    let set = ReplicaSet::start("asynchronous-candidate", Layout::PAIR);
    let add = ["candidates", "add", &set.address(1)];
    set.succeeds(&[&add[..], &["--semi-sync=false"]].concat());
    set.wait_check(1, "blockers", "semi_sync");
    let advice = format!("candidates add {} --semi-sync", set.address(1));
    assert_contains(&set.fails(&["switchover"]), &[&advice]);
    set.succeeds(&Vec::from_iter(advice.split(' ')));
    set.wait_ready(1);
    set.succeeds(&["switchover"]);
    assert!(is_on(&set.servers[1], "rpl_semi_sync_source_enabled"));
}
