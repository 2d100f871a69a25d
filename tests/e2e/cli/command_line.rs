//! Tests the conventions that all commands share: `--json`, table headers and the choice of a node.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::process::Command;
use std::thread;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::{REPL, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{binaries, http, ports, wait};
use serde_json::{Deserializer, Value, json};

#[test]
fn every_command_prints_one_json_document() {
    let stage = Topology::new("command-line", 1, &[]);
    let (source, node) = (&stage.source, &stage.cluster.nodes[0]);
    source.run(&[
        "GRANT REFERENCES ON *.* TO repl",
        "CREATE DATABASE d",
        "FLUSH BINARY LOGS",
        "CREATE TABLE d.t (a INT PRIMARY KEY)",
    ]);
    stage.cluster.wait_executed(&source.executed());

    let stdout = |line: &str| {
        let output = Command::new(binaries::kingbus())
            .args(line.split(' '))
            .env("KINGBUS_ADMIN", format!("127.0.0.1:{}", node.admin()))
            .env("KINGBUS_SOURCE_PASSWORD", REPL)
            .output()
            .expect("kingbus runs");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{line}: {errors}");
        String::from_utf8(output.stdout).expect("text")
    };
    let run = |line: &str| -> Value {
        let text = stdout(&format!("{line} --json"));
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{line}: {error}\n{text}"))
    };

    node.eventually(&["status", "--check"]);
    assert_eq!(run("status --check"), json!([]));
    assert_eq!(run("health")["serving"], true);
    assert_eq!(run("leader")["leader"], 1);
    assert_eq!(run("leader transfer 1")["leader"], 1);
    assert_eq!(run("upgrade check")["order"], json!([1]));
    assert_eq!(run("verify")["problems"], json!([]));
    assert_eq!(
        run(&format!("check-config {}", node.config().display()))["node"],
        1
    );
    let directory = stage.scratch.directory("dump");
    assert_eq!(
        run(&format!("dump --output-dir {}", directory.display()))["files"][1],
        "binlog.000002"
    );
    assert!(run("restore-point scn:2")["executed"].is_string());
    assert_eq!(
        run("purge --before binlog.000002 --dry-run")["dry_run"],
        true
    );
    // The replica pins the file until it has received it.
    let output = node.eventually(&["purge", "--before", "binlog.000002", "--json"]);
    let purged = Deserializer::from_str(&output).into_iter::<Value>().next();
    let purged = purged.and_then(Result::ok).expect(&output);
    assert_eq!(purged["first_file"], "binlog.000002");
    assert_eq!(run("retention set --age 7d")["seconds"], 7 * 86_400);
    assert_eq!(run("consumers set cache scn:3")["scn"], 3);
    assert!(run("users add cdc --privileges replicate")["password"].is_string());
    let second = format!("localhost:{}", source.port());
    for line in [
        &format!(
            "source test --host 127.0.0.1 --port {} --user {REPL}",
            source.port()
        ),
        &format!("candidates add {second} --user {REPL}"),
        &format!("candidates remove {second}"),
        "failover enable --after 1h",
        "failover disable",
        "schema snapshot",
        "users set-password cdc",
    ] {
        assert!(run(line)["message"].is_string(), "{line}");
    }

    // A noun without a verb is listed, under a header.
    for (noun, header) in [
        ("members", "NODE"),
        ("users", "USER"),
        ("binlogs", "FILE"),
        ("consumers", "CONSUMER"),
        ("replicas", "NODE"),
        ("schema", "TABLE"),
    ] {
        assert!(stdout(noun).starts_with(header), "{noun}");
        assert!(run(noun).is_array(), "{noun}");
    }
    for noun in ["source", "candidates", "failover", "retention"] {
        assert!(run(noun).is_object(), "{noun}");
    }
    for line in [
        "schema remove",
        "users remove cdc",
        "retention unset",
        "source pause",
        "source unset",
    ] {
        assert!(run(line)["message"].is_string(), "{line}");
    }
    let response = http::request(node.admin(), "GET", "/v1/alerts", "").expect("a response");
    assert_eq!(response.code, 200);
}

#[test]
fn command_that_needs_a_leader_fails_without_quorum_and_is_recorded_once() {
    let scratch = Scratch::new("no-leader");
    let mut cluster = Cluster::prepare(&scratch, 3, false);
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    node.eventually(&["status"]);
    let (text, succeeded) = node.command(&["leader", "transfer"], None);
    assert!(!succeeded && text.contains("no leader"), "{text}");
    let events = wait::until("the refusal is in the timeline", || {
        let text = node.eventually(&["events", "--kind", "operator", "--json"]);
        serde_json::from_str::<Vec<Value>>(&text)
            .ok()
            .filter(|events| !events.is_empty())
    });
    assert_eq!(events.len(), 1, "{events:?}");
}

#[test]
fn file_as_data_directory_and_placeholder_secret_are_reported() {
    let scratch = Scratch::new("unfinished-configuration");
    let file = scratch.directory("etc").join("kingbus.toml");
    for data in [file.clone(), file.join("data")] {
        let text = format!(
            "data = '{}'\n[replicas]\nlisten = '127.0.0.1:0'\nuser = 'u'\npassword = 'change me'",
            data.display()
        );
        std::fs::write(&file, text).expect("written");
        let errors = |args: &[&str]| {
            let mut command = Command::new(binaries::kingbus());
            let output = command
                .args(args)
                .arg(&file)
                .output()
                .expect("kingbus runs");
            assert!(!output.status.success(), "{args:?}");
            String::from_utf8_lossy(&output.stderr).into_owned()
        };
        let checked = errors(&["check-config"]);
        assert!(
            checked.contains("kingbus.toml is not a directory"),
            "{checked}"
        );
        assert!(
            checked.contains("replicas.password still has the value"),
            "{checked}"
        );
        let served = errors(&["serve", "--config"]);
        assert!(
            served.contains("must be able to write to the directory"),
            "{served}"
        );
    }
}

#[test]
fn failure_has_its_code_in_json_and_keeps_its_exit_code() {
    let scratch = Scratch::new("json-errors");
    let cluster = Cluster::start(&scratch, 1);
    let operator = Operator::of(&scratch, &cluster.nodes[0], Version::V8_4);
    let nobody = format!("--admin 127.0.0.1:{}", ports::free());
    for (line, exit_code, code) in [
        ("sinks show none".to_owned(), 1, "not_found"),
        ("purge".to_owned(), 2, "invalid_request"),
        (format!("members {nobody}"), 1, "unavailable"),
        (format!("status --check {nobody}"), 2, "unavailable"),
    ] {
        let outcome = operator
            .run(&format!("{line} --json"))
            .expect(exit_code, "");
        let error = outcome.json();
        assert_eq!(error["code"], code, "{line}");
        assert!(
            outcome
                .errors
                .contains(error["error"].as_str().expect("a text").trim_end())
        );
    }
}

#[test]
fn command_uses_a_node_that_responds_and_never_repeats_a_change_at_another() {
    let scratch = Scratch::new("several-nodes");
    let cluster = Cluster::start(&scratch, 1);
    let node = &cluster.nodes[0];
    let operator = Operator::of(&scratch, node, Version::V8_4);
    let alive = format!("127.0.0.1:{}", node.admin());
    let list = format!("--admin 127.0.0.1:{},{alive}", ports::free());
    operator
        .run(&format!("retention set --age 7d {list}"))
        .expect(0, &format!("Using the node at {alive}"));
    let status = operator
        .run(&format!("status {list}"))
        .expect(0, "age 7 days")
        .output;
    let names = status
        .lines()
        .take(4)
        .filter_map(|line| line.split(' ').next());
    assert_eq!(
        Vec::from_iter(names),
        ["source", "commits", "failover", "restore"]
    );
    operator
        .run(&format!("members rejoin {list}"))
        .expect(1, "about one node");

    // This one reports a leader, and then drops the connection that carries the change.
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let failing = listener.local_addr().expect("an address");
    let status = node.call("GET", "/status", "").body;
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            if head
                .first()
                .is_some_and(|line| line.starts_with("GET /status"))
            {
                let _ = write!(
                    client,
                    "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{status}"
                );
            }
        }
    });
    let line = format!("row-index set shop.* --json --admin {failing} --admin {alive}");
    let outcome = operator.run(&line).expect(1, "may still take effect");
    assert_eq!(outcome.json()["code"], "timeout");
    assert!(
        !operator
            .run("settings export")
            .expect(0, "")
            .output
            .contains("row_index")
    );
}
