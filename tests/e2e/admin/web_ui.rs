//! Tests the web UI in a real browser. The steps in the browser are in `tests/web`.

use std::collections::VecDeque;
use std::fs;
use std::time::Duration;

use kingbus_harness::check::follow;
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::process::Process;
use kingbus_harness::replica_set::{Clients, Layout, ReplicaSet, Workload};
use kingbus_harness::side_by_side::{SideBySide, command};
use kingbus_harness::{browser, ports};
use serde_json::{Value, json};

use crate::sinks::webhook::listen;

/// Markup that is also valid as the name of an account, a consumer and a table.
const HOSTILE: &str = "<img>";
const PASSWORD: &str = "of this test";

const ADMIN_TOKEN: &str = "the admin token of this test";
const MONITOR_TOKEN: &str = "the monitoring token of this test";

fn put(node: &Node, path: &str, body: &Value) {
    let response = node.call("PUT", path, &body.to_string());
    assert_eq!(response.code, 200, "{path}: {response:?}");
}

#[test]
fn every_page_works_and_shows_hostile_names_as_text() {
    let statements = [
        "CREATE DATABASE d",
        "CREATE TABLE d.notes (id INT PRIMARY KEY, t TEXT)",
        r"INSERT INTO d.notes VALUES (1, CONCAT('C:\\temp', REPEAT('x', 300), ' '))",
        "UPDATE d.notes SET t = TRIM(t)",
        &format!("CREATE TABLE d.`{HOSTILE}` (id BIGINT UNSIGNED PRIMARY KEY, t TEXT)"),
        &format!("INSERT INTO d.`{HOSTILE}` VALUES (18446744073709551615, '{HOSTILE}\u{202e}')"),
    ];
    let flags = ["--binlog-row-metadata=FULL"];
    let both = SideBySide::start("web-ui", Versions::DEFAULT, &flags, &statements);
    let node = &both.cluster.nodes[0];
    let user = json!({ "name": HOSTILE, "password": PASSWORD, "rights": ["replicate", "admin"] })
        .to_string();
    let created = node.call("POST", "/v1/users", &user);
    assert_eq!(created.code, 200, "{created:?}");
    put(node, "/v1/consumers/%3Cimg%3E", &json!({ "scn": 1 }));
    let directory = both.scratch.directory("reader");
    let (user, password) = (
        format!("--user={HOSTILE}"),
        format!("--password={PASSWORD}"),
    );
    let create = "--execute=CREATE USER cdc IDENTIFIED BY 'a secret'";
    let created = command(both.node(), "mysql", &[&user, &password, create]).output();
    let created = created.expect("mysql");
    assert!(created.status.success(), "{created:?}");
    let arguments: [&str; 7] = [
        &user,
        &password,
        &format!("--result-file={}/", directory.display()),
        "--read-from-remote-server",
        "--stop-never",
        "--raw",
        "binlog.000001",
    ];
    let reader = command(both.node(), "mysqlbinlog", &arguments);
    let _reader = Process::start("mysqlbinlog", reader, &directory.join("log"));

    let gtid = both.source.executed().replace(":1-", ":");
    let (_listener, port) = ports::listen();
    let webhook = format!("http://127.0.0.1:{port}");
    let facts = json!({ "hostile": HOSTILE, "gtid": gtid, "webhook": webhook });
    browser::play("hostileNames", node.admin(), &facts);
}

#[test]
fn slow_operator_runs_a_cluster_through_a_switchover_a_failover_and_an_outage() {
    let layout = Layout {
        nodes: 3,
        servers: 3,
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("web-ui-operator", layout);
    let flags = ["--report-host=reports.example.com", "--report-port=3306"];
    let replica = layout
        .versions
        .start_replica(&set.scratch, "replica", &flags);
    let leader = set.cluster.leader();
    let (shown, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let mut ports = set.cluster.ports();
    ports.swap(0, other);
    follow(&replica, &ports);
    for server in &set.servers {
        server.run(&["SET GLOBAL binlog_row_metadata = FULL"]);
    }
    let release = set.scratch.path().join("release");
    prepare_for_production(&mut set, &release.display().to_string());
    let ports: Vec<u16> = (0..3).map(|at| set.port(at)).collect();
    let _clients = Clients::start(&ports, Workload::Oltp, Duration::from_millis(200));

    let port = set.cluster.nodes[shown].admin();
    let mut facts = json!({
        "admin": ADMIN_TOKEN, "monitor": MONITOR_TOKEN, "release": release,
        "source": set.address(0), "candidates": [set.address(1), set.address(2)],
        "replica": "reports.example.com:3306", "follower": other + 1,
    });
    browser::play("healthy", port, &facts);
    browser::play("readOnly", port, &facts);
    browser::play("overview", port, &facts);
    browser::play("commitWait", set.cluster.nodes[leader].admin(), &facts);

    set.servers[2].run(&["SET GLOBAL offline_mode = ON"]);
    browser::play("actions", port, &facts);
    assert_eq!(set.writable(), [1]);

    set.servers[2].run(&["SET GLOBAL offline_mode = OFF"]);
    set.servers[1].kill();
    facts["source"] = json!(set.address(1));
    browser::play("failover", port, &facts);
    assert_eq!(set.writable().len(), 1);

    let (webhook, _) = listen(VecDeque::new());
    let node = &mut set.cluster.nodes[shown];
    node.token = Some(ADMIN_TOKEN.to_owned());
    node.eventually(&[
        "sinks",
        "add",
        "search",
        "--url",
        &format!("http://{webhook}/"),
    ]);
    node.wait_output(&["sinks"], "running");
    set.cluster.nodes[leader].kill();
    set.cluster.nodes[other].kill();
    browser::play("noQuorum", port, &facts);
}

/// Configures everything that the pages show. Tokens come last, because the harness sends none.
fn prepare_for_production(set: &mut ReplicaSet, release: &str) {
    let archive = set.scratch.directory("archive").display().to_string();
    let sections = format!(
        "[hooks]\nfence = true\n\
         command = 'while [ $KINGBUS_EVENT = fence ] && [ ! -e {release} ]; do sleep 0.2; done'\n\
         [archive]\nurl = '{archive}'\nupload_interval = '5s'"
    );
    set.reconfigure("", &sections);
    let node = &set.cluster.nodes[0];
    set.servers[0].run(&[
        "FLUSH BINARY LOGS",
        "CREATE DATABASE reports",
        "FLUSH BINARY LOGS",
    ]);
    set.cluster.wait_executed(&set.servers[0].executed());
    set.cluster.purge("binlog.000002");
    let scn = node.status().expect("a status")["scn"].clone();
    put(node, "/v1/consumers/search-index", &json!({ "scn": scn }));
    put(node, "/v1/retention", &json!({ "seconds": 604_800 }));
    let policy = json!({ "after_ms": 5_000, "promotes": true });
    put(node, "/v1/source/failover", &policy);
    (1..3).for_each(|at| set.wait_ready(at));

    for node in &set.cluster.nodes {
        let tokens =
            format!("[admin]\ntoken = '{ADMIN_TOKEN}'\nmonitor_token = '{MONITOR_TOKEN}'\n");
        let text = fs::read_to_string(node.config()).expect("a configuration");
        fs::write(node.config(), text.replace("[admin]\n", &tokens)).expect("written");
    }
    set.reconfigure("", "");
}
