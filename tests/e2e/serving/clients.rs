//! Tests how a node responds to clients other than well-behaved replicas.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use kingbus_harness::check::{assert_same_data, follow, wait_same_executed};
use kingbus_harness::dump::Dump;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Server;
use kingbus_harness::mysqld::Version::V8_0;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{binaries, http, wait};

/// Runs statements on one `mysql` client connection, continuing after errors. Returns all output.
fn sql(node: &Node, password: &str, statements: &str) -> String {
    let mut child = Command::new(binaries::mysql_tool("mysql"))
        .args([
            "--no-defaults",
            "--host=127.0.0.1",
            "--user=repl",
            "--get-server-public-key",
        ])
        .args(["--force", "--batch", "--skip-column-names"])
        .arg(format!("--password={password}"))
        .arg(format!("--port={}", node.port()))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap_or_else(|e| panic!("cannot run mysql: {e}"));
    // The client does not read its input if login fails.
    let _ = child
        .stdin
        .take()
        .expect("a pipe")
        .write_all(statements.as_bytes());
    let output = child.wait_with_output().expect("what mysql prints");
    let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
    text.push_str(&String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn errant_gtids_are_reported_and_other_clients_get_clear_errors() {
    let versions = Versions::all(V8_0);
    let stage = Topology::start("clients", 1, versions, &[]);
    let node = &stage.cluster.nodes[0];
    stage
        .source
        .run(&["CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY)"]);
    wait_same_executed(&stage.source, &stage.replica);

    // Unknown statements return errors, and the connection stays open.
    let text = sql(
        node,
        "repl",
        "SELECT @@server_id;\nDROP TABLE d.t;\nnonsense;\nSELECT 1;\n",
    );
    assert!(text.contains("33070") && text.contains("ERROR"), "{text}");
    assert!(
        text.lines().any(|line| line == "1"),
        "the connection did not stay: {text}"
    );
    let text = sql(node, "wrong", "SELECT 1;\n");
    assert!(
        text.contains("1045") && text.contains("Access denied"),
        "{text}"
    );

    // A replica with an errant GTID.
    let errant = versions.start_replica(&stage.scratch, "errant", &[]);
    errant.run(&["CREATE DATABASE its_own"]);
    let own = format!("{}:1", errant.uuid());
    follow(&errant, &[node.port()]);
    wait::until("the status lists the errant GTID", || {
        let status = node.status()?;
        let replicas = status["replicas"].as_array()?;
        replicas
            .iter()
            .any(|replica| replica["ahead"] == own.as_str())
            .then_some(())
    });
    stage.source.run(&["INSERT INTO d.t VALUES (1)"]);
    wait_same_executed(&stage.source, &errant);
    let rows: Option<u64> = errant.row("SELECT COUNT(*) FROM d.t");
    assert_eq!(rows, Some(1));

    // Admin API requests made without the CLI.
    let healthy = http::request(node.admin(), "GET", "/healthz", "").expect("an answer");
    assert_eq!(healthy.code, 200, "{healthy:?}");
    for (method, path, body, code) in [
        ("GET", "/nothing", "", 404),
        ("PUT", "/source", "not json", 400),
        ("PUT", "/source", "{\"host\": \"x\"}", 400),
        (
            "PUT",
            "/source",
            "{\"host\": \"x\", \"user\": \"u\", \"password\": \"p\", \"start\": \"soon\"}",
            400,
        ),
    ] {
        let answer = http::request(node.admin(), method, path, body).expect("an answer");
        // Valid JSON with the wrong structure may get a different status code.
        assert!(
            answer.code == code || (code == 400 && answer.code == 422),
            "{path}: {answer:?}"
        );
    }
    wait_same_executed(&stage.source, &stage.replica);
    assert_same_data(&stage.source, &stage.replica);
}

/// A client that never logs in cannot hold a connection slot, however long it keeps sending.
#[test]
fn unauthenticated_connection_times_out() {
    let stage = Topology::new("no-login", 1, &[]);
    let mut stranger =
        TcpStream::connect(("127.0.0.1", stage.cluster.nodes[0].port())).expect("taken");
    let pause = Duration::from_millis(500);
    stranger.set_read_timeout(Some(pause)).expect("an option");
    wait::until("the client is disconnected", || {
        // Send the header of a long packet, then its payload one byte at a time.
        let sent = stranger.write_all(&[0xff]);
        let mut bytes = [0; 256];
        match (sent, stranger.read(&mut bytes)) {
            (Ok(()), Ok(1..)) => None,
            (Ok(()), Err(error)) if error.kind() == ErrorKind::WouldBlock => None,
            (Ok(()), Ok(0) | Err(_)) | (Err(_), _) => Some(()),
        }
    });
}

#[test]
fn connection_over_the_limit_gets_an_error() {
    let scratch = Scratch::new("too-many");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let config = cluster.nodes[0].config();
    let text = fs::read_to_string(&config).expect("a configuration");
    let text = text.replace("[replicas]", "[replicas]\nconnections_max = 1");
    fs::write(&config, text).expect("a configuration");
    cluster.bootstrap();
    let source = Server::start(&scratch, "source", &[]);
    cluster.follow(source.port(), "earliest");
    cluster.wait_serving();
    let node = &cluster.nodes[0];
    // Unauthenticated connections do not count toward the limit.
    let _stranger = TcpStream::connect(("127.0.0.1", node.port())).expect("taken");
    let _first = Dump::start(node.port(), 99, "");
    let text = sql(node, "repl", "SELECT 1;\n");
    assert!(
        text.contains("1040") && text.contains("Too many connections"),
        "{text}"
    );
}
