//! Tests sinks with Apache Kafka and with webhooks.

mod application;
mod avro;
mod brokers;
mod column_order;
mod copy;
mod debezium;
mod lost_records;
mod migrations;
mod outbox;
mod refusals;
mod relay;
mod repair;
mod transactions;
mod unlogged_ddl;
pub(crate) mod webhook;

use kingbus_harness::cdc::{Copy, Stage};
use kingbus_harness::kafka::Broker;
use kingbus_harness::kingbus::Node;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::wait;
use serde_json::Value;

/// MySQL 9.6 and later log cascades by default.
const UNLOGGED_CASCADES: &str = "--loose-innodb-native-foreign-keys=ON";

/// Without it, column rules raise an alert.
const FULL_METADATA: &str = "--loose-binlog-row-metadata=FULL";

pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Waits until a sink has stored the position of the last transaction, and has no snapshot left.
pub(crate) fn wait_delivered(node: &Node, name: &str) {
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
pub(crate) fn compacted(records: &[Value]) -> Copy {
    let mut copy = Copy::default();
    for record in records.iter().filter(|record| record["value"]["op"] != "d") {
        let topic = record["topic"].as_str().expect("a topic");
        let (_, table) = topic.rsplit_once('.').expect("a table");
        copy.put(table, &record["key"], &record["value"]["after"]);
    }
    copy
}

/// Starts one node, and a source with the table `d.t`.
fn stage_with_table(name: &str) -> Stage {
    let stage = Stage::start(name, 1, Versions::all(Version::V8_0), &[]);
    stage.run(&[
        "CREATE DATABASE d",
        "CREATE TABLE d.t (id INT PRIMARY KEY, v LONGTEXT)",
    ]);
    stage
}

#[track_caller]
fn run(stage: &Stage, command: &str) -> String {
    stage.node().succeeds(&words(command))
}

/// Returns the command that an error recommends.
fn remedy(error: &str) -> &str {
    let mut commands = error
        .split('`')
        .filter_map(|part| part.strip_prefix("kingbus "));
    commands.next().expect("a remedy")
}

/// Waits until the last committed value of the column `v` is this one, and returns all of them.
fn values_through(broker: &Broker, topic: &str, last: &str) -> Vec<String> {
    wait::until(&format!("{topic} ends with {last}"), || {
        let records = broker.records(topic);
        let values = records
            .iter()
            .filter_map(|record| record["value"]["after"]["v"].as_str());
        let values = Vec::from_iter(values.map(str::to_owned));
        (values.last()? == last).then_some(values)
    })
}
