//! Tests TLS connections to real sources and from real clients.

use kingbus_harness::check::{assert_same_data, replica_status, wait_same_executed};
use kingbus_harness::eavesdrop::{contains_text, record_traffic};
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::REPL;
use kingbus_harness::mysqld::Version::V8_0;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::side_by_side::{command, output};
use kingbus_harness::wait;
use serde_json::json;

/// A marker that appears only in the binlog.
const MARKER: &str = "nobody else is to read this";

#[test]
fn source_that_requires_tls_is_replicated_without_plaintext() {
    // The 5.7 build has no TLS 1.2.
    let versions = Versions::all(V8_0).source_min(V8_0);
    let scratch = Scratch::new("tls-source");
    let source = versions.start_source(&scratch, &["--require-secure-transport=ON"]);
    let cluster = Cluster::start(&scratch, 1);
    let (port, seen) = record_traffic(source.port());
    source.run(&[
        "SET sql_log_bin = 0",
        "CREATE USER tls@'%' IDENTIFIED BY 'a long password' REQUIRE SSL",
        "GRANT REPLICATION SLAVE ON *.* TO tls@'%'",
        "SET sql_log_bin = 1",
        "CREATE DATABASE d",
        "CREATE TABLE d.t (v TEXT)",
        &format!("INSERT INTO d.t VALUES ('{MARKER}')"),
    ]);
    cluster.put_source(&json!({
        "host": "127.0.0.1", "port": port, "user": "tls", "password": "a long password"
    }));
    cluster.wait_executed(&source.executed());
    let status = cluster.nodes[0].status().expect("a status");
    assert_eq!(status["source"]["encrypted"], true, "{status}");
    assert!(!contains_text(&seen, MARKER) && !contains_text(&seen, "a long password"));

    // Verification of the source's certificate.
    let own = source.directory().join("data/ca.pem");
    let foreign = cluster.nodes[0].data().join("ca.pem");
    for (ca, mode, error) in [
        (&own, "verify_ca", None),
        (&foreign, "verify_ca", Some("not issued by a CA")),
        (&own, "verify_identity", Some("certificate")),
    ] {
        let ca = std::fs::read_to_string(ca).expect("an authority");
        let settings = json!({
            "host": "127.0.0.1", "port": source.port(), "user": "tls", "password": "a long password",
            "ssl_ca": ca, "ssl_mode": mode,
        });
        let response = cluster.nodes[0].call("PUT", "/source", &settings.to_string());
        assert_eq!(
            response.code,
            if error.is_some() { 409 } else { 200 },
            "{response:?}"
        );
        assert!(
            response
                .body
                .to_string()
                .contains(error.unwrap_or_default()),
            "{response:?}"
        );
        cluster.wait_source("streaming");
    }
}

#[test]
fn replicas_and_clients_verify_a_node_with_the_cluster_ca() {
    // The 5.7 build has no TLS 1.2.
    let versions = Versions::all(V8_0).source_min(V8_0);
    let scratch = Scratch::new("tls-replica");
    let source = versions.start_source(&scratch, &[]);
    let mut cluster = Cluster::start(&scratch, 3);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (v LONGTEXT)",
        &format!("INSERT INTO d.t VALUES ('{MARKER}'), (REPEAT('x', 3000000))"),
    ]);

    let ca = cluster.nodes[0].data().join("ca.pem");
    let (port, seen) = record_traffic(cluster.ports()[0]);
    let replica = versions.start_replica(&scratch, "replica", &[]);
    let follow = |port: u16| {
        replica.run(&[
            "STOP REPLICA",
            &format!(
                "CHANGE REPLICATION SOURCE TO SOURCE_HOST='127.0.0.1', SOURCE_PORT={port}, \
                 SOURCE_USER='{REPL}', SOURCE_PASSWORD='{REPL}', SOURCE_AUTO_POSITION=1, \
                 SOURCE_SSL=1, SOURCE_SSL_CA='{}', SOURCE_SSL_VERIFY_SERVER_CERT=1, \
                 SOURCE_CONNECT_RETRY=1, SOURCE_RETRY_COUNT=100",
                ca.display()
            ),
            "START REPLICA",
        ]);
    };
    follow(port);
    wait_same_executed(&source, &replica);
    assert!(!contains_text(&seen, MARKER) && !contains_text(&seen, "xxxxxxxx"));

    // The same CA signs every node's certificate.
    cluster.nodes[0].kill();
    follow(cluster.ports()[1]);
    source.run(&["INSERT INTO d.t VALUES ('from another node')"]);
    wait_same_executed(&source, &replica);
    assert_same_data(&source, &replica);

    let identity = [
        "--ssl-mode=VERIFY_IDENTITY",
        &format!("--ssl-ca={}", ca.display()),
    ];
    let asks = ["-e", "SHOW STATUS LIKE 'Ssl_cipher'"];
    let told = output(
        cluster.ports()[1],
        "mysql",
        &[&identity[..], &asks].concat(),
    );
    assert!(told.contains("TLS_"), "{told}");

    // Verification against another server's CA fails.
    let other = source.directory().join("data/ca.pem");
    let identity = [
        "--ssl-mode=VERIFY_CA",
        &format!("--ssl-ca={}", other.display()),
    ];
    let refused = command(
        cluster.ports()[1],
        "mysql",
        &[&identity[..], &asks].concat(),
    )
    .output();
    assert!(!refused.expect("mysql").status.success());
    wait::until("the replica has no error", || {
        let error = replica_status(&replica, "Last_IO_Error");
        error.is_empty().then_some(())
    });
}

#[test]
fn slow_expiring_certificate_of_the_source_raises_an_alert_until_it_is_renewed() {
    let scratch = Scratch::new("tls-expiry");
    let directory = scratch.directory("certificates");
    let openssl = |arguments: &str| {
        let mut command = std::process::Command::new("openssl");
        let ended = command
            .args(arguments.split(' '))
            .current_dir(&directory)
            .output();
        assert!(ended.expect("openssl runs").status.success(), "{arguments}");
    };
    let request = "req -x509 -nodes -newkey rsa:2048";
    openssl(&format!(
        "{request} -days 900 -subj /CN=ca -keyout ca.key -out ca.pem"
    ));
    let issue = |days: u32| {
        openssl(&format!(
            "{request} -days {days} -subj /CN=db -CA ca.pem -CAkey ca.key -keyout cert.key -out cert.pem \
             -addext basicConstraints=CA:FALSE"
        ))
    };
    issue(5);
    let flags = [("ca", "ca.pem"), ("cert", "cert.pem"), ("key", "cert.key")]
        .map(|(option, file)| format!("--ssl-{option}={}", directory.join(file).display()));
    let versions = Versions::all(V8_0).source_min(V8_0);
    let source = versions.start_source(&scratch, &flags.each_ref().map(String::as_str));
    let cluster = Cluster::start(&scratch, 1);
    let ca = std::fs::read_to_string(directory.join("ca.pem")).expect("a CA");
    cluster.put_source(&json!({
        "host": "127.0.0.1", "port": source.port(), "user": REPL, "password": REPL, "ssl_ca": ca,
    }));
    let node = &cluster.nodes[0];
    node.wait_output(&["status"], "its certificate expires on");

    issue(90);
    source.run(&["ALTER INSTANCE RELOAD TLS"]);
    wait::until("the alert clears", || {
        let alerts = node.alerts()?;
        (alerts
            .iter()
            .all(|(name, _)| name != "certificate-expiring"))
        .then_some(())
    });
}
