//! Tests the repair that reads a topic back, and `sinks verify`.

mod hidden_values;
mod unattended;

use kingbus_harness::cdc::{Churn, Stage, create_tables};
use kingbus_harness::kafka::receivers::{avro_converter_rows, flink_rows};
use kingbus_harness::kafka::registry::{Apicurio, FakeRegistry};
use kingbus_harness::kafka::{Broker, Isolation, Operation, Resource, unique};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::operator::Operator;
use kingbus_harness::wait;
use serde_json::Value;

use super::avro::create_table_of_all_types;
use super::brokers::{assert_has, password_option};
use super::{FULL_METADATA, UNLOGGED_CASCADES, compacted, remedy, run, wait_delivered, words};
use crate::changes::types::FLAGS;

/// Each of the 3 users has 10 orders, which a cascade deletes.
fn shop(name: &str, version: Version) -> Stage {
    let stage = Stage::start(
        name,
        1,
        Versions::all(version),
        &[UNLOGGED_CASCADES, FULL_METADATA],
    );
    if version.is_mariadb() {
        stage.run(&["GRANT SLAVE MONITOR ON *.* TO reader"]);
    }
    let orders = Vec::from_iter((1..=30).map(|id| format!("({id}, {}, 'new')", id % 3)));
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.users (id INT PRIMARY KEY)",
        "CREATE TABLE d.orders (id INT PRIMARY KEY, buyer INT, state VARCHAR(9), \
         FOREIGN KEY (buyer) REFERENCES d.users (id) ON DELETE CASCADE)",
        "INSERT INTO d.users VALUES (0), (1), (2)",
        &format!("INSERT INTO d.orders VALUES {}", orders.join(",")),
    ]);
    stage
}

/// Returns the name of a new sink for `d.orders`.
fn add_sink(stage: &Stage, options: &str) -> String {
    let (sink, brokers) = (unique("repair"), Broker::shared().address());
    let common = "--tables d.orders --snapshot --create-topics --partitions 3 --on-stale alert";
    run(
        stage,
        &format!("sinks add {sink} --kafka {brokers} {common} {options}"),
    );
    wait_delivered(stage.node(), &sink);
    sink
}

fn wait_state(stage: &Stage, sink: &str, state: &str) -> String {
    wait_delivered(stage.node(), sink);
    stage
        .node()
        .wait_output(&["sinks", "show", sink], &format!("d.orders: {state}"))
}

fn operator(stage: &Stage) -> Operator {
    Operator::of(&stage.scratch, stage.node(), stage.source.version())
}

/// Counts the snapshot rows, the deletes of leftovers, and their tombstones.
fn count_records(topic: &str) -> [usize; 3] {
    let mut counts = [0; 3];
    for record in Broker::shared().raw_records(topic, Isolation::Committed) {
        let id = record.header("kingbus.id").expect("an ID");
        let kinds = [
            id.contains("/read/"),
            id.contains("/leftover/") && record.value.is_some(),
            id.ends_with("/tombstone"),
        ];
        for (count, is_kind) in counts.iter_mut().zip(kinds) {
            *count += usize::from(is_kind);
        }
    }
    counts
}

#[test]
fn cascade_ends_as_deletes_in_every_format() {
    cascade_ends_as_deletes(Version::V8_4);
}

#[test]
fn slow_cascade_ends_as_deletes_on_mariadb() {
    cascade_ends_as_deletes(Version::Maria11_8);
}

fn cascade_ends_as_deletes(version: Version) {
    let stage = shop("repair", version);
    let registry = FakeRegistry::start(&stage.scratch);
    let sinks = [
        "--debezium-compatible --delivery exactly-once",
        "--format kingbus --fencing=false --mask-columns d.orders.id",
        "--format maxwell --batch-size 3",
        &registry.options(),
    ]
    .map(|options| add_sink(&stage, options));
    stage.run(&[
        "ALTER TABLE d.orders ADD note TEXT",
        "DELETE FROM d.users WHERE id = 0",
    ]);
    stage.source.run(&[
        "SET sql_log_bin = 0",
        "UPDATE d.orders SET state = 'paid' WHERE id = 1",
    ]);
    let operator = operator(&stage);
    for sink in &sinks {
        let topic = format!("{sink}.d.orders");
        wait_state(&stage, sink, "stale");
        let subjects = registry.subjects();
        let verify = format!("sinks verify {sink}");
        let verified = operator
            .run(&verify)
            .expect(1, "0 missing, 1 different, 10 leftover, of 20");
        operator
            .run(&format!("sinks repair {sink} --dry-run"))
            .expect(0, "1 upsert(s) and 10 delete(s)");
        assert_eq!(
            (count_records(&topic), registry.subjects()),
            ([30, 0, 0], subjects)
        );

        run(&stage, remedy(&verified.errors.replace('\'', "")));
        wait_state(&stage, sink, "live");
        operator
            .run(&verify)
            .expect(0, "d.orders: equal, 20 row(s)");
        assert_eq!(count_records(&topic), [31, 10, 10], "{sink}");
    }

    // A dropped table has no rows to read.
    stage.run(&["DROP TABLE d.orders"]);
    let sink = &sinks[0];
    wait_state(&stage, sink, "stale");
    run(&stage, &format!("sinks repair {sink}"));
    wait::until("all rows are deleted", || {
        (count_records(&format!("{sink}.d.orders")) == [31, 30, 30]).then_some(())
    });
}

#[test]
fn repair_of_a_stale_and_a_live_table_survives_an_early_acknowledgement() {
    let stage = shop("repair-list", Version::V8_0);
    let (sink, brokers) = (unique("repair"), Broker::shared().address());
    let options = "--tables d.* --snapshot --create-topics --on-stale alert";
    run(
        &stage,
        &format!("sinks add {sink} --kafka {brokers} {options}"),
    );
    wait_state(&stage, &sink, "live");
    stage.run(&["DELETE FROM d.users WHERE id = 0"]);
    stage
        .source
        .run(&["SET sql_log_bin = 0", "INSERT INTO d.users VALUES (3)"]);
    wait_state(&stage, &sink, "stale");

    let operator = operator(&stage);
    let repair = format!("sinks repair {sink} --tables d.orders,d.users");
    operator
        .run(&format!("{repair} --dry-run"))
        .expect(0, "d.users: 1 missing");
    run(&stage, &format!("sinks pause {sink}"));
    let requested = operator
        .run(&format!("{repair},d.typo"))
        .expect(0, "a repair of d.orders, d.users in");
    assert_has(&requested.errors, &["no table d.typo", "is paused"]);
    operator
        .run(&format!("sinks ack {sink}"))
        .expect(1, "has not started");
    run(&stage, &format!("sinks resume {sink}"));
    wait_state(&stage, &sink, "live");
    stage
        .node()
        .wait_output(&["sinks", "show", &sink], "tables live");
    operator
        .run(&format!("sinks verify {sink}"))
        .expect(0, "Equal: 2.");
}

#[test]
fn slow_starting_over_removes_the_rows_that_a_removed_sink_has_left() {
    let stage = shop("repair-removed", Version::V8_0);
    let removed = add_sink(&stage, "");
    wait_state(&stage, &removed, "live");
    run(&stage, &format!("sinks remove {removed} --yes"));
    stage.run(&["DELETE FROM d.orders WHERE id = 1"]);
    let sink = add_sink(&stage, &format!("--topic-prefix {removed}"));
    wait_state(&stage, &sink, "live");
    let (operator, verify) = (operator(&stage), format!("sinks verify {sink}"));
    operator.run(&verify).expect(3, "delete it");

    Broker::shared().delete_topic(&format!("{removed}.d.orders"));
    wait_state(&stage, &sink, "stale because its topic");
    run(&stage, &format!("sinks repair {sink}"));
    wait_state(&stage, &sink, "live");
    operator.run(&verify).expect(0, "equal, 29 row(s)");
}

#[test]
fn consumer_that_ignores_case_keeps_a_row_whose_key_a_cascade_has_respelled() {
    let stage = Stage::start(
        "repair-case",
        1,
        Versions::all(Version::V8_0),
        &[UNLOGGED_CASCADES],
    );
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.users (name VARCHAR(9) PRIMARY KEY)",
        "CREATE TABLE d.orders (buyer VARCHAR(9) PRIMARY KEY, \
         FOREIGN KEY (buyer) REFERENCES d.users (name) ON UPDATE CASCADE)",
        "INSERT INTO d.users VALUES ('ann'), ('bob')",
        "INSERT INTO d.orders SELECT * FROM d.users",
    ]);
    let (sink, broker) = (unique("repair"), Broker::shared());
    let options = "--tables d.orders --snapshot --create-topics --partitions 1 --on-stale alert";
    run(
        &stage,
        &format!("sinks add {sink} --kafka {} {options}", broker.address()),
    );
    wait_state(&stage, &sink, "live");
    stage.run(&["UPDATE d.users SET name = 'Bob' WHERE name = 'bob'"]);
    wait_state(&stage, &sink, "stale");
    run(&stage, &format!("sinks repair {sink}"));
    wait_state(&stage, &sink, "live");

    let records = broker.raw_records(&format!("{sink}.d.orders"), Isolation::Committed);
    let names = records.iter().map(|record| {
        let key: Value = serde_json::from_slice(record.key.as_ref().expect("a key")).expect("JSON");
        key["buyer"].as_str().expect("a name").to_owned()
    });
    // The second and third `bob` are its delete and its tombstone.
    assert_eq!(
        Vec::from_iter(names),
        ["ann", "bob", "Bob", "bob", "bob", "Bob"]
    );
}

#[test]
fn repair_deletes_the_rows_under_a_former_primary_key() {
    let stage = shop("repair-new-key", Version::V8_0);
    let (sink, brokers) = (unique("repair"), Broker::shared().address());
    let options = "--tables d.orders --snapshot --create-topics --partitions 1 --on-stale alert";
    run(
        &stage,
        &format!("sinks add {sink} --kafka {brokers} {options}"),
    );
    wait_delivered(stage.node(), &sink);
    stage.run(&["ALTER TABLE d.orders DROP PRIMARY KEY, ADD PRIMARY KEY (id, state)"]);
    wait_state(&stage, &sink, "stale");
    run(&stage, &format!("sinks repair {sink}"));
    wait_state(&stage, &sink, "live");
    assert_eq!(count_records(&format!("{sink}.d.orders")), [90, 30, 30]);
    operator(&stage)
        .run(&format!("sinks verify {sink}"))
        .expect(0, "d.orders");
}

#[test]
fn repair_and_verify_are_exact_under_writes_and_in_a_shared_topic() {
    let stage = Stage::start("repair-churn", 1, Versions::all(Version::V8_0), &[]);
    create_tables(&stage.source, 300);
    stage.catch_up();
    let (broker, operator) = (Broker::shared(), operator(&stage));
    let (sink, other) = (unique("repair"), unique("other"));
    let options = format!(
        "--kafka {} --snapshot --create-topics --on-stale alert",
        broker.address()
    );
    run(
        &stage,
        &format!("sinks add {sink} {options} --tables k.* --partitions 2 --snapshot-rate 400"),
    );
    wait_delivered(stage.node(), &sink);
    let churn = Churn::start(vec![stage.source.port()]);
    operator
        .run(&format!("sinks verify {sink}"))
        .expect(0, "Equal: 3.");
    stage
        .source
        .run(&["SET sql_log_bin = 0", "DELETE FROM k.textual LIMIT 50"]);
    operator
        .run(&format!("sinks verify {sink} --tables k.textual"))
        .expect(1, "50 leftover");
    run(&stage, &format!("sinks repair {sink} --tables k.textual"));
    wait::until("the table is repaired", || {
        (count_records(&format!("{sink}.k.textual"))[1] == 50).then_some(())
    });
    drop(churn);
    stage.catch_up();
    wait_delivered(stage.node(), &sink);
    wait::until("the topics have the tables", || {
        compacted(&broker.records(&format!("{sink}.k.")))
            .differences(&stage.source)
            .is_empty()
            .then_some(())
    });

    // Another sink has written rows that this one does not know.
    run(&stage, &format!("sinks pause {sink}"));
    stage.source.run(&[
        "SET sql_log_bin = 0",
        "INSERT INTO k.bytes VALUES (1, 'shard')",
    ]);
    run(
        &stage,
        &format!("sinks add {other} {options} --tables k.bytes --topic-prefix {sink}"),
    );
    wait_delivered(stage.node(), &other);
    stage.source.run(&[
        "SET sql_log_bin = 0",
        "DELETE FROM k.bytes WHERE a = RPAD('shard', 6, 0x00)",
    ]);
    operator
        .run(&format!("sinks verify {sink} --tables k.bytes"))
        .expect(3, "1 more key(s) from another producer");
    operator
        .run(&format!("sinks verify {other}"))
        .expect(1, "1 leftover");
    operator
        .run(&format!("sinks verify {sink} --tables k.bytes,k.typo"))
        .expect(1, "no table k.typo");
    operator
        .run(&format!("sinks repair {sink} --tables k.typo --dry-run"))
        .expect(1, "no table k.typo");
    stage.run(&["DELETE FROM k.bytes LIMIT 1"]);
    operator
        .run(&format!("sinks verify {sink}"))
        .expect(3, "has not delivered 1 transaction(s)");
}

#[test]
fn topic_that_cannot_be_compared_keeps_the_table_stale_and_says_why() {
    let stage = shop("repair-limits", Version::V8_0);
    let (broker, operator) = (Broker::shared(), operator(&stage));
    let [expired, earlier] =
        ["--compact-topics=false", "--repair resend"].map(|options| add_sink(&stage, options));
    broker.delete_records(&format!("{expired}.d.orders"), 0, 1);
    run(&stage, &format!("sinks set {earlier} --repair compare"));
    let denied = unique("repair");
    let topic = format!("{denied}.d.orders");
    broker.create_topic(&topic, 1, &[]);
    broker.grant("alice", Resource::Topic(&topic), &[Operation::Write]);
    let login = format!(
        "--sasl-mechanism PLAIN --user alice {}",
        password_option(&stage, kingbus_harness::kafka::PASSWORD)
    );
    run(
        &stage,
        &format!(
            "sinks add {denied} --kafka {} {login} --tables d.orders --snapshot --ddl=false --fencing=false \
             --on-stale alert",
            broker.sasl()
        ),
    );
    wait_delivered(stage.node(), &denied);

    stage.run(&["DELETE FROM d.users WHERE id = 0"]);
    for (sink, code, reason) in [
        (&expired, 1, "oldest records have been deleted"),
        (&denied, 3, "Grant Read on it"),
        (&earlier, 1, "nothing proves that this sink wrote them"),
    ] {
        wait_state(&stage, sink, "stale");
        operator
            .run(&format!("sinks verify {sink}"))
            .expect(code, "d.orders");
        operator
            .run(&format!("sinks repair {sink} --dry-run"))
            .expect(if code == 3 { 3 } else { 0 }, "Nothing was sent");
        run(&stage, &format!("sinks repair {sink}"));
        let shown = wait_state(&stage, sink, "stale because it was read again");
        assert!(
            shown.contains(reason) || stage.node().log().contains(reason),
            "{shown}"
        );
        stage.node().wait_output(&["sinks", "show", sink], reason);
        let deletes = count_records(&format!("{sink}.d.orders"))[1];
        assert_eq!(deletes > 0, sink == &expired);
    }
    run(&stage, &format!("sinks ack {earlier} --tables d.orders"));
    stage.node().wait_output_without(
        &["sinks", "show", &earlier],
        "d.orders: live",
        "nothing proves",
    );
    broker.grant("alice", Resource::Topic(&topic), &[Operation::Read]);
    run(&stage, &format!("sinks repair {denied}"));
    wait_state(&stage, &denied, "live");
    assert_eq!(count_records(&topic), [50, 10, 10]);
}

#[test]
fn changed_topic_makes_its_table_stale_also_across_a_restart() {
    let mut stage = shop("repair-topics", Version::V8_0);
    let broker = Broker::shared();
    let sink = add_sink(&stage, "");
    let topic = format!("{sink}.d.orders");
    stage.cluster.nodes[0].stop();
    broker.add_partitions(&topic, 5);
    stage.cluster.nodes[0].start();
    stage.run(&["UPDATE d.orders SET state = 'paid' WHERE id = 1"]);
    wait_state(&stage, &sink, "stale because its topic");
    run(&stage, &format!("sinks repair {sink}"));
    stage.node().wait_output(
        &["sinks", "show", &sink],
        "before partitions were added. Delete the topic",
    );

    broker.delete_topic(&topic);
    wait_state(&stage, &sink, "stale because its topic");
    run(&stage, &format!("sinks repair {sink}"));
    wait_state(&stage, &sink, "live");
    operator(&stage)
        .run(&format!("sinks verify {sink}"))
        .expect(0, "equal, 30 row(s)");
    assert_eq!(count_records(&topic), [30, 0, 0]);
}

#[test]
fn slow_verify_outlasts_the_timeout_of_a_request() {
    let stage = shop("repair-slow", Version::V8_0);
    let sink = add_sink(&stage, "");
    stage.run(&[
        "INSERT INTO d.orders SELECT id + 100 * n, buyer, state FROM d.orders, \
                 (SELECT 1 n UNION SELECT 2) copies WHERE id <= 18",
    ]);
    run(&stage, &format!("sinks set {sink} --snapshot-rate 1"));
    operator(&stage)
        .run(&format!("sinks verify {sink}"))
        .expect(0, "equal, 66 row(s)");
}

#[test]
fn slow_changes_of_all_types_equal_their_rows() {
    let stage = Stage::start(
        "repair-types",
        1,
        Versions::all(Version::V9_6).source_min(Version::V9_6),
        FLAGS,
    );
    let registry = FakeRegistry::start(&stage.scratch);
    let brokers = Broker::shared().address();
    let sinks = [
        "",
        "--debezium-compatible",
        "--format kingbus",
        "--format maxwell",
        &registry.options(),
    ]
    .map(|options| {
        let sink = unique("types");
        run(
            &stage,
            &format!("sinks add {sink} --kafka {brokers} --create-topics {options}"),
        );
        sink
    });
    create_table_of_all_types(&stage);
    for sink in sinks {
        operator(&stage)
            .run(&format!("sinks verify {sink}"))
            .expect(0, "equal, 4 row(s)");
        stage.source.run(&[
            "SET sql_log_bin = 0",
            "RENAME TABLE d.t TO d.kept",
            "CREATE TABLE d.t LIKE d.kept",
        ]);
        run(&stage, &format!("sinks repair {sink} --tables d.t"));
        wait::until("all rows are deleted", || {
            (count_records(&format!("{sink}.d.t")) == [0, 4, 4]).then_some(())
        });
        stage.source.run(&[
            "SET sql_log_bin = 0",
            "DROP TABLE d.t",
            "RENAME TABLE d.kept TO d.t",
        ]);
    }
}

#[test]
fn slow_flink_and_confluents_converter_get_the_sources_rows() {
    let stage = shop("receivers", Version::V8_4);
    let apicurio = Apicurio::start(&stage.scratch);
    let brokers = Broker::shared().address();
    let avro = format!("--format avro --schema-registry {}", apicurio.url());
    let sinks = ["--debezium-compatible --delivery exactly-once", "--schema=false", &avro].map(|options| {
        let sink = unique("receiver");
        let common = "--tables d.orders --snapshot --snapshot-rate 8 --create-topics --partitions 3 \
                      --on-stale resnapshot --resnapshot-interval 1s";
        stage.node().succeeds(&words(&format!("sinks add {sink} --kafka {brokers} {common} {options}")));
        sink
    });
    for round in 0..100 {
        stage.run(&[
            &format!("UPDATE d.orders SET state = 's{round}' WHERE id % 7 = {round} % 7"),
            &format!("REPLACE INTO d.orders VALUES (100 + {round} % 9, {round} % 3, 'late')"),
            "DO SLEEP(0.04)",
        ]);
    }
    stage.run(&[
        "UPDATE d.orders SET id = 200 WHERE id = 2",
        "ALTER TABLE d.orders ADD total INT DEFAULT 7",
        "DELETE FROM d.users WHERE id = 0",
    ]);
    let mut expected: Vec<String> = stage
        .source
        .rows("SELECT CONCAT_WS('\t', id, buyer, state, total) FROM d.orders");
    expected.sort();
    for sink in &sinks {
        wait_state(&stage, sink, "live");
    }
    let [with_schema, plain, avro] = sinks.map(|sink| format!("{sink}.d.orders"));
    let columns = "id INT, buyer INT, state STRING, total INT, PRIMARY KEY (id) NOT ENFORCED";
    for (topic, has_schema) in [(with_schema, true), (plain, false)] {
        assert_eq!(
            flink_rows(&stage.scratch, &brokers, &topic, columns, has_schema),
            expected
        );
    }
    let columns = ["id", "buyer", "state", "total"];
    assert_eq!(
        avro_converter_rows(&stage.scratch, &brokers, &avro, &apicurio.url(), &columns),
        expected
    );
}
