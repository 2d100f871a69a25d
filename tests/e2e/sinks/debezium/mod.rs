//! Compares `--debezium-compatible` with Debezium in Kafka Connect: live in the slow tests, and as recorded
//! in the gate. `DEBEZIUM=record` rewrites the recording and its list of differences.

mod comparison;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::{env, fs};

use kingbus_harness::cdc::{Churn, Stage, create_tables, lines};
use kingbus_harness::connect::Connect;
use kingbus_harness::kafka::{Broker, Isolation, Record, unique};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::{tree, wait};
use serde_json::Value;

use self::comparison::{POSITION, comparable, differences};
use super::{compacted, wait_delivered, words};

/// A source with the tables of the corpus, twice. Those in `shown` are known from `SHOW CREATE TABLE`, and
/// those in `typed` from the binlog.
struct Workload {
    broker: Broker,
    stage: Stage,
}

impl Workload {
    fn start(version: Version, flags: &[&str]) -> Workload {
        let flags = [&["--sql-mode=", "--default-time-zone=+00:00"], flags].concat();
        let versions = Versions::all(version).source_min(Version::V8_0);
        let stage = Stage::start("debezium-sink", 1, versions, &flags);
        let workload = Workload {
            broker: Broker::shared(),
            stage,
        };
        workload.execute(
            "SET sql_log_bin = 0; CREATE DATABASE shown CHARSET utf8mb4; USE shown",
            "tables.sql",
        );
        workload.stage.node().succeeds(&["schema", "snapshot"]);
        workload
    }

    fn run(&self) {
        self.execute(
            "CREATE DATABASE typed CHARSET utf8mb4; USE typed",
            "tables.sql",
        );
        self.execute("USE shown", "changes.sql");
        self.execute("USE typed", "changes.sql");
    }

    fn execute(&self, prelude: &str, file: &str) {
        let script = read(file);
        let mut statements = vec!["SET NAMES utf8mb4, timestamp = 1700000000"];
        statements.extend(prelude.split("; ").chain(script.split_terminator(";\n")));
        self.stage.run(&statements);
    }

    /// Adds a sink with topics of its own, whose records have this prefix.
    fn add_sink(&self, prefix: &str, options: &str) -> String {
        let name = unique("compatible");
        self.stage.node().succeeds(&words(&format!(
            "sinks add {name} --kafka {} --debezium-compatible --topic-prefix {prefix} --ddl-topic {name} \
             --topic {name}.{{database}}.{{table}} --create-topics --partitions 3 --on-stale alert \
             {options}",
            self.broker.address()
        )));
        name
    }

    fn start_debezium(&self, prefix: &str, properties: &[&str]) -> Connect {
        let Stage {
            scratch, source, ..
        } = &self.stage;
        let topics = [
            "topic.creation.default.partitions=3",
            "topic.creation.default.replication.factor=1",
        ];
        let properties = [&topics, properties].concat();
        let connect = Connect::start(scratch, source, &self.broker.address(), prefix, &properties);
        connect.wait_streaming(source);
        connect
    }

    fn records(&self, prefix: &str) -> Vec<Record> {
        self.broker.raw_records(prefix, Isolation::Uncommitted)
    }

    fn delivered(&self, sink: &str) -> Vec<Record> {
        wait_delivered(self.stage.node(), sink);
        self.records(sink)
    }

    /// Runs the workload with Debezium and a sink, and returns the sink's records and Debezium's.
    fn run_with_both(&self, prefix: &str, properties: &[&str], options: &str) -> [Vec<Record>; 2] {
        let connect = self.start_debezium(prefix, properties);
        let sink = self.add_sink(prefix, options);
        self.run();
        let ours = self.delivered(&sink);
        let theirs = wait::until("Debezium has as many records", || {
            connect.status();
            Some(self.records(prefix)).filter(|theirs| comparable(theirs, &[]).len() >= ours.len())
        });
        [ours, theirs]
    }

    fn assert_snapshot_equals(&self, changes: &[Record]) {
        let read = newest(&self.delivered(&self.add_sink("dbz", "--snapshot")));
        let mut changed = newest(changes);
        changed.retain(|key, _| !key.contains(".renamed."));
        assert_eq!(Vec::from_iter(read.keys()), Vec::from_iter(changed.keys()));
        for (key, row) in read.iter().filter(|(key, _)| !key.contains(".altered.")) {
            assert_eq!(*row, changed[key]);
        }
    }
}

/// Returns the schema and the row of each key that has one.
fn newest(records: &[Record]) -> BTreeMap<String, [Value; 2]> {
    let mut rows = BTreeMap::new();
    for record in records {
        let value = &record.json()["value"];
        let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
        rows.insert(
            key.into_owned(),
            [value["schema"].clone(), value["payload"]["after"].clone()],
        );
    }
    rows.retain(|key, [_, row]| !key.is_empty() && !row.is_null());
    rows
}

fn corpus(file: &str) -> PathBuf {
    tree::root().join("corpus/debezium").join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(corpus(file)).expect(file)
}

fn write(file: &str, lines: impl IntoIterator<Item = impl ToString>) {
    let text = String::from_iter(lines.into_iter().map(|line| line.to_string() + "\n"));
    fs::write(corpus(file), text).expect(file);
}

fn unknown_differences(ours: &[Value], theirs: &[Value]) -> Vec<String> {
    let known = BTreeSet::from_iter(read("differences.txt").lines().map(str::to_owned));
    differences(ours, theirs)
        .difference(&known)
        .cloned()
        .collect()
}

fn differences_from_recording(version: Version, flags: &[&str]) -> Vec<String> {
    let workload = Workload::start(version, flags);
    let sink = workload.add_sink("dbz", "");
    workload.run();
    let ours = workload.delivered(&sink);
    workload.assert_snapshot_equals(&ours);
    workload
        .stage
        .run(&["ALTER TABLE shown.numbers ALTER id DROP DEFAULT"]);
    workload
        .stage
        .node()
        .wait_output(&["sinks", "show", &sink, "--json"], "key-changed");
    unknown_differences(
        &comparable(&ours, &POSITION),
        &lines(&read("records.jsonl")),
    )
}

#[test]
fn changes_and_snapshots_match_the_recording() {
    assert_eq!(
        differences_from_recording(Version::V8_4, &["--binlog-row-metadata=MINIMAL"]),
        [""; 0]
    );
}

#[test]
fn slow_full_row_metadata_gives_the_same_records() {
    assert_eq!(
        differences_from_recording(Version::V8_4, &["--binlog-row-metadata=FULL"]),
        [""; 0]
    );
}

#[test]
fn slow_mariadb_gives_the_same_records_except_for_its_types() {
    // 11.8 omits generated columns from row images.
    let mut found = differences_from_recording(Version::Maria10_11, &[]);
    // Its JSON is a LONGTEXT, and it shows constant expressions and binary defaults differently.
    found.retain(|line| {
        !["[j]", "[jr]", ".j:", "[ex]", "[h]"]
            .iter()
            .any(|column| line.contains(column))
    });
    assert_eq!(found, [""; 0]);
}

#[test]
fn slow_records_match_those_of_debezium() {
    let [ours, theirs] = Workload::start(Version::V8_4, &[]).run_with_both("dbz", &[], "");
    let [ours, live] = [&ours, &theirs].map(|records| comparable(records, &[]));
    if env::var("DEBEZIUM").is_ok_and(|mode| mode == "record") {
        write("records.jsonl", comparable(&theirs, &POSITION));
        write("differences.txt", differences(&ours, &live));
    }
    assert_eq!(unknown_differences(&ours, &live), [""; 0]);
}

#[test]
fn slow_records_without_schemas_match() {
    let properties = [
        "key.converter.schemas.enable=false",
        "value.converter.schemas.enable=false",
    ];
    let both = Workload::start(Version::V8_4, &[]).run_with_both(
        &unique("plain"),
        &properties,
        "--schema=false",
    );
    let [ours, theirs] = both.map(|records| comparable(&records, &[]));
    assert_eq!(unknown_differences(&ours, &theirs), [""; 0]);
}

#[test]
fn slow_tables_in_one_topic_match_debeziums_topic_routing() {
    let workload = Workload::start(Version::V8_4, &[]);
    let name = unique("routed");
    let _connect = workload.start_debezium(
        &name,
        &[
            "table.include.list=.*[.]numbers",
            "transforms=route",
            "transforms.route.type=io.debezium.transforms.ByLogicalTableRouter",
            "transforms.route.topic.regex=(.*)[.].*[.](.*)",
            "transforms.route.topic.replacement=$1.$2",
        ],
    );
    let topic = format!("{name}.numbers");
    workload.broker.create_topic(&topic, 3, &[]);
    workload.stage.node().succeeds(&words(&format!(
        "sinks add {name} --kafka {} --debezium-compatible --tables *.numbers --topic {{prefix}}.{{table}}",
        workload.broker.address()
    )));
    workload.run();
    wait_delivered(workload.stage.node(), &name);
    let both = wait::until("Debezium has as many records", || {
        let (ours, theirs): (Vec<_>, _) = workload.records(&topic).into_iter().partition(is_ours);
        (theirs.len() >= ours.len()).then_some([ours, theirs])
    });
    let [ours, theirs] = both.map(|records| {
        let parts = |record: &Record| {
            (
                record.partition,
                record.key.clone(),
                record.json()["value"]["schema"]["name"].take(),
            )
        };
        Vec::from_iter(records.iter().map(parts))
    });
    assert!(!ours.is_empty());
    assert_eq!(ours, theirs);
}

#[test]
fn slow_keys_that_change_with_the_first_schema_history_make_their_table_stale() {
    let workload = Workload::start(Version::V8_4, &["--binlog-row-metadata=FULL"]);
    let node = workload.stage.node();
    node.succeeds(&["schema", "remove"]);
    let sink = workload.add_sink("dbz", "--tables shown.numbers");
    workload
        .stage
        .run(&["INSERT INTO shown.numbers (id) VALUES (1)"]);
    wait_delivered(node, &sink);
    node.succeeds(&["schema", "snapshot"]);
    workload.stage.run(&["DELETE FROM shown.numbers"]);
    node.wait_output(&["sinks", "show", &sink, "--json"], "key-changed");
}

fn is_ours(record: &Record) -> bool {
    record.header("kingbus.id").is_some()
}

/// Follows `docs/guides/from-debezium.md` while the tables are being written.
#[test]
fn slow_sink_takes_over_debeziums_topics_at_its_position() {
    let workload = Workload::start(Version::V8_4, &[]);
    let Workload { stage, broker } = &workload;
    let prefix = unique("takeover");
    let topics = format!("{prefix}.k.");
    create_tables(&stage.source, 200);
    let connect = workload.start_debezium(&prefix, &[]);
    let churn = Churn::start(vec![stage.source.port()]);
    wait::until("Debezium delivers changes", || {
        workload.records(&topics).get(900).map(drop)
    });
    let offset = connect.stop();
    drop(connect);
    stage.source.run(&["UPDATE k.bytes SET v = v + 1 LIMIT 50"]);
    stage.node().succeeds(&words(&format!(
        "sinks add s --kafka {} --debezium-compatible --topic-prefix {prefix} --tables k.* --after {}",
        broker.address(),
        offset["gtids"].as_str().expect("a GTID set")
    )));
    drop(churn);
    stage.catch_up();
    wait_delivered(stage.node(), "s");

    let mut places = BTreeMap::new();
    let mut transactions = [BTreeSet::new(), BTreeSet::new()];
    let mut payloads = Vec::new();
    for record in workload.records(&topics) {
        let mut json = record.json();
        for part in ["key", "value"] {
            json[part] = json[part]["payload"].clone();
        }
        let gtid = json["value"]["source"]["gtid"].as_str();
        transactions[usize::from(is_ours(&record))].extend(gtid.map(str::to_owned));
        let place = (record.partition, record.key);
        assert_eq!(
            *places
                .entry(json["key"].to_string())
                .or_insert(place.clone()),
            place
        );
        payloads.push(json);
    }
    assert_eq!(compacted(&payloads).differences(&stage.source), [""; 0]);
    let [theirs, ours] = transactions;
    assert!(ours.intersection(&theirs).count() <= 1, "{offset}");
}
