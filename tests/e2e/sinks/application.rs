//! Keeps a copy of Apache Airflow's database through its migrations from 2.0 to 2.10, under writes. The sink
//! gets no command after `sinks add`, and its consumer knows only upserts and deletes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use kingbus_harness::cdc::Stage;
use kingbus_harness::kafka::{Broker, unique};
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::Version;
use kingbus_harness::{tools, tree, wait};
use serde_json::Value;

use super::{UNLOGGED_CASCADES, run, wait_delivered};

/// The rows of all tables, without their nulls.
type Rows = BTreeSet<(String, BTreeMap<String, String>)>;

#[test]
fn slow_copy_of_airflow_needs_no_command_through_its_migrations() {
    let versions = Versions::all(Version::V8_4);
    let stage = Stage::start("airflow", 1, versions, &[UNLOGGED_CASCADES]);
    stage.run(&["CREATE DATABASE airflow"]);
    migrate(&stage, "install");
    let (sink, brokers) = (unique("airflow"), Broker::shared().address());
    let options =
        "--tables airflow.* --snapshot --create-topics --partitions 1 --resnapshot-interval 2s";
    run(
        &stage,
        &format!("sinks add {sink} --kafka {brokers} {options}"),
    );
    migrate(&stage, "upgrade");

    wait_delivered(stage.node(), &sink);
    wait::until("all tables are live", || {
        let shown = run(&stage, &format!("sinks show {sink}"));
        fs::write(stage.scratch.path().join("sink.txt"), &shown).expect("written");
        (!shown.contains(": stale") && !shown.contains(": reading")).then_some(())
    });
    let (copy, source) = (consume(&sink), select(&stage));
    assert!(source.len() > 1_000, "{}", source.len());
    let differences = Vec::from_iter(copy.symmetric_difference(&source).take(10));
    assert!(differences.is_empty(), "{differences:#?}");
}

fn migrate(stage: &Stage, action: &str) {
    let output = Command::new("python3")
        .arg("-B")
        .arg(tree::root().join("tests/applications/airflow_history.py"))
        .args([&stage.source.port().to_string(), action])
        .env("PYTHONPATH", tools::require("airflow").join("airflow"))
        .env("AIRFLOW_HOME", stage.scratch.directory("airflow"))
        .output()
        .expect("Python runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    stage.catch_up();
}

fn consume(sink: &str) -> Rows {
    let prefix = format!("{sink}.airflow.");
    let records = Broker::shared().records(&prefix);
    let mut last = BTreeMap::new();
    // Such a consumer cannot store a row without a key.
    for record in records.iter().filter(|record| !record["key"].is_null()) {
        let table = &record["topic"].as_str().expect("a topic")[prefix.len()..];
        last.insert(
            (table, record["key"].to_string()),
            &record["value"]["after"],
        );
    }
    let rows = last.into_iter().filter(|(_, row)| !row.is_null());
    rows.map(|((table, _), row)| (table.to_owned(), fields(row)))
        .collect()
}

fn select(stage: &Stage) -> Rows {
    let columns: Vec<(String, String, String)> = stage.source.rows(
        "SELECT table_name, column_name, column_type FROM information_schema.columns \
         WHERE table_schema = 'airflow'",
    );
    let mut tables = BTreeMap::<_, Vec<_>>::new();
    for (table, column, kind) in columns {
        let micros = format!("TIMESTAMPDIFF(MICROSECOND, '1970-01-01', `{column}`)");
        let value = match &*kind {
            "datetime" => format!("{micros} DIV 1000"),
            "datetime(6)" => micros,
            "timestamp" | "timestamp(6)" => format!(
                "CONCAT(REPLACE(CONVERT_TZ(`{column}`, 'SYSTEM', '+00:00'), ' ', 'T'), 'Z')"
            ),
            "json" => format!("CAST(`{column}` AS CHAR)"),
            _ => format!("`{column}`"),
        };
        tables
            .entry(table)
            .or_default()
            .push(format!("'{column}', {value}"));
    }
    let mut rows = Rows::new();
    for (table, values) in tables {
        let query = format!(
            "SELECT JSON_OBJECT({}) FROM airflow.`{table}`",
            values.join(", ")
        );
        for row in stage.source.rows::<String>(&query) {
            rows.insert((
                table.clone(),
                fields(&serde_json::from_str(&row).expect("JSON")),
            ));
        }
    }
    rows
}

/// A new column of nulls is not sent for the existing rows.
fn fields(row: &Value) -> BTreeMap<String, String> {
    let fields = row.as_object().expect("a row").iter();
    let present = fields.filter(|(_, value)| !value.is_null());
    present
        .map(|(name, value)| (name.clone(), value.to_string()))
        .collect()
}
