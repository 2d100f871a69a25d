//! Tests Kafka sinks with the Tansu broker, and their errors with librdkafka's mock cluster.

mod copy;
mod webhook;

use std::collections::BTreeMap;

use kingbus_harness::cdc::{Churn, Copy, Stage};
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::proxy::{Mode, Proxy};
use kingbus_harness::{debezium, http, kafka, ports, wait};
use rdkafka::mocking::MockCluster;
use rdkafka::types::RDKafkaApiKey::Produce;
use rdkafka::types::RDKafkaRespErr as Error;
use serde_json::{Value, json};

use crate::snapshot::{fail_over, replica_set, restart};

pub fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Waits until a sink has stored the position of the last transaction, and has no snapshot left.
fn wait_delivered(node: &Node, name: &str) {
    wait::until("the sink has delivered everything", || {
        let status = node.status()?;
        let consumer = status["consumers"]
            .as_array()?
            .iter()
            .find(|one| one["name"] == name)?;
        (consumer["behind"] == 0
            && consumer["snapshot"]
                .as_str()
                .is_none_or(|state| state == "complete"))
        .then_some(())
    });
}

/// Compacts the topics, as Kafka does.
pub fn compacted(records: &[Value]) -> Copy {
    let mut copy = Copy::default();
    for record in records.iter().filter(|record| record["value"]["op"] != "d") {
        copy.put(
            record["topic"]
                .as_str()
                .expect("a topic")
                .trim_start_matches("s.k."),
            &record["key"],
            &record["value"]["after"],
        );
    }
    copy
}

#[test]
fn real_clients_rebuild_the_tables_after_kills_a_broker_outage_and_a_failover() {
    let (mut set, port) = (replica_set("kafka", Version::V8_4), ports::free());
    let proxy = Proxy::start(port);
    let (_broker, brokers) = (
        kafka::start_broker(&set.scratch, port, proxy.port()),
        format!("127.0.0.1:{}", proxy.port()),
    );
    let churn = Churn::start(vec![set.port(0), set.port(1)]);
    set.follower().succeeds(&words(&format!(
        "sink add s --kafka {brokers} --tables k.* --snapshot --snapshot-rate 300 --create-topics \
         --partitions 3 --replication-factor 1"
    )));
    for _ in 0..2 {
        let leader = set.cluster.leader();
        set.wait_status("the leader delivers", |status| {
            let sink = &status["sinks"][0];
            (sink["node"] == leader + 1 && sink["report"]["records"].as_u64() > Some(600))
                .then_some(())
        });
        restart(&mut set, leader);
    }
    proxy.set(Mode::Closed);
    set.wait_alert("sink-stalled", "'s'");
    proxy.set(Mode::Pass);
    set.wait_cleared(&["sink-stalled"]);
    proxy.close_once_after(500);
    fail_over(&mut set);
    set.follower()
        .wait_output(&["sink", "show", "s"], "complete");
    drop(churn);
    set.servers[1].run(&["UPDATE k.bytes SET v = 1 LIMIT 5"]);
    set.cluster.wait_executed(&set.servers[1].executed());
    wait_delivered(set.follower(), "s");

    let records = kafka::records(&brokers, "s.k.");
    let of_java = debezium::java(
        "KafkaRecords.java",
        &[&brokers, "s.k.composite", "s.k.textual", "s.k.bytes"],
    );
    for records in [&records, &of_java] {
        assert_eq!(compacted(records).differences(&set.servers[1]), [""; 0]);
    }
    let mut by_id = BTreeMap::new();
    for record in &records {
        let content = (&record["key"], &record["value"]["after"]);
        assert_eq!(
            *by_id
                .entry(record["id"].as_str().expect("an ID"))
                .or_insert(content),
            content
        );
    }
}

#[test]
fn broker_errors_lose_nothing_and_stall_only_their_sink() {
    let stage = Stage::start("kafka-errors", 1, Versions::all(Version::V8_0), &[]);
    let (node, mock) = (stage.node(), MockCluster::new(1).expect("a cluster"));
    let brokers = mock.bootstrap_servers();
    mock.create_topic("s.d.t", 1, 1).expect("a topic");
    let run = |line: &str| node.succeeds(&words(line));
    for (options, part) in [
        ("--topic a/b", "not a topic name"),
        ("--user me", "together with"),
        ("--compression rar", "zstd"),
        ("--after 999999", "not been received"),
    ] {
        node.refuses(
            &words(&format!("sink add s --kafka {brokers} {options}")),
            part,
        );
    }
    run(&format!(
        "sink add dead --kafka 127.0.0.1:{}",
        ports::free()
    ));
    run(&format!(
        "sink add s --kafka {brokers} --tables d.* --decimals precise --max-record-size 10kB"
    ));
    node.refuses(&words("consumers remove s"), "belongs to a sink");
    node.refuses(
        &words("sink add s --kafka 127.0.0.1:1"),
        "already has this name",
    );
    let delivered = |statements: &[&str], prefix| {
        stage.run(statements);
        wait_delivered(node, "s");
        kafka::records(&brokers, prefix)
    };
    let ddl = delivered(
        &[
            "CREATE DATABASE d",
            "CREATE TABLE d.t (id INT PRIMARY KEY, n DECIMAL(5,2), t TEXT)",
        ],
        "s",
    );
    assert_eq!(
        (&ddl[1]["key"], &ddl[1]["value"]["tableChanges"][0]["id"]),
        (&json!({ "databaseName": "d" }), &json!(r#""d"."t""#))
    );
    node.wait_output(&["status"], "Sink 'dead' cannot deliver");

    mock.request_errors(
        Produce,
        &[
            Error::RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS,
            Error::RD_KAFKA_RESP_ERR_NOT_LEADER_FOR_PARTITION,
            Error::RD_KAFKA_RESP_ERR_TOPIC_AUTHORIZATION_FAILED,
        ],
    );
    delivered(&["INSERT INTO d.t VALUES (1, -1.5, '')"], "s.d.t");
    let records = delivered(&["UPDATE d.t SET id = 2"], "s.d.t");
    let summary = records
        .iter()
        .map(|one| format!("{} {}", one["key"]["id"], one["value"]["op"]));
    assert_eq!(
        summary.collect::<Vec<_>>(),
        [r#"1 "c""#, r#"1 "d""#, "1 null", r#"2 "c""#]
    );
    let value = &records[0]["value"];
    assert_eq!(
        (
            &value["after"]["n"],
            &value["source"]["name"],
            value.get("scn")
        ),
        (&json!("/2o="), &json!("s"), None)
    );

    mock.request_errors(Produce, &[Error::RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE]);
    stage.run(&["INSERT INTO d.t VALUES (3, 0, '')"]);
    assert!(
        node.wait_output(&["status"], "Sink 's' has stopped")
            .contains(r#"of d.t with the key {"id":3}"#)
    );
    run("sink resume s");
    stage.run(&["INSERT INTO d.t VALUES (4, 0, ''), (5, 0, REPEAT('x', 20000)), (6, 0, '')"]);
    let alert = node.wait_output(&["sink", "list"], r#"{"id":5}"#);
    run(alert
        .split('`')
        .find_map(|part| part.strip_prefix("kingbus "))
        .expect("a remedy"));
    wait_delivered(node, "s");
    run("sink set s --dead-letter-topic rejected --compression zstd");
    let letters = delivered(
        &["INSERT INTO d.t VALUES (7, 0, REPEAT('x', 20000)), (8, 0, '')"],
        "rejected",
    );
    assert_eq!(
        (
            letters.len(),
            &letters[0]["key"]["id"],
            &letters[0]["value"]["table"]
        ),
        (1, &json!(7), &json!("d.t"))
    );
    let mut keys: Vec<_> = kafka::records(&brokers, "s.d.t")
        .iter()
        .filter_map(|one| one["key"]["id"].as_u64())
        .collect();
    keys.dedup();
    assert_eq!(keys, [1, 2, 3, 4, 6, 8]);
    wait::until("the metrics count it", || {
        http::request(node.admin(), "GET", "/metrics", "")
            .ok()?
            .body
            .find(r#"sink_dead_letters_total{sink="s"} 1"#)
    });
    run("sink remove dead");
    assert!(!run("consumers").contains("dead"));
}
