//! Tests a sink that routes the events of a transactional outbox.

use kingbus_harness::cdc::Stage;
use kingbus_harness::kafka::{Broker, Isolation, unique};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;

use super::{run, wait_delivered, words};

#[test]
fn each_insert_is_one_event_in_the_order_of_its_key() {
    route_events(Version::V8_4, "JSON");
}

#[test]
fn slow_outbox_works_with_other_servers_and_payloads() {
    route_events(Version::V5_7, "BLOB");
    route_events(Version::Maria11_8, "TEXT CHARSET latin1");
}

fn route_events(version: Version, payload_type: &str) {
    let stage = Stage::start("outbox", 1, Versions::all(version), &[]);
    if version.is_mariadb() {
        stage.run(&["GRANT SLAVE MONITOR ON *.* TO reader"]);
    }
    stage.run(&[
        "CREATE DATABASE d",
        &format!(
            "CREATE TABLE d.outbox (id INT PRIMARY KEY, aggregatetype VARCHAR(300), \
             aggregateid VARCHAR(9), type VARCHAR(9), payload {payload_type})"
        ),
    ]);
    let node = stage.node();
    node.wait_output(&["schema"], "d.outbox");
    let (sink, broker) = (unique("outbox"), Broker::shared());
    let add = format!(
        "sinks add {sink} --kafka {} --tables d.outbox --outbox --outbox-topic {{prefix}}.{{aggregatetype}} \
         --create-topics --partitions 3 --delivery exactly-once --outbox-headers id,type=eventType",
        broker.address()
    );
    for (option, refusal) in [
        ("--snapshot", "no copy"),
        ("--outbox-key typo", "needs the column typo"),
        (
            "--topic-config cleanup.policy=compact",
            "all but the last event",
        ),
        ("--markers", "does not apply to an outbox"),
    ] {
        node.refuses(&words(&format!("{add} {option}")), refusal);
    }
    run(&stage, &add);
    stage.run(&[
        r#"INSERT INTO d.outbox VALUES (1, 'order', '7', 'Created', '["é"]'), (2, 'user', 'ann', NULL, '2')"#,
        "DELETE FROM d.outbox WHERE id = 1",
        "UPDATE d.outbox SET id = 9",
        "TRUNCATE d.outbox",
        "ALTER TABLE d.outbox ADD n INT DEFAULT 1",
        r#"INSERT INTO d.outbox VALUES (1, 'order', '7', 'Paid', '"3"', 1)"#,
    ]);
    wait_delivered(node, &sink);
    let events = |topic: &str| {
        let records = broker.raw_records(&format!("{sink}.{topic}"), Isolation::Committed);
        Vec::from_iter(records.iter().map(|record| {
            let [key, value] = [&record.key, &record.value]
                .map(|bytes| String::from_utf8(bytes.clone().expect("not null")).expect("text"));
            let [id, kind] = ["id", "eventType"].map(|name| record.header(name).unwrap_or("-"));
            format!("{key} {id} {kind} {value}")
        }))
    };
    assert_eq!(events("order"), [r#"7 1 Created ["é"]"#, r#"7 1 Paid "3""#]);
    assert_eq!(events("user"), ["ann 2 - 2"]);
    let topic = broker.describe_topic(&format!("{sink}.order"));
    assert_eq!(
        topic.expect("it exists").configs["cleanup.policy"],
        "delete"
    );
    assert!(!run(&stage, &format!("sinks show {sink}")).contains("stale"));

    for (id, kind, error) in [
        (2, "'../other'", "other characters"),
        (3, "NULL", "is empty"),
        (4, "REPEAT('x', 260)", "more than 249"),
    ] {
        stage.run(&[&format!(
            "INSERT INTO d.outbox VALUES ({id}, {kind}, '7', 'Bad', '0', 1)"
        )]);
        wait::until("the sink stops at the row", || {
            let shown = run(&stage, &format!("sinks show {sink}"));
            (shown.contains("stopped") && shown.contains(error)).then_some(())
        });
        run(&stage, &format!("sinks skip {sink}"));
        wait_delivered(node, &sink);
    }
    assert_eq!(broker.topics(&format!("{sink}.")).len(), 2);
    node.wait_output(&["sinks", "show", &sink], "Events may be missing");
    node.refuses(&["sinks", "repair", &sink], "no copy");
    run(&stage, &format!("sinks ack {sink}"));
    assert!(!run(&stage, &format!("sinks show {sink}")).contains("stale"));

    stage.run(&[
        "RENAME TABLE d.outbox TO d.away",
        "RENAME TABLE d.away TO d.outbox",
    ]);
    node.wait_output(&["sinks", "show", &sink], "stale because it was renamed");
    broker.create_topic(&format!("{sink}.compact"), 1, &["cleanup.policy=compact"]);
    stage.run(&["INSERT INTO d.outbox VALUES (5, 'compact', '7', 'Lost', '0', 1)"]);
    node.wait_output(
        &["sinks", "show", &sink],
        "is compacted, so it loses events",
    );
    assert!(events("compact").is_empty());
}
