//! Tests that the source's password and its encrypted binlog stay protected.

use std::fs;
use std::time::Duration;

use kingbus_harness::check::{follow, replica_status};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::replica_set::{Layout, ReplicaSet};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait;

fn wait_error(node: &Node, part: &str) -> String {
    wait::until(part, || {
        node.text("/source/error")
            .filter(|text| text.contains(part))
    })
}

fn wait_alert(node: &Node, name: &str, is_raised: bool) {
    wait::until(name, || {
        let has = node.alerts()?.iter().any(|alert| alert.0 == name);
        (has == is_raised).then_some(())
    });
}

/// Restarts a server without its certificates, so that it generates a new CA.
fn replace_ca(server: &mut Server) {
    server.stop();
    let files = fs::read_dir(server.directory().join("data")).expect("it has data");
    for file in files.map(|entry| entry.expect("an entry").path()) {
        if file.extension().is_some_and(|extension| extension == "pem") {
            fs::remove_file(file).expect("removed");
        }
    }
    server.resume();
}

/// Runs the command that an error ends with.
fn follow_advice(node: &Node, error: &str) {
    let (_, advice) = error.rsplit_once("`kingbus ").expect("a command");
    let (command, _) = advice.split_once('`').expect("its end");
    node.succeeds(&Vec::from_iter(command.split(' ')));
}

fn set_source(node: &Node, source: &Server, more: &[&str]) -> (String, bool) {
    let address = format!("127.0.0.1:{}", source.port());
    let set = ["source", "set", "--host", &address, "--user", REPL];
    node.command(&[&set, more].concat(), Some(REPL))
}

#[test]
fn password_is_withheld_from_another_ca_until_that_is_accepted() {
    let scratch = Scratch::new("other-ca");
    let mut source = Server::start_version(&scratch, "source", Version::V8_4, &[]);
    let mut cluster = Cluster::start(&scratch, 1);
    cluster.follow(source.port(), "earliest");
    cluster.wait_source("streaming");

    replace_ca(&mut source);
    cluster.nodes[0].stop();
    cluster.nodes[0].start();
    let node = &cluster.nodes[0];
    let error = wait_error(node, "the password was not sent");
    wait_alert(node, "server-unverified", true);

    let address = format!("127.0.0.1:{}", source.port());
    node.refuses(
        &["source", "accept-ca", &address, &"0".repeat(64)],
        "sends another CA",
    );
    follow_advice(node, &error);
    cluster.wait_source("streaming");
    wait_alert(node, "server-unverified", false);
}

#[test]
fn slow_candidate_with_another_ca_gets_no_password_and_is_promoted_only_once_that_is_accepted() {
    let layout = Layout {
        versions: Versions::all(Version::V8_4),
        ..Layout::PAIR
    };
    let mut set = ReplicaSet::start("candidate-ca", layout);
    set.succeeds(&["failover", "enable", "--after", "1s", "--promote"]);
    set.wait_ready(1);
    replace_ca(&mut set.servers[1]);
    let alert = set.wait_alert("server-unverified", "accept-ca");

    let mut operator = Operator::of(&set.scratch, &set.cluster.nodes[0], Version::V8_4);
    operator.export("KINGBUS_MYSQL_PASSWORD", "the administrator's");
    let compare = format!("replicas attach {} --dry-run", set.address(1));
    operator
        .run(&compare)
        .expect(1, "another CA than the recorded one");

    set.servers[0].kill();
    wait::throughout("no promotion", Duration::from_secs(6), || {
        set.servers[1].is_read_only()
    });
    follow_advice(&set.cluster.nodes[0], &alert);
    set.wait_source(1);
}

#[test]
fn slow_new_source_without_a_ca_is_refused_although_its_login_is_cached() {
    let scratch = Scratch::new("no-ca");
    let mut source = Server::start_version(&scratch, "source", Version::V8_4, &[]);
    source.stop();
    source.set_flags(&["--ssl-cert=server-cert.pem", "--ssl-key=server-key.pem"]);
    source.resume();
    source.cache_password();
    let cluster = Cluster::start(&scratch, 1);
    let (output, is_done) = set_source(&cluster.nodes[0], &source, &[]);
    assert!(!is_done && output.contains("once it restarts"), "{output}");
    assert!(set_source(&cluster.nodes[0], &source, &["--get-public-key"]).1);
    cluster.wait_source("streaming");
}

#[test]
fn slow_encrypted_mariadb_binlog_is_served_at_its_own_positions() {
    for version in [Version::Maria10_11, Version::Maria11_8] {
        let scratch = Scratch::new("encrypted-mariadb");
        let keys = scratch.path().join("keys");
        fs::write(&keys, format!("1;{}\n", "ab".repeat(32))).expect("written");
        let keys = format!("--file-key-management-filename={}", keys.display());
        let flags = [
            "--plugin-load-add=file_key_management",
            &keys,
            "--encrypt-binlog",
        ];
        let source = Server::start_version(&scratch, "source", version, &flags);
        source.run(&[
            "CREATE DATABASE d",
            "CREATE TABLE d.t (a TEXT)",
            "FLUSH BINARY LOGS",
        ]);
        let mut cluster = Cluster::start(&scratch, 1);
        let (output, is_done) = set_source(&cluster.nodes[0], &source, &[]);
        assert!(!is_done && output.contains("disk_encrypted"), "{output}");

        cluster.nodes[0].configure("disk_encrypted = true");
        cluster.nodes[0].reload();
        // It starts in the middle of a file, whose header 11.4 and later do not send.
        let fill = "INSERT INTO d.t VALUES (REPEAT('x', 9000))";
        source.run(&[fill; 20]);
        cluster.follow(source.port(), "now");
        cluster.wait_source("streaming");
        let replica = Server::start_version(&scratch, "replica", version, &[]);
        replica.run(&[
            "SET sql_log_bin = 0",
            "CREATE DATABASE d",
            "CREATE TABLE d.t (a TEXT)",
            &format!(
                "SET GLOBAL gtid_slave_pos = '{}'",
                source
                    .row::<String>("SELECT @@gtid_binlog_pos")
                    .expect("a row")
            ),
        ]);
        follow(&replica, &[cluster.nodes[0].port()]);
        for statement in [fill, "FLUSH BINARY LOGS", fill] {
            source.run(&[statement, fill]);
            cluster.wait_executed(&source.executed());
            cluster.nodes[0].kill();
            cluster.nodes[0].start();
        }
        source.run(&[fill]);
        let (file, position) = source.binlog_end();
        wait::until("the replica is at the source's position", || {
            let place = ["Relay_Master_Log_File", "Exec_Master_Log_Pos"]
                .map(|name| replica_status(&replica, name));
            (place == [file.clone(), position.to_string()]).then_some(())
        });
        assert_eq!(replica.row("SELECT COUNT(*) FROM d.t"), Some(6));
    }
}

#[test]
fn slow_encrypted_binlog_needs_an_encrypted_disk() {
    let scratch = Scratch::new("encrypted-binlog");
    let keyring = format!("--keyring-file-data={}/keyring", scratch.path().display());
    let flags = [
        "--early-plugin-load=keyring_file.so",
        &keyring,
        "--binlog-encryption=ON",
    ];
    let source = Server::start_version(&scratch, "source", Version::V8_0, &flags);
    let mut cluster = Cluster::start(&scratch, 1);
    let (output, is_done) = set_source(&cluster.nodes[0], &source, &[]);
    assert!(!is_done && output.contains("disk_encrypted"), "{output}");
    set_source(&cluster.nodes[0], &source, &["--force"]);
    wait_error(&cluster.nodes[0], "disk_encrypted");

    // It is also refused in place of a source without encryption.
    let mut plain = Server::start_version(&scratch, "plain", Version::V8_0, &[]);
    cluster.follow(plain.port(), "earliest");
    wait::until("a binlog file", || cluster.nodes[0].text("/first_file"));
    plain.stop();
    wait_error(&cluster.nodes[0], &plain.port().to_string());
    set_source(&cluster.nodes[0], &source, &["--force"]);
    wait_error(&cluster.nodes[0], "disk_encrypted");
    let without = fs::read_to_string(cluster.nodes[0].config()).expect("a configuration");

    cluster.nodes[0].configure("disk_encrypted = true");
    cluster.nodes[0].reload();
    source.run(&["CREATE DATABASE first"]);
    cluster.wait_executed(&source.executed());

    // A running stream is not stopped.
    cluster.nodes[0].stop();
    fs::write(cluster.nodes[0].config(), without).expect("written");
    cluster.nodes[0].start();
    source.run(&["CREATE DATABASE second_"]);
    cluster.wait_executed(&source.executed());
    wait_alert(&cluster.nodes[0], "insecure-config", true);
}
