//! Reads a sink's topic with standard receivers: Flink SQL and Confluent's `AvroConverter`.
//!
//! Both read the committed records up to the current end of the topic, apply them by key, and return
//! one line per row, sorted as text. Columns are separated by tabs. A null is `NULL`, bytes are in
//! uppercase hexadecimal, and backslashes, tabs and newlines are escaped with a backslash.

use std::fs;
use std::process::Command;

use crate::process::Process;
use crate::scratch::Scratch;
use crate::tools::require;
use crate::wait;

/// Reads a topic with Flink's `debezium-json` format. `columns` is Flink SQL, such as
/// `id INT, name STRING, PRIMARY KEY (id) NOT ENFORCED`. `has_schema` says whether the records
/// include the Kafka Connect schema.
///
/// # Panics
/// If the Flink job fails.
pub fn flink_rows(
    scratch: &Scratch,
    brokers: &str,
    topic: &str,
    columns: &str,
    has_schema: bool,
) -> Vec<String> {
    let arguments = [brokers, topic, columns, &has_schema.to_string()];
    run(scratch, "flink-sql", "FlinkSql", &arguments)
}

/// Reads an Avro topic, and returns these `columns`. A column that a row's last record does not
/// have is `NULL`. If `columns` is empty, each row has all the columns of its last record.
///
/// # Panics
/// If a record cannot be converted, or is neither a row change nor a tombstone.
pub fn avro_converter_rows(
    scratch: &Scratch,
    brokers: &str,
    topic: &str,
    registry_url: &str,
    columns: &[&str],
) -> Vec<String> {
    let mut arguments = vec![brokers, topic, registry_url];
    arguments.extend(columns);
    run(scratch, "avro-converter", "ConfluentAvro", &arguments)
}

fn run(scratch: &Scratch, tool: &str, class: &str, arguments: &[&str]) -> Vec<String> {
    let home = require(tool).join(tool);
    let directory = scratch.directory(tool);
    let (rows, log) = (directory.join("rows"), directory.join("log"));
    // `Process` would mix the rows with the log, so a shell redirects them.
    let mut command = Command::new("sh");
    command.args(["-c", r#"exec "$@" >"$0""#]).arg(&rows);
    command.args([
        "java",
        "-XX:TieredStopAtLevel=1",
        "-XX:+UseSerialGC",
        "-XX:-UsePerfData",
        "-Xmx512m",
        "-Dorg.slf4j.simpleLogger.defaultLogLevel=error",
        &format!("-Djava.io.tmpdir={}", directory.display()),
        "--class-path",
        &format!("{0}/classes:{0}/libs/*", home.display()),
        class,
    ]);
    command.args(arguments);
    let mut process = Process::start(class, command, &log);
    let status = wait::until(&format!("{class} reads the topic"), || process.ended());
    assert!(
        status.success(),
        "{class} failed with {arguments:?}: {}",
        String::from_utf8_lossy(&fs::read(&log).unwrap_or_default())
    );
    let rows = fs::read_to_string(&rows).expect("the rows are UTF-8");
    rows.split_terminator('\n').map(str::to_owned).collect()
}
