//! Tests what a sink does and says when Apache Kafka's limits, ACLs and logins are in its way.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::UNIX_EPOCH;
use std::{fs, thread};

use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use kingbus_harness::cdc::Stage;
use kingbus_harness::kafka::{self, Broker, Operation, Resource};
use kingbus_harness::{http, ports, wait};
use serde_json::json;

use super::{remedy, run, stage_with_table, values_through, wait_delivered, words};

pub(super) fn password_option(stage: &Stage, password: &str) -> String {
    let file = stage.scratch.path().join("kafka.password");
    fs::write(&file, password).expect("written");
    format!("--password-file {}", file.display())
}

fn wait_alert(stage: &Stage, name: &str, is_raised: bool) {
    wait::until(&format!("{name} is raised: {is_raised}"), || {
        let alerts = stage.node().alerts()?;
        (alerts.iter().any(|(kind, _)| kind == name) == is_raised).then_some(())
    });
}

/// Waits until `sinks test` fails with these texts. On a busy machine, its requests can time out.
fn wait_report(stage: &Stage, sink: &str, parts: &[&str]) {
    wait::until(&format!("sinks test reports {parts:?}"), || {
        let (report, has_passed) = stage.node().command(&["sinks", "test", sink], None);
        (!has_passed && parts.iter().all(|part| report.contains(part))).then_some(())
    });
}

#[track_caller]
pub(super) fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is missing from: {text}");
    }
}

#[test]
fn bad_settings_are_refused_and_a_dead_broker_stalls_only_its_sink() {
    let stage = stage_with_table("kafka-settings");
    let node = stage.node();
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let add = format!("sinks add {name} --kafka {}", broker.address());
    let empty = stage.scratch.path().join("empty.pem");
    fs::write(&empty, "").expect("written");
    for (options, part) in [
        ("--topic a/b", "not a topic name"),
        ("--user me", "together with"),
        ("--compression rar", "zstd"),
        ("--after 999999", "not been received"),
        ("--delivery twice", "exactly-once"),
        ("--delivery exactly-once --fencing=false", "must be true"),
        ("--producer-property acks=1", "acks cannot be set"),
        ("--producer-property linger.ms=soon", "linger.ms"),
        ("--producer-property linger.ms", "NAME=VALUE"),
        ("--topic-config retention.ms=1", "needs --create-topics"),
        ("--topic all --position-topic all", "other records"),
        (&format!("--ssl-ca {}", empty.display()), "is empty"),
    ] {
        node.refuses(&words(&format!("{add} {options}")), part);
    }
    let added = run(
        &stage,
        &format!("sinks add dead --kafka 127.0.0.1:{}", ports::free()),
    );
    assert_has(&added, &["Connection refused"]);
    run(
        &stage,
        &format!(
            "{add} --decimals precise --create-topics --topic-config no.such=1 --delivery exactly-once \
             --position-topic positions.{name} --producer-property transaction.timeout.ms=900000"
        ),
    );
    wait_report(&stage, &name, &["no.such", "--topic-config"]);
    node.refuses(&["consumers", "remove", &name], "belongs to a sink");
    node.refuses(&words(&add), "already has this name");

    run(
        &stage,
        &format!(
            "sinks set {name} --topic-config cleanup.policy=compact --max-record-size 4MiB --compression none"
        ),
    );
    stage.run(&[
        "CREATE TABLE d.keyless (n DECIMAL(3, 2) NOT NULL, v VARCHAR(4) NOT NULL)",
        "INSERT INTO d.keyless VALUES (-1.50, 'kept')",
        "INSERT INTO d.t VALUES (1, REPEAT('x', 2000000))",
        "UPDATE d.t SET id = 2, v = 'moved'",
    ]);
    let topic = format!("{name}.d.t");
    values_through(&broker, &topic, "moved");
    wait_delivered(node, &name);
    let records = broker.records(&name);
    let summary = records
        .iter()
        .map(|record| format!("{} {}", record["key"], record["value"]["op"]).replace('"', ""));
    assert_eq!(
        Vec::from_iter(summary),
        [
            "{databaseName:d} null",
            "null c",
            "{id:1} c",
            "{id:1} d",
            "{id:1} null",
            "{id:2} c"
        ]
    );
    assert_eq!(
        records[0]["value"]["tableChanges"][0]["id"],
        r#""d"."keyless""#
    );
    assert_eq!(records[1]["value"]["after"]["n"], "/2o=");
    assert_eq!(
        broker.describe_topic(&topic).expect("created").configs["cleanup.policy"],
        "compact"
    );

    // The sink must notice that long before its transaction times out.
    broker.delete_topic(&topic);
    wait::until("the topic is gone", || {
        broker.topics(&topic).is_empty().then_some(())
    });
    stage.run(&["INSERT INTO d.t VALUES (3, 'again')"]);
    values_through(&broker, &topic, "again");

    run(
        &stage,
        &format!("sinks set {name} --topic {name}.all --table-in-key= --ssl-ca="),
    );
    assert_has(
        &run(&stage, &format!("sinks show {name}")),
        &["table_in_key: auto"],
    );
    wait_report(&stage, &name, &["rejects rows without a key"]);
    node.wait_output(&["status"], "Sink 'dead' cannot deliver");
    run(&stage, "sinks remove dead");
    assert!(!run(&stage, "consumers").contains("dead"));
}

#[test]
fn rejected_records_have_the_brokers_reason_and_cause_no_duplicates() {
    let stage = stage_with_table("kafka-rejections");
    let node = stage.node();
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let [topic, letters] = ["d.t", "letters"].map(|suffix| format!("{name}.{suffix}"));
    broker.create_topic(&topic, 1, &["max.message.bytes=5000"]);
    for suffix in ["d.log", "letters", "d_other"] {
        broker.create_topic(&format!("{name}.{suffix}"), 1, &["cleanup.policy=compact"]);
    }
    stage.run(&[
        "CREATE TABLE d.log (v TEXT)",
        "CREATE TABLE d.other LIKE d.t",
    ]);
    run(
        &stage,
        &format!(
            "sinks add {name} --kafka {} --delivery exactly-once --max-record-size 10kB --compression none",
            broker.address()
        ),
    );
    wait_report(
        &stage,
        &name,
        &[
            "max.message.bytes",
            "rejects rows without a key",
            "collides with",
        ],
    );

    stage.run(&[
        "INSERT INTO d.t VALUES (1, 'a'), (2, REPEAT('x', 7000)), (3, 'b'), (4, SPACE(12000))",
    ]);
    let error = node.wait_output(&words("sinks list"), r#"of d.t with the key {"id":2}"#);
    assert_has(&error, &["stopped", "max.message.bytes"]);
    run(&stage, remedy(&error));
    assert_has(
        &node.wait_output(&words("sinks list"), r#"{"id":4}"#),
        &["--max-record-size is"],
    );

    run(
        &stage,
        &format!("sinks set {name} --dead-letter-topic {letters}"),
    );
    stage.run(&[
        "INSERT INTO d.log VALUES ('')",
        "INSERT INTO d.other VALUES (1, '')",
        "INSERT INTO d.t VALUES (5, 'c')",
    ]);
    assert_eq!(values_through(&broker, &topic, "c"), ["a", "b", "c"]);
    wait_delivered(node, &name);
    let letters = broker.records(&letters);
    assert_eq!(letters.len(), 2);
    assert_eq!(letters[0]["key"], json!({ "id": 4 }));
    for (letter, reason) in letters.iter().zip(["--max-record-size", "collides with"]) {
        assert_has(&letter["value"]["error"].to_string(), &[reason]);
    }
    wait::until("the metrics count them", || {
        let metrics = http::request(node.admin(), "GET", "/metrics", "")
            .ok()?
            .body;
        metrics.find(&format!(r#"sink_dead_letters_total{{sink="{name}"}} 2"#))
    });
    wait_alert(&stage, "sink-dead-letters", true);
    run(&stage, &format!("sinks ack {name} --dead-letters"));
    wait_alert(&stage, "sink-dead-letters", false);
    node.wait_output(&["sinks", "show", &name], "d.log: stale");
}

#[test]
fn each_missing_acl_is_named_before_it_is_needed() {
    let stage = stage_with_table("kafka-acls");
    let node = stage.node();
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let topic = format!("{name}.d.t");
    let test = ["sinks", "test", &name];
    broker.create_topic(&topic, 1, &[]);
    broker.grant(
        "alice",
        Resource::Topic(&format!("{name}.")),
        &[Operation::Write],
    );
    run(
        &stage,
        &format!(
            "sinks add {name} --kafka {} --tables d.* --create-topics --sasl-mechanism PLAIN --user alice {}",
            broker.sasl(),
            password_option(&stage, "wrong")
        ),
    );
    wait_report(&stage, &name, &["Invalid username or password"]);
    node.wait_output(&words("sinks list"), "Invalid username or password");

    run(
        &stage,
        &format!(
            "sinks set {name} {}",
            password_option(&stage, kafka::PASSWORD)
        ),
    );
    wait_report(
        &stage,
        &name,
        &[
            "--ddl=false",
            "Grant Write on the transactional IDs",
            "A new table would stall",
        ],
    );
    run(&stage, &format!("sinks set {name} --ddl=false"));
    stage.run(&[
        "ALTER TABLE d.t COMMENT 'new'",
        "INSERT INTO d.t VALUES (1, 'unfenced')",
    ]);
    values_through(&broker, &topic, "unfenced");
    wait_alert(&stage, "sink-unfenced", true);
    assert_has(
        &node.command(&["status"], None).0,
        &[&format!("kingbus-{name}-")],
    );
    wait_delivered(node, &name);

    // Exactly-once delivery has no fallback.
    run(&stage, &format!("sinks set {name} --delivery exactly-once"));
    stage.run(&["INSERT INTO d.t VALUES (2, 'once')"]);
    let id = format!("kingbus-{name}-");
    let positions = format!("{name}-kingbus-position");
    broker.grant("alice", Resource::Topic(&positions), &[Operation::Write]);
    for (error, resource, operation) in [
        (
            "Grant Write on the transactional",
            Resource::TransactionalId(&id),
            Operation::Write,
        ),
        (
            "Grant Create on it",
            Resource::Topic(&positions),
            Operation::Create,
        ),
        (
            "Grant Write and Read",
            Resource::Topic(&positions),
            Operation::Read,
        ),
    ] {
        node.wait_output(&words("sinks list"), error);
        wait_report(&stage, &name, &[error]);
        assert_eq!(broker.records(&topic).len(), 1);
        broker.grant("alice", resource, &[operation]);
    }
    assert_eq!(
        values_through(&broker, &topic, "once"),
        ["unfenced", "once"]
    );
    wait_alert(&stage, "sink-unfenced", false);
    wait::until("the checks pass", || {
        node.command(&test, None).1.then_some(())
    });
}

/// Issues unsigned tokens, and counts them. Returns its URL.
fn token_endpoint(issued: Arc<AtomicUsize>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let url = format!(
        "http://{}/token",
        listener.local_addr().expect("an address")
    );
    thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut input = BufReader::new(&stream);
            let lines = input.by_ref().lines().map_while(Result::ok);
            let head: String = lines.take_while(|line| !line.is_empty()).collect();
            let form = b"grant_type=client_credentials&scope=kafka";
            let mut body = form.map(|_| 0);
            let is_valid = input.read_exact(&mut body).is_ok()
                && body == *form
                && head.contains(&BASE64_STANDARD.encode("client:right"));
            let now_s = UNIX_EPOCH.elapsed().expect("a time").as_secs();
            let [header, claims] = [
                json!({ "alg": "none" }),
                json!({ "sub": "admin", "iat": now_s, "exp": now_s + 6 }),
            ]
            .map(|part| BASE64_URL_SAFE_NO_PAD.encode(part.to_string()));
            let (status, body) = if is_valid {
                issued.fetch_add(1, Ordering::Relaxed);
                (
                    200,
                    json!({ "access_token": format!("{header}.{claims}."), "expires_in": 6 }),
                )
            } else {
                (401, json!({ "error": "invalid_client" }))
            };
            let _ = write!(
                stream,
                "HTTP/1.1 {status} -\r\nConnection: close\r\n\r\n{body}"
            );
        }
    });
    url
}

#[test]
fn oauth_tokens_are_fetched_and_renewed() {
    let stage = stage_with_table("kafka-oauth");
    let broker = Broker::shared();
    let name = kafka::unique("s");
    let issued = Arc::<AtomicUsize>::default();
    run(
        &stage,
        &format!(
            "sinks add {name} --kafka {} --delivery exactly-once --sasl-mechanism OAUTHBEARER \
         --user client {} \
         --oauth-token-url {} --oauth-scope kafka --oauth-extensions logicalCluster=one",
            broker.sasl(),
            password_option(&stage, "wrong"),
            token_endpoint(issued.clone()),
        ),
    );
    wait_report(&stage, &name, &["invalid_client"]);
    run(
        &stage,
        &format!("sinks set {name} {}", password_option(&stage, "right")),
    );
    wait::until("the first token has expired", || {
        (issued.load(Ordering::Relaxed) > 2).then_some(())
    });
    stage.run(&["INSERT INTO d.t VALUES (1, 'a')"]);
    assert_eq!(values_through(&broker, &format!("{name}.d.t"), "a"), ["a"]);
    let elsewhere = format!(
        "sinks set {name} --oauth-token-url http://127.0.0.1:{}",
        ports::free()
    );
    stage
        .node()
        .refuses(&words(&elsewhere), "never sent to another address");
}

#[test]
fn slow_single_broker_without_a_transaction_log_is_used_unfenced() {
    let stage = stage_with_table("kafka-no-coordinator");
    let properties = [
        "transaction.state.log.replication.factor=3",
        "auto.create.topics.enable=false",
    ];
    let broker = Broker::start(&stage.scratch, &properties);
    run(&stage, &format!("sinks add s --kafka {}", broker.address()));
    wait_report(
        &stage,
        "s",
        &[
            "transaction.state.log.replication.factor",
            "--create-topics",
        ],
    );
    stage.run(&["INSERT INTO d.t VALUES (1, 'a')"]);
    stage
        .node()
        .wait_output(&words("sinks list"), "Create it, or set --create-topics");
    broker.create_topic("s.d.t", 1, &[]);
    assert_eq!(values_through(&broker, "s.d.t", "a"), ["a"]);
    wait_alert(&stage, "sink-unfenced", true);
    run(&stage, "sinks set s --fencing=false");
    wait_alert(&stage, "sink-unfenced", false);
}
