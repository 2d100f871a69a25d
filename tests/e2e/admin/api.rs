//! Tests the admin API: `/v1` matches its OpenAPI description on any node, and scripts for kingbus
//! 0.8 still work.

use std::fs;

use kingbus_harness::kingbus::{Cluster, Node, is_try_again};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::REPL;
use kingbus_harness::mysqld::Version::V5_7;
use kingbus_harness::scratch::Scratch;
use kingbus_harness::topology::Topology;
use kingbus_harness::{http, ports, wait};
use serde_json::{Value, json};

fn get(node: &Node, path: &str) -> Value {
    let answer = node.call("GET", path, "");
    assert_eq!(answer.code, 200, "{path}: {answer:?}");
    serde_json::from_str(&answer.body).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Runs an operation, again if it fails with a request to try again, and returns its result.
fn done(node: &Node, path: &str, body: &Value) -> Value {
    wait::until("the operation is accepted", || {
        Some(operation(node, path, body)).filter(|ended| !is_try_again(ended))
    })
}

fn operation(node: &Node, path: &str, body: &Value) -> Value {
    let begun = node.call("POST", path, &body.to_string());
    assert_eq!(begun.code, 202, "{path}: {begun:?}");
    let begun: Value = serde_json::from_str(&begun.body).expect("JSON");
    let at = format!("/v1/operations/{}", begun["id"].as_str().expect("a name"));
    wait::until("it is over", || {
        let now = get(node, &at);
        (now["state"] != "running").then_some(now)
    })
}

/// Returns the mismatches between the value at `path` and its schema, including undescribed and
/// missing fields.
fn differences(all: &Value, schema: &Value, value: &Value, path: &str) -> Vec<String> {
    if let Some(to) = schema["$ref"].as_str() {
        let to = all.pointer(&to[1..]).unwrap_or_else(|| panic!("no {to}"));
        return differences(all, to, value, path);
    }
    if let Some(any) = schema["anyOf"].as_array().or(schema["oneOf"].as_array()) {
        let each = any.iter().map(|one| differences(all, one, value, path));
        return each.min_by_key(Vec::len).unwrap_or_default();
    }
    if schema.get("const").is_some_and(|only| only != value) {
        return vec![format!("{path} is {value}")];
    }
    let has_type = |name: &Value| match name.as_str() {
        Some("string") => value.is_string(),
        Some("integer") => value.is_u64(),
        Some("boolean") => value.is_boolean(),
        Some("null") => value.is_null(),
        Some("array") => value.is_array(),
        Some("object") => value.is_object(),
        other => panic!("{path} is to be {other:?}"),
    };
    let is_right = match &schema["type"] {
        Value::Array(names) => names.iter().any(has_type),
        name => has_type(name),
    };
    if !is_right {
        return vec![format!("{path} is {value}, not {}", schema["type"])];
    }
    let mut found = Vec::new();
    for (at, item) in value.as_array().into_iter().flatten().enumerate() {
        found.extend(differences(
            all,
            &schema["items"],
            item,
            &format!("{path}[{at}]"),
        ));
    }
    let Some(properties) = schema["properties"].as_object() else {
        return found;
    };
    for (name, item) in value.as_object().into_iter().flatten() {
        match properties.get(name) {
            Some(property) => {
                found.extend(differences(all, property, item, &format!("{path}.{name}")))
            }
            None => found.push(format!("{path}.{name} is not described")),
        }
    }
    let required = schema["required"].as_array().into_iter().flatten();
    let missing = required
        .filter_map(Value::as_str)
        .filter(|name| value.get(name).is_none());
    found.extend(missing.map(|name| format!("{path}.{name} is missing")));
    found
}

#[test]
fn any_node_answers_as_described_and_does_what_only_the_leader_can() {
    let stage = Topology::new("api", 3, &[]);
    let source = &stage.source;
    source.run(&["CREATE DATABASE d", "CREATE TABLE d.t (a INT PRIMARY KEY)"]);
    for row in 0..3 {
        source.run(&[
            &format!("INSERT INTO d.t VALUES ({row})"),
            "FLUSH BINARY LOGS",
        ]);
    }
    let executed = source.executed();
    stage.cluster.wait_executed(&executed);

    let leader = stage.cluster.leader();
    let follower = &stage.cluster.nodes[(leader + 1) % 3];

    source.run(&["GRANT REFERENCES ON *.* TO repl"]);
    let (text, is_read) = follower.command(&["schema", "snapshot"], None);
    assert!(is_read, "{text}");
    source.run(&["INSERT INTO d.t VALUES (9)"]);
    stage.cluster.wait_executed(&source.executed());
    follower.eventually(&["schema", "show"]);
    let described = get(follower, "/v1/openapi.json");
    let paths = described["paths"].as_object().expect("paths").iter();
    let mut asked = 0;
    for (path, methods) in paths {
        let answer = &methods["get"]["responses"]["200"]["content"]["application/json"]["schema"];
        let needs_query = path.ends_with("/transaction") || path.ends_with("/restore-point");
        if answer.is_null() || path.contains('{') || needs_query {
            continue;
        }
        let query = match path.as_str() {
            "/v1/row-history" => "?table=d.t&key=9&as_of=latest".to_owned(),
            "/v1/schema/avro" => "?table=d.t".to_owned(),
            "/v1/undo" => format!("?target={}", source.executed().replace(":1-", ":")),
            _ => String::new(),
        };
        let differences = differences(
            &described,
            answer,
            &get(follower, &format!("{path}{query}")),
            path,
        );
        assert!(differences.is_empty(), "{differences:#?}");
        asked += 1;
    }
    assert!(asked > 9, "{asked}");

    // Every transaction is at the same position as on the source.
    let mut search_key = 0;
    for (file, ..) in source.rows::<(String, u64, String)>("SHOW BINARY LOGS") {
        type Event = (String, u64, String, u32, u64, String);
        let events = source.rows::<Event>(&format!("SHOW BINLOG EVENTS IN '{file}'"));
        for (_, position, _, _, _, info) in events {
            let Some((_, gtid)) = info.split_once("GTID_NEXT= '") else {
                continue;
            };
            let gtid = gtid.trim_end_matches('\'');
            let found = get(follower, &format!("/v1/transaction?gtid={gtid}"));
            assert_eq!(
                (&found["file"], &found["position"]),
                (&json!(file), &json!(position))
            );
            let committed = found["committed"].as_str().expect("a time");
            let by_time = get(follower, &format!("/v1/transaction?time={committed}"));
            assert_eq!(by_time["gtid"], gtid);
            let (text, ended_well) = follower.command(&["find", gtid], None);
            assert!(
                ended_well && text.contains(&format!("{file}:{position}")),
                "{text}"
            );
            search_key += 1;
        }
    }
    assert!(search_key >= 5, "{search_key}");
    let (text, found) = follower.command(&["find", "2099-01-01"], None);
    assert!(!found && text.contains("at or after that time"), "{text}");

    let purged = wait::until("the replica no longer needs the files", || {
        let ended = done(follower, "/v1/purge", &json!({ "to": "binlog.000003" }));
        (ended["code"] != "purge_blocked").then_some(ended)
    });
    assert_eq!(purged["state"], "done", "{purged}");
    wait::until("the follower has purged", || {
        let text = follower.eventually(&["binlogs"]);
        (!text.contains("binlog.000002") && text.contains("binlog.000003")).then_some(())
    });
    let leader = stage.cluster.leader();
    let (text, ended_well) = follower.command(&["leader", "transfer"], None);
    assert!(ended_well, "{text}");
    stage.cluster.leader_other_than(leader);
    let gone = done(follower, "/v1/members", &json!([{ "remove": 9 }]));
    assert_eq!(
        [&gone["state"], &gone["code"]],
        ["failed", "not_found"],
        "{gone}"
    );
}

#[test]
fn source_is_tested_before_it_is_configured() {
    let stage = Topology::new("api-source", 3, &[]);
    let port = stage.source.port().to_string();
    // A follower learns the state of the source only from the leader.
    let node = &stage.cluster.nodes[(stage.cluster.leader() + 1) % 3];
    let test = |password| {
        let arguments = [
            "source",
            "test",
            "--host",
            "127.0.0.1",
            "--port",
            &port,
            "--user",
            REPL,
        ];
        node.command(&arguments, Some(password))
    };
    let before = stage.source_connection();
    let (text, done) = test(REPL);
    assert!(done && text.contains("is usable"), "{text}");
    let (text, done) = test("wrong");
    assert!(!done && text.contains("refused the login"), "{text}");
    stage.assert_undisturbed(&before);

    let set = [
        "source",
        "set",
        "--host",
        "127.0.0.1",
        "--port",
        &port,
        "--user",
        REPL,
    ];
    let (text, done) = node.command(&[&set[..], &["--force"]].concat(), Some("wrong"));
    assert!(
        done && text.contains("Cannot replicate from the source"),
        "{text}"
    );
    let (text, done) = node.command(&set, Some(REPL));
    assert!(
        done && text.contains("Replicating from the source"),
        "{text}"
    );
    for (what, state) in [("pause", "paused"), ("resume", "streaming")] {
        let (text, done) = node.command(&["source", what], None);
        assert!(done, "{text}");
        stage.cluster.wait_source(state);
    }
}

#[test]
fn kingbus_0_8_scripts_still_work() {
    let versions = Versions::all(V5_7);
    let scratch = Scratch::new("api-08");
    let mut cluster = Cluster::prepare(&scratch, 1, false);
    let (port, config) = (ports::free(), cluster.nodes[0].config());
    let text = fs::read_to_string(&config).expect("a configuration");
    let line = format!("[admin]\nlisten_08 = \"127.0.0.1:{port}\"\n");
    fs::write(&config, text.replace("[admin]\n", &line)).expect("written");
    cluster.bootstrap();
    let source = versions.start_source(&scratch, &[]);
    let ask = |method, path, body: Value| {
        let answer = http::request(port, method, path, &body.to_string()).expect("an answer");
        let body: Value = serde_json::from_str(&answer.body).expect("JSON");
        (answer.code, body)
    };
    let start = |password: &str| {
        let body = json!({
            "syncer_id": 7, "syncer_uuid": "", "mysql_addr": format!("127.0.0.1:{}", source.port()),
            "mysql_user": REPL, "mysql_password": password, "semi_sync": true,
        });
        ask("PUT", "/binlog/syncer/start", body)
    };
    let (code, answer) = start("wrong");
    assert_eq!(code, 500);
    assert!(
        answer["message"]
            .as_str()
            .is_some_and(|text| text.contains("login")),
        "{answer}"
    );
    let warning = "\"syncer_id\" was ignored: the cluster uses its own, from [identity]";
    let success = json!({ "message": "success", "data": 0, "warnings": [warning] });
    assert_eq!(start(REPL), (200, success));
    let (_, status) = ask("GET", "/binlog/syncer/status", Value::Null);
    assert_eq!(status["data"]["status"], "running");
    assert_eq!(status["data"]["mysql_password"], "******");
    let (_, members) = ask("GET", "/cluster", Value::Null);
    assert_eq!(members["data"][0]["isLeader"], true);
    assert_eq!(ask("DELETE", "/members", json!({ "name": "5" })).0, 404);
    assert_eq!(ask("PUT", "/binlog/syncer/stop", Value::Null).0, 200);
    let (_, status) = ask("GET", "/binlog/syncer/status", Value::Null);
    assert_eq!(status["data"]["status"], "stopped");
    let (_, server) = ask("GET", "/binlog/server/status", Value::Null);
    assert_eq!(server["data"]["user"], REPL);
    assert_eq!(start(REPL).0, 200);

    cluster.wait_serving();
    let server = json!({ "addr": server["data"]["addr"], "user": REPL, "password": REPL });
    assert_eq!(ask("PUT", "/binlog/server/start", server.clone()).0, 200);
    let member = json!({ "name": "1" });
    let server = ("PUT", "/binlog/server/start", &server);
    let other = || json!("127.0.0.1:1");
    for ((method, path, body), field, value) in [
        (server, "addr", other()),
        (server, "password", other()),
        (("DELETE", "/members", &member), "peer_url", other()),
    ] {
        let mut body = body.clone();
        body[field] = value;
        let (code, answer) = ask(method, path, body);
        assert!(
            code / 100 == 4 && answer.to_string().contains(field),
            "{field}: {answer}"
        );
    }

    cluster.enable_clustering();
    cluster.wait_serving();
    let url = format!("http://127.0.0.1:{}", ports::free());
    let update = |name| {
        ask(
            "PUT",
            "/members",
            json!({ "name": name, "new_peer_url": url }),
        )
    };
    let peer = format!("http://127.0.0.1:{}", ports::free());
    let learner = json!({ "name": "3", "peer_url": peer, "admin_url": url });
    assert!(
        ask("POST", "/members", learner).1["warnings"]
            .to_string()
            .contains("admin_url")
    );
    assert_eq!(update("5").0, 404);
    assert_eq!(update("1").1["data"][0]["peerURLs"][0], url);
    assert_eq!(
        ask("POST", "/members", json!({ "name": "2", "peer_url": url })).0,
        409
    );
}
