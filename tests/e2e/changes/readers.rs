//! Tests access control for change stream readers, and that stalled readers do not affect others.

use std::fs;
use std::io::{Read as _, Write};
use std::net::TcpStream;

use kingbus_harness::cdc::Stage;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::topology::Topology;
use kingbus_harness::{http, wait};
use serde_json::Value;

use super::types::FLAGS;
use super::{changes, rows};

#[test]
fn token_of_a_reader_shows_its_tables_and_nothing_else() {
    let mut stage = Topology::new("rights", 1, FLAGS);
    stage.source.run(&[
        "CREATE DATABASE shop",
        "USE shop",
        "CREATE TABLE orders (v TEXT, secret TEXT)",
        "CREATE TABLE secret (v TEXT)",
        "CREATE USER secret",
        "INSERT INTO orders VALUES ('open', 'x')",
        "INSERT INTO secret VALUES ('x')",
        "SET binlog_format = STATEMENT",
        "USE mysql",
        "UPDATE shop.orders, shop.secret SET orders.v = 'y'",
        "DROP TABLE shop.secret, shop.orders",
    ]);
    let nothing = changes(
        &stage,
        0,
        &[
            "--after",
            "earliest",
            "--tables",
            "Shop.orders",
            "--skip-errors",
        ],
    );
    assert!(
        nothing.last().expect("a heartbeat")["text"]
            .to_string()
            .contains("no table has matched")
    );

    let node = &mut stage.cluster.nodes[0];
    let replay = ["changes", "--after", "earliest", "--until", "latest"];
    let (text, is_done) = node.command(&replay, None);
    assert!(!is_done && text.contains("without row events"), "{text}");
    let admin = "[admin]\ntoken = 'all'\nreaders = [{ name = 'cache', token = 'own', tables = 'shop.o*', \
                 exclude_columns = '*.*.secret' }]";
    let text = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), text.replace("[admin]", admin)).expect("written");
    node.process().hang_up();
    let ask = |request: &str, body: &str| {
        http::request_with(node.admin(), request, &["Authorization: Bearer own"], body)
            .expect("an answer")
    };
    wait::until("the token takes effect", || {
        (ask("GET /status", "").code == 403).then_some(())
    });
    let lines = ask("GET /v1/changes?after=earliest&until=latest", "").body;
    assert!(
        lines.contains("open") && !lines.contains("secret"),
        "{lines}"
    );
    assert!(lines.contains(r#""op":"statement""#), "{lines}");
    assert_eq!(
        lines.matches(r#""table":"orders","op":"ddl""#).count(),
        2,
        "{lines}"
    );
    assert_eq!(ask("GET /v1/changes?tables=shop.secret", "").code, 403);
    assert_eq!(ask("PUT /v1/consumers/cache", r#"{"scn":1}"#).code, 200);
    assert_eq!(ask("DELETE /v1/consumers/archive", "").code, 403);

    let mut stream = TcpStream::connect(("127.0.0.1", node.admin())).expect("it listens");
    let request =
        "GET /v1/changes HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer own\r\n\r\n";
    stream.write_all(request.as_bytes()).expect("sent");
    let mut status = [0; 12];
    stream.read_exact(&mut status).expect("a response");
    assert_eq!(&status, b"HTTP/1.1 200");
    let narrower = admin.replace("*.*.secret", "*.*.secret,*.*.v");
    fs::write(node.config(), text.replace("[admin]", &narrower)).expect("written");
    node.process().hang_up();
    stream.set_nonblocking(true).expect("it is open");
    wait::until("the stream is disconnected", || {
        matches!(stream.read(&mut [0; 4096]), Ok(0)).then_some(())
    });
}

#[test]
fn slow_token_that_names_the_copy_of_a_hidden_table_is_refused() {
    let mut stage = Stage::start("hidden-copy", 1, Versions::all(Version::V8_4), &[]);
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.orders (id INT KEY)",
        "CREATE TABLE d.cards (id INT KEY, number TEXT)",
        "CREATE TABLE d.old LIKE d.cards",
    ]);
    let node = &mut stage.cluster.nodes[0];
    let admin = "[admin]\ntoken = 'all'\nreaders = [{ name = 'r', token = 'own', tables = 'd.*,!d.cards' }]";
    let text = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), text.replace("[admin]", admin)).expect("written");
    node.process().hang_up();
    let code = |table: &str| {
        let request = format!("GET /v1/changes?tables={table}&until=latest");
        let response =
            http::request_with(node.admin(), &request, &["Authorization: Bearer own"], "");
        response.expect("a response").code
    };
    wait::until("the copy is hidden", || {
        (code("d.old") == 403).then_some(())
    });
    assert_eq!(code("d.orders"), 200);
}

#[test]
fn masked_and_unlisted_columns_stay_hidden_in_every_response_after_renames() {
    let mut stage = Stage::start(
        "masks",
        1,
        Versions::all(Version::V8_4),
        &["--loose-binlog-row-value-options=PARTIAL_JSON"],
    );
    stage.run(&[
"CREATE DATABASE d", "USE d",
        "CREATE TABLE t (id INT KEY, m_enum ENUM('secret'), m_json JSON, m_null INT, m_price DECIMAL(5, 2), \
         m_time TIMESTAMP(3) NULL, m_bytes BINARY(4), m_float FLOAT, secret TEXT)",
"CREATE TABLE keyed (m_id CHAR(6) KEY)", "INSERT INTO keyed VALUES ('secret')",
"ALTER TABLE t CHANGE m_enum open_enum ENUM('secret'), CHANGE secret open_text TEXT, RENAME u",
"INSERT INTO u VALUES (1, 1, JSON_ARRAY('secret', REPEAT('x', 99)), NULL, 1, NOW(), 1, .1, 'secret')",
"UPDATE u SET m_json = JSON_SET(m_json, '$[1]', 'secret')",
]);
    let node = &mut stage.cluster.nodes[0];
    let admin = "[admin]\ntoken = 'all'\nreaders = [{ name = 'cache', token = 'own', tables = 'd.*', \
                 include_columns = 'd.t.id,d.t.m_*,d.t.open_*', mask_columns = 'd.*.m_*', mask_key = 'k' }]";
    let text = fs::read_to_string(node.config()).expect("a configuration");
    fs::write(node.config(), text.replace("[admin]", admin)).expect("written");
    node.process().hang_up();
    let get = |path: &str| {
        http::request_with(
            node.admin(),
            &format!("GET {path}"),
            &["Authorization: Bearer own"],
            "",
        )
        .expect("a response")
    };
    wait::until("the token takes effect", || {
        (get("/status").code == 403).then_some(())
    });
    let body = |path: &str| {
        let body = get(path).body;
        assert!(
            body.contains("open_enum") && !body.contains("secret") && !body.contains("open_text"),
            "{path}: {body}"
        );
        body
    };
    let last_row = |path: &str| {
        let lines: Vec<Value> = body(path).lines().flat_map(serde_json::from_str).collect();
        lines
            .iter()
            .rev()
            .find_map(|line| line.get("after"))
            .expect("a row")
            .clone()
    };
    let logged = last_row("/v1/changes?after=earliest&until=latest");
    assert!(logged["m_null"].is_null() && logged["m_json"].is_string());
    assert_eq!(
        last_row("/v1/changes?snapshot=true&tables=d.u&until=latest"),
        logged
    );
    body("/v1/schema");
    body("/v1/row-history?table=d.u&key=1");
    let refused = get("/v1/changes?snapshot=true&tables=d.keyed&until=latest").body;
    assert!(refused.contains("is masked"), "{refused}");

    stage.source.run(&[
        "SET sql_log_bin = 0",
        "ALTER TABLE d.u CHANGE m_json open_json JSON",
        "ALTER TABLE d.keyed CHANGE m_id id CHAR(6)",
    ]);
    let request = "GET /v1/changes?snapshot=true&tables=d.u&until=latest";
    let aborted = http::request_raw(node.admin(), request, &["Authorization: Bearer own"], "");
    let refused = String::from_utf8(aborted.expect("a response")).expect("text");
    assert!(refused.contains("bypassed the binlog"), "{refused}");
    let token = stage.scratch.path().join("token");
    let token_file = token.to_str().expect("a path");
    fs::write(&token, "all").expect("written");
    let reveal = "--reveal=d.u.*,d.keyed.m_id";
    node.succeeds(&["schema", "snapshot", reveal, "--token-file", token_file]);
    let renamed = last_row("/v1/changes?snapshot=true&tables=d.u&until=latest");
    assert_eq!(renamed["open_json"], logged["m_json"]);
    fs::write(&token, "own").expect("written");
    let command = "changes --snapshot --tables d.keyed --until latest --token-file";
    let mut arguments: Vec<_> = command.split(' ').collect();
    arguments.push(token_file);
    node.refuses(&arguments, "is masked");
}

#[test]
fn slow_stalled_readers_do_not_block_others() {
    let mut stage = Topology::new("stalled", 1, FLAGS);
    stage.replica.stop();
    stage.source.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (v LONGTEXT)",
        "CREATE TABLE d.last (v INT)",
    ]);
    stage
        .source
        .run(&["INSERT INTO d.t VALUES (REPEAT('x', 500000))"; 160]);
    // A few kilobytes of binlog, with 80 MB of rows.
    stage.source.run(&[
        "SET binlog_transaction_compression = ON",
        "DELETE FROM d.t",
        "INSERT INTO d.last VALUES (1)",
    ]);
    stage.cluster.wait_executed(&stage.source.executed());
    let port = stage.cluster.nodes[0].admin();
    let stalled = (0..48).map(|nth| 3 * nth).chain([163; 12]).map(|after| {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).expect("a connection");
        write!(
            stream,
            "GET /v1/changes?after={after} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n"
        )
        .expect("sent");
        stream.peek(&mut [0]).expect("an answer");
        stream
    });
    let _stalled: Vec<TcpStream> = stalled.collect();
    assert_eq!(
        rows(&changes(
            &stage,
            0,
            &["--after", "earliest", "--tables", "d.last"]
        ))
        .len(),
        1
    );
    let mib = stage.cluster.nodes[0].process().resident_bytes_peak() >> 20;
    assert!(mib < 600, "{mib} MiB");
}
