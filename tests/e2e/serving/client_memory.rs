//! Tests that a node with default settings stays below 1 GiB and keeps serving while clients abuse
//! all of its connection slots.

use std::io::Write;
use std::net::TcpStream;

use kingbus_harness::dump::Dump;
use kingbus_harness::http;
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::Server;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};
use kingbus_protocol::packet::write_packet;
use rustix::process::{Resource, getrlimit, setrlimit};

/// All connection slots of the MySQL port but a few, for the well-behaved client.
const CLIENTS: usize = 990;
const READERS: usize = 256;

fn metric(node: &Node, name: &str) -> f64 {
    let page = http::request(node.admin(), "GET", "/metrics", "").expect("metrics");
    let name = format!("kingbus_{name} ");
    let value = page.body.lines().find_map(|line| line.strip_prefix(&name));
    value.expect(&name).parse().expect("a number")
}

/// Opens change streams that are never read.
fn stalled_readers(node: &Node, count: usize, after: &str) -> Vec<TcpStream> {
    let open = |_| {
        let mut stream = TcpStream::connect(("127.0.0.1", node.admin())).expect("a connection");
        let request = format!("GET /v1/changes?after={after} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("sent");
        stream.peek(&mut [0]).expect("a response");
        stream
    };
    (0..count).map(open).collect()
}

/// Logs in clients that send these bytes and read nothing.
fn stalled_clients(node: &Node, count: usize, bytes: &[u8]) -> Vec<Dump> {
    let open = |_| {
        let mut client = Dump::idle(node.port());
        // The node may refuse the rest.
        let _ = client.send_raw(bytes);
        client
    };
    (0..count).map(open).collect()
}

/// Starts dumps over TLS that are never read.
fn stalled_dumps(node: &Node, count: usize) -> Vec<Dump> {
    let start = |nth| Dump::start_encrypted(node.port(), 100 + nth as u32, "");
    (0..count).map(start).collect()
}

fn query(sql: &str) -> Vec<u8> {
    let mut packet = Vec::new();
    write_packet(&mut packet, &mut 0, &[b"\x03", sql.as_bytes()].concat());
    packet
}

/// Checks the node under a load, then ends the load and checks that all of it is released.
fn survives<T>(node: &mut Node, what: &str, load: T) {
    wait::throughout("probes are answered", seconds(3), || {
        let probe = http::request(node.admin(), "GET", "/readyz", "");
        probe.is_ok_and(|response| response.code == 200)
    });
    Dump::start(node.port(), 7, "").read_begin();
    let peak_mib = node.process().resident_bytes_peak() >> 20;
    let mib = node.process().resident_bytes() >> 20;
    eprintln!("{what}: {mib} MiB resident, peak so far {peak_mib} MiB");
    assert!(peak_mib < 1024, "{what}: {peak_mib} MiB");
    drop(load);
    wait::until("the load is released", || {
        let held = ["client_memory_used_bytes", "change_streams", "connections"];
        held.iter()
            .all(|name| metric(node, name) == 0.0)
            .then_some(())
    });
}

#[test]
fn slow_abuse_of_every_connection_slot_stays_below_1_gib() {
    let mut files = getrlimit(Resource::Nofile);
    files.current = files.maximum;
    setrlimit(Resource::Nofile, files).expect("the hard limit");
    let scratch = Scratch::new("client-memory");
    let mut cluster = Cluster::start(&scratch, 1);
    let source = Server::start(&scratch, "source", &[]);
    cluster.follow(source.port(), "earliest");
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (v LONGTEXT)"]);
    let before_small_rows = source.executed();
    let insert = format!("INSERT INTO d.t VALUES ('{}')", "x".repeat(20_000));
    let mut statements = vec!["SET binlog_rows_query_log_events = ON", "BEGIN"];
    statements.extend([&*insert; 800].into_iter().chain(["COMMIT"]));
    source.run(&statements);
    let before_large_row = source.executed();
    source.run(&["INSERT INTO d.t VALUES (REPEAT('x', 30000000))"]);
    cluster.wait_executed(&source.executed());
    let node = &mut cluster.nodes[0];

    let load = stalled_readers(node, READERS, &before_small_rows);
    survives(node, "stalled readers, rows of 20 kB", load);

    let load = stalled_readers(node, READERS, &before_large_row);
    wait::until("memory is denied", || {
        (metric(node, "client_memory_denials_total") > 0.0).then_some(())
    });
    survives(node, "stalled readers, a row of 30 MB", load);

    let load = stalled_clients(node, CLIENTS, &query("SHOW BINLOG EVENTS"));
    survives(node, "unread SHOW BINLOG EVENTS", load);

    let unfinished = [&[0, 0, 0xf4, 0, 0x1e][..], &vec![0; 0xf3_0000]].concat();
    let load = stalled_clients(node, CLIENTS, &unfinished);
    survives(node, "unfinished dump requests of 16 MB", load);

    let never = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1";
    let wait = query(&format!("SELECT WAIT_FOR_EXECUTED_GTID_SET('{never}')"));
    let load = stalled_clients(node, CLIENTS, &wait);
    survives(node, "WAIT_FOR_EXECUTED_GTID_SET", load);

    let load = stalled_dumps(node, CLIENTS);
    survives(node, "stalled dumps over TLS", load);

    let load = (
        stalled_dumps(node, CLIENTS / 4),
        stalled_readers(node, READERS / 2, &before_small_rows),
        stalled_readers(node, READERS / 2, &before_large_row),
        stalled_clients(node, CLIENTS / 4, &query("SHOW BINLOG EVENTS")),
        stalled_clients(node, CLIENTS / 4, &unfinished),
        stalled_clients(node, CLIENTS / 4, &wait),
    );
    survives(node, "all of these at once", load);

    let mut upload = TcpStream::connect(("127.0.0.1", node.admin())).expect("a connection");
    let head = "PUT /source HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: 5000000\r\n\r\n";
    upload.write_all(head.as_bytes()).expect("sent");
    let response = std::io::read_to_string(upload).expect("a response");
    assert!(response.starts_with("HTTP/1.1 413") && response.contains("\"invalid_request\""));
}
