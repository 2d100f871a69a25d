//! Tests `kingbus settings`, and the copy of the settings in the archive.

use std::collections::VecDeque;
use std::fs;

use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::{Operator, Outcome};
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;
use mysql::{Conn, OptsBuilder};
use serde_json::json;

use crate::sinks::webhook::listen;

const PASSWORD: &str = "password_env = 'PASSWORD'";

fn apply(operator: &Operator, text: &str, options: &str) -> Outcome {
    fs::write(operator.directory().join("settings.toml"), text).expect("written");
    operator.run(&format!("settings apply settings.toml {options}"))
}

fn export(operator: &Operator) -> String {
    operator
        .run("settings export")
        .expect(0, "[streams.default]")
        .output
}

fn can_log_in(port: u16, user: &str, password: &str) -> bool {
    let options = OptsBuilder::new()
        .ip_or_hostname(Some("127.0.0.1"))
        .tcp_port(port)
        .user(Some(user))
        .pass(Some(password))
        .prefer_socket(false);
    Conn::new(options).is_ok()
}

#[test]
fn file_outlasts_a_switchover_and_the_archive_restores_it() {
    settings_are_applied_and_restored(Version::V8_4);
}

#[test]
fn slow_file_works_on_mariadb() {
    settings_are_applied_and_restored(Version::Maria10_11);
}

fn settings_are_applied_and_restored(version: Version) {
    let versions = Versions::all(version);
    let mut set = ReplicaSet::start(
        "settings",
        Layout {
            versions,
            ..Layout::PAIR
        },
    );
    let key = set.scratch.path().join("key");
    fs::write(&key, "ab".repeat(32)).expect("written");
    let archive = format!(
        "url = '{}'\nkey_file = '{}'\nupload_interval = '1s'\n",
        set.scratch.directory("archive").display(),
        key.display()
    );
    set.cluster.nodes[0].archive(&archive);
    set.cluster.nodes[0].reload();
    set.servers[0].run(&[
        "GRANT SELECT ON *.* TO repl",
        "CREATE TABLE shop.notes (note VARCHAR(20) PRIMARY KEY)",
    ]);
    let (webhook, receiver) = listen(VecDeque::new());
    let mut operator = Operator::of(&set.scratch, &set.cluster.nodes[0], version);
    operator.export("PASSWORD", REPL);
    fs::write(operator.directory().join("secret"), "hunter2\n").expect("written");
    let sink_keys =
        format!("url = 'http://{webhook}/hunter2'\nsecret_file = 'secret'\nstart = 'latest'");
    let additions = format!(
        "[streams.default.failover]\nafter = '1min'\npromote = true\n\
         [streams.default.retention]\nage = '7d'\n\
         [streams.default.users.cdc]\npassword_file = 'secret'\n\
         [streams.default.query_server]\nserver = 'source'\nuser = '{REPL}'\n{PASSWORD}\n\
         [streams.default.sinks.notes]\ntables = 'shop.notes'\n{sink_keys}\n"
    );

    // Neither a dry run nor a file with one mistake changes anything.
    let before = export(&operator);
    apply(&operator, &additions, "--dry-run").expect(0, "+ streams.default.sinks.notes");
    apply(&operator, &additions.replace("start = 'latest'", ""), "").expect(1, "line 12: ");
    let wrong = format!(
        "{additions}[streams.default.servers.'{}']\npassword_file = 'secret'\n",
        set.address(0)
    );
    apply(&operator, &wrong, "").expect(1, "line 17: ");
    assert_eq!(export(&operator), before);

    let applied = apply(&operator, &additions, "").expect(0, "Applied 5 changes");
    apply(&operator, &additions, "").expect(0, "Nothing to change");
    assert!(can_log_in(set.cluster.nodes[0].port(), "cdc", "hunter2"));
    let saved = export(&operator);
    assert!(
        ![&saved, &applied.output, &applied.errors]
            .iter()
            .any(|text| text.contains("hunter2"))
    );

    set.wait_ready(1);
    operator
        .run("switchover --attach-old-source")
        .expect(0, "The source is now");
    assert_eq!(export(&operator), saved);
    let stale = format!("--prune --source {}", set.address(0));
    apply(&operator, &saved, &stale).expect(0, "Nothing to change");
    assert_eq!(set.source_index(), 1);

    // Every node is lost.
    wait::until("the archive has the settings and the binlog", || {
        let has_binlog = operator.run("archive").output.contains(".0000");
        (has_binlog && operator.run("archive settings").output == saved).then_some(())
    });
    set.cluster.nodes[0].kill();
    let elsewhere = Scratch::new("settings-recovered");
    let mut cluster = Cluster::prepare(&elsewhere, 1, false);
    cluster.nodes[0].archive(&archive);
    operator.export(
        "KINGBUS_CONFIG",
        &cluster.nodes[0].config().to_string_lossy(),
    );
    let imported = operator
        .run("import --archive")
        .expect(0, "kingbus archive settings");
    let advice = imported.output.rsplit('`').nth(1).expect("a command");
    cluster.bootstrap();
    let archived = || {
        operator
            .run(advice.trim_start_matches("kingbus "))
            .expect(0, "[streams")
            .output
    };
    assert_eq!(archived(), saved);
    apply(&operator, &archived(), "").expect(1, "password: missing");
    let edited = archived()
        .replace(
            "users.cdc]\n# password is set",
            "users.cdc]\npassword_file = 'secret'",
        )
        .replace("# password is set", PASSWORD)
        .replace("# url is set", &sink_keys);
    apply(&operator, &edited, "").expect(1, "--source");
    let forgotten = edited.replace("# secret is set", "# headers is set");
    let source = format!("--source {}", set.address(1));
    apply(&operator, &forgotten, &source).expect(1, "headers: missing");
    apply(&operator, &edited, &source).expect(0, "Applied");
    assert_eq!(export(&operator), saved);
    set.servers[1].run(&["INSERT INTO shop.notes VALUES ('recovered')"]);
    wait::until("the sink delivers", || {
        let receiver = receiver.lock().expect("no panic");
        receiver.accepted.contains("recovered").then_some(())
    });

    // Removals need an answer, spare the source, and leave the older copy in the archive.
    apply(&operator, "[streams.default]", "").expect(0, "--prune removes it");
    apply(&operator, "[streams.default]", "--prune").expect(1, "add --yes");
    assert_eq!(export(&operator), saved);
    apply(&operator, "[streams.default]", "--prune --yes")
        .expect(0, "the current source is never removed");
    let pruned = export(&operator);
    assert!(
        pruned.contains(&set.address(1)) && !pruned.contains(&set.address(0)),
        "{pruned}"
    );
    assert!(!can_log_in(cluster.nodes[0].port(), "cdc", "hunter2"));
    wait::until("the archive has the new settings", || {
        (operator.run("archive settings").output == pruned).then_some(())
    });
    assert_eq!(archived(), saved);
}

#[test]
fn file_creates_and_changes_streams_on_other_nodes_and_deletes_none() {
    let scratch = Scratch::new("settings-streams");
    let cluster = Cluster::start(&scratch, 3);
    let node = &cluster.nodes[0];
    let _elsewhere = node.add_scripted("elsewhere", json!({ "nodes": [2] }));
    node.wait_streams();
    let source = Server::start_version(&scratch, "source", Version::V8_4, &[]);
    let address = format!("127.0.0.1:{}", source.port());
    let mut operator = Operator::of(&scratch, node, Version::V8_4);
    operator.export("PASSWORD", REPL);
    let text = format!(
        "[streams.elsewhere]\nquota = '5GB'\n[streams.elsewhere.users.cdc]\n{PASSWORD}\n\
         [streams.new]\nquota = '1GB'\n[streams.new.servers.'{address}']\nuser = '{REPL}'\n{PASSWORD}\n"
    );
    apply(&operator, &text, "").expect(1, "line 7: ");
    apply(
        &operator,
        "[streams.new.retention]\nage = '7d'",
        "--dry-run",
    )
    .expect(1, "there is no stream 'new'");
    let mistyped = "[streams.new]\nquota = '5GB'";
    apply(&operator, mistyped, "--dry-run").expect(0, "creates the stream 'new' without a server");
    apply(&operator, mistyped, "").expect(1, "add --yes");
    assert!(node.wait_streams().stream("new").is_none());
    apply(&operator, &text, &format!("--source {address}")).expect(0, "Applied 4 changes");
    source.run(&["CREATE DATABASE shop"]);
    node.wait_stream_executed("new", &source.executed());
    assert!(can_log_in(cluster.nodes[1].port(), "cdc@elsewhere", REPL));
    let all = node.wait_streams();
    assert_eq!(
        all.stream("elsewhere").and_then(|one| one.quota_bytes),
        Some(5_000_000_000)
    );

    let saved = export(&operator);
    assert!(
        saved.contains("[streams.elsewhere.users.cdc]") && saved.contains("copies = 1"),
        "{saved}"
    );
    let result = apply(&operator, &saved, "--prune --json").expect(0, "Nothing to change");
    assert_eq!(result.json()["changes"], json!([]));
    apply(&operator, "[streams.default]", "--prune --yes").expect(0, "a stream is never deleted");
    assert_eq!(export(&operator), saved);

    apply(&operator, "[streams.spare]\ncopies = 1", "--yes").expect(0, "Applied 1 change");
    assert!(export(&operator).contains("[streams.spare]"));
}
