//! Tests kingbus beside another failover tool: `replicas catch-up`, and a promotion without it.

use kingbus_harness::check::{assert_same_data, follow, replica_status, wait_same_executed};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::Process;
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::replica_set::{Layout, ReplicaSet, alerts_in};
use kingbus_harness::wait;
use mysql::prelude::Queryable;

use super::address;

/// What another tool judges a replica by.
const CHANNEL: [&str; 5] = [
    "Source_Port",
    "Source_User",
    "Replica_SQL_Running",
    "Last_SQL_Errno",
    "Source_SSL_Allowed",
];

/// Starts a node that only follows failovers, and two candidates that replicate from the source. The last
/// does so through the proxy.
pub(super) fn beside_a_tool(name: &str, version: Version) -> (ReplicaSet, Operator, Proxy) {
    let layout = Layout {
        servers: 3,
        versions: Versions::all(version),
        semi_sync: false,
        ..Layout::PAIR
    };
    let set = ReplicaSet::start(name, layout);
    let source = &set.servers[0];
    source.run(&[
        "CREATE DATABASE IF NOT EXISTS shop",
        "CREATE TABLE shop.items (id INT PRIMARY KEY, name LONGTEXT)",
    ]);
    let proxy = Proxy::start(source.port());
    for (replica, port) in set.servers[1..].iter().zip([source.port(), proxy.port()]) {
        replica.run_translated(&["STOP REPLICA"]);
        follow(replica, &[port]);
    }
    source.run(&["INSERT INTO shop.items VALUES (1, 'tea')"]);
    for replica in &set.servers[1..] {
        wait_same_executed(source, replica);
    }
    set.succeeds(&["failover", "enable", "--after", "1s"]);
    let mut operator = Operator::of(&set.scratch, &set.cluster.nodes[0], source.version());
    operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
    (set, operator, proxy)
}

fn channels(server: &Server) -> (usize, [String; 5], bool) {
    let query = if server.version().is_mariadb() {
        "SHOW ALL SLAVES STATUS".to_owned()
    } else {
        server.version().translate("SHOW REPLICA STATUS")
    };
    (
        server.rows::<mysql::Row>(&query).len(),
        CHANNEL.map(|column| replica_status(server, column)),
        replica_status(server, "Replica_IO_Running") == "No",
    )
}

pub(super) fn ids(server: &Server) -> Vec<u32> {
    server.rows("SELECT id FROM shop.items ORDER BY id")
}

pub(super) fn kill_source(set: &mut ReplicaSet) {
    set.cluster.wait_executed(&set.servers[0].executed());
    set.servers[0].kill();
}

pub(super) fn promote(server: &Server) {
    server.run_translated(&[
        "STOP REPLICA",
        "RESET REPLICA ALL",
        "SET GLOBAL read_only = OFF",
    ]);
}

/// Rehearses as the guide says, and follows the error's advice.
fn allow_second_channel(set: &ReplicaSet, operator: &Operator) {
    set.servers[1].run(&["STOP SLAVE IO_THREAD"]);
    set.servers[0].run(&["DELETE FROM shop.items"]);
    set.cluster.wait_executed(&set.servers[0].executed());
    let command = format!("replicas catch-up {}", address(&set.servers[1]));
    operator.run(&command).expect(1, "to TABLE");
    for replica in &set.servers[1..] {
        super::force(
            replica,
            &[
                "STOP SLAVE",
                "SET GLOBAL master_info_repository = 'TABLE', relay_log_info_repository = 'TABLE'",
                "START SLAVE",
            ],
        );
        wait_same_executed(&set.servers[0], replica);
    }
}

fn failover_loses_nothing(version: Version) {
    let (mut set, operator, proxy) = beside_a_tool("catch-up", version);
    let registered = set.servers[0].rows::<mysql::Row>(&version.translate("SHOW REPLICAS"));
    let node = set.cluster.nodes[0].port();
    let is_node = |row: &mysql::Row| row.get(2) == Some(node);
    let host = registered.into_iter().find(is_node).map(|row| row.get(1));
    assert_eq!(host, Some(Some("127.0.0.1".to_owned())));

    if set.servers[1].version() == Version::V5_7 {
        allow_second_channel(&set, &operator);
    }

    // One replica receives nothing more, and the other only the start of a transaction.
    set.servers[1].run_translated(&["STOP REPLICA IO_THREAD"]);
    proxy.set_rate(100_000);
    let before = proxy.forwarded();
    let rows = Vec::from_iter((100..400).map(|id| format!("({id}, REPEAT('x', 20000))")));
    set.servers[0].run(&[
        &format!("INSERT INTO shop.items VALUES {}", rows.join(", ")),
        "INSERT INTO shop.items VALUES (2, 'milk')",
    ]);
    wait::until("a part has arrived", || {
        (proxy.forwarded() > before + 100_000).then_some(())
    });
    proxy.set(Mode::Closed);
    let expected = ids(&set.servers[0]);
    kill_source(&mut set);

    let replicas = [&set.servers[1], &set.servers[2]];
    let before = replicas.map(channels);
    let command = format!("replicas catch-up {}", replicas.map(address).join(","));
    operator.run(&command).expect(0, "by 2 transaction(s)");
    assert_eq!(replicas.map(ids), [expected.clone(), expected]);
    assert_eq!(replicas.map(channels), before);
    operator.run(&command).expect(0, "was up to date");

    promote(replicas[0]);
    replicas[0].run(&["INSERT INTO shop.items VALUES (3, 'rice')"]);
    set.wait_source(1);
    set.cluster.wait_executed(&replicas[0].executed());
}

#[test]
fn failover_by_another_tool_loses_nothing_after_a_catch_up() {
    failover_loses_nothing(Version::V8_4);
}

#[test]
fn slow_failover_by_another_tool_loses_nothing_on_other_versions() {
    for version in [
        Version::V5_7,
        Version::V8_0,
        Version::Maria10_11,
        Version::Maria11_8,
    ] {
        failover_loses_nothing(version);
    }
}

#[test]
fn slow_channels_are_put_back_after_an_error_the_time_limit_and_a_signal() {
    let (set, operator, proxy) = beside_a_tool("catch-up-fails", Version::V8_4);
    let [source, first, second] = [0, 1, 2].map(|at| &set.servers[at]);
    first.run(&["STOP REPLICA IO_THREAD"]);
    proxy.set(Mode::Closed);
    source.run(&["INSERT INTO shop.items VALUES (2, 'milk')"]);
    set.cluster.wait_executed(&source.executed());
    let before = [first, second].map(channels);
    let command = format!("replicas catch-up {}", address(first));

    let nowhere = format!("{command} --node 127.0.0.1:{}", proxy.port());
    operator
        .run(&format!("{nowhere} --timeout 1s"))
        .expect(1, "is still missing");
    assert_eq!(channels(first), before[0]);

    let log = operator.directory().join("log");
    let mut running = Process::start("catch-up", operator.command(&nowhere), &log);
    wait::until("it has its channel", || {
        (channels(first).0 == 2).then_some(())
    });
    assert_eq!(running.terminate().code(), Some(1));
    assert_eq!(channels(first), before[0]);

    super::tamper(first, &["INSERT INTO shop.items VALUES (2, 'other')"]);
    operator
        .run(&format!(
            "{command},{} --node 127.0.0.1:{} --node 127.0.0.1:{}",
            address(second),
            proxy.port(),
            set.cluster.nodes[0].port()
        ))
        .expect(1, "could not apply")
        .expect(1, "1 of 2");
    assert_eq!([first, second].map(channels), before);
    assert_same_data(source, second);

    first.run(&[
        "STOP REPLICA",
        "CHANGE REPLICATION SOURCE TO SOURCE_DELAY = 3600",
    ]);
    operator.run(&command).expect(1, "replication delay");
    assert_eq!(replica_status(first, "Replica_IO_Running"), "No");
}

#[test]
fn slow_server_that_was_promoted_too_early_is_named_and_not_erased() {
    let (mut set, operator, proxy) = beside_a_tool("promoted-early", Version::V8_4);
    set.servers[1].run(&["STOP REPLICA IO_THREAD"]);
    proxy.set(Mode::Closed);
    set.servers[0].run(&["INSERT INTO shop.items VALUES (2, 'milk')"]);
    let executed = set.servers[0].executed();
    let subtract = format!("SELECT GTID_SUBTRACT('{executed}', @@gtid_executed)");
    let missing: String = set.servers[1].row(&subtract).expect("a set");
    kill_source(&mut set);
    let promoted = &set.servers[1];
    promote(promoted);
    let mut application = promoted.connect();
    let insert = "INSERT INTO shop.items VALUES (3, 'rice')";
    application.query_drop(insert).expect("it is writable");

    let replica = &set.servers[2];
    replica.run(&["STOP REPLICA"]);
    follow(replica, &[promoted.port()]);
    wait_same_executed(promoted, replica);

    set.wait_alert("promoted-too-early", &missing);
    operator
        .run(&format!("replicas catch-up {},", address(replica)))
        .expect(1, "add --force");
    assert_eq!(ids(replica), [1, 3]);
    let changes = format!(
        "changes --until latest --after '{}'",
        promoted.executed().replace('\n', "")
    );
    operator.run(&changes).expect(0, "milk");
    let assert_is_not_errant = || {
        let status = set.status().expect("a status");
        assert!(alerts_in(&status).all(|(name, _)| name != "candidate-diverged"));
        let text = set.succeeds(&["candidates"]);
        assert!(
            !text.contains("errant") && !text.contains("rebuild"),
            "{text}"
        );
    };
    assert_is_not_errant();
    let catch_up = format!("replicas catch-up {}", address(promoted));
    operator.run(&catch_up).expect(1, "add --force");
    operator
        .run(&format!("{catch_up} --force"))
        .expect(0, "by 1");
    assert_eq!(ids(promoted), [1, 2, 3]);

    // By its GTIDs, it could have empty transactions instead.
    set.wait_alert("promoted-too-early", "empty transactions");
    assert_is_not_errant();
    let set_source = format!("source set --host {} --user {REPL}", address(promoted));
    operator.run(&set_source).expect(1, &missing);
    let (webhook, _) = crate::sinks::webhook::listen(Default::default());
    operator
        .run(&format!("sinks add copy --url http://{webhook}/"))
        .expect(0, "");
    operator.run(&format!("{set_source} --force")).expect(0, "");
    set.wait_source(1);
    set.wait_alert("source-differs", &missing);
    set.wait_alert("sink-stale", "copy");
    set.wait_cleared(&["promoted-too-early"]);
}

#[test]
fn slow_source_that_returns_after_an_early_promotion_is_not_the_writer() {
    let (mut set, _operator, proxy) = beside_a_tool("catch-up-return", Version::V8_4);
    set.servers[1].run(&["STOP REPLICA"]);
    proxy.set(Mode::Closed);
    set.servers[0].run(&["INSERT INTO shop.items VALUES (2, 'milk')"]);
    kill_source(&mut set);
    promote(&set.servers[1]);
    set.servers[1].run(&["INSERT INTO shop.items VALUES (3, 'rice')"]);
    set.wait_alert("promoted-too-early", &set.address(1));

    set.servers[0].resume();
    set.wait_alert("multiple-writable-servers", "has the newer writes");
    let path = format!("/writer/{}", set.address(0));
    assert_eq!(set.cluster.nodes[0].call("GET", &path, "").code, 503);
}

#[test]
fn slow_mariadb_replica_of_a_server_that_was_promoted_too_early_is_not_called_up_to_date() {
    let (mut set, operator, proxy) = beside_a_tool("catch-up-late", Version::Maria11_8);
    set.servers[1].run(&["STOP SLAVE"]);
    proxy.set(Mode::Closed);
    set.servers[0].run(&["INSERT INTO shop.items VALUES (2, 'milk')"]);
    kill_source(&mut set);
    let [promoted, replica] = [1, 2].map(|at| &set.servers[at]);
    promote(promoted);
    promoted.run(&["INSERT INTO shop.items VALUES (3, 'rice')"]);
    replica.run(&["STOP SLAVE"]);
    follow(replica, &[promoted.port()]);
    wait::until("it has the new row", || {
        (ids(replica) == [1, 3]).then_some(())
    });
    for server in [promoted, replica] {
        operator
            .run(&format!("replicas catch-up {}", address(server)))
            .expect(1, "from after a promotion");
    }
    set.wait_alert("promoted-too-early", &address(promoted));
}
