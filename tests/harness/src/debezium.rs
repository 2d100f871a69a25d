//! Runs Debezium's engine against a source, for comparison.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;

use crate::mysqld::Server;
use crate::scratch::{Scratch, copy_directory};
use crate::tools::require;

/// An engine that has taken its snapshot. Each run starts after that snapshot.
#[derive(Debug)]
pub struct Debezium {
    port: u16,
    snapshot: PathBuf,
}

impl Debezium {
    /// Takes the snapshot of a source that has no rows yet.
    pub fn prepare(scratch: &Scratch, source: &Server) -> Debezium {
        source.run(&[
            "CREATE DATABASE snapshot_",
            "CREATE TABLE snapshot_.t AS SELECT 1 AS one",
        ]);
        let engine = Debezium {
            port: source.port(),
            snapshot: scratch.directory("snapshot"),
        };
        engine.run(&engine.snapshot, 1, "print");
        engine
    }

    /// Returns the next `rows` records with their schemas: `key` as text, and `value`.
    pub fn records(&self, rows: usize) -> Vec<Value> {
        self.run(&self.copy(), rows, "print")
    }

    /// Returns the elapsed seconds and CPU seconds for `rows` changes, with Debezium's default
    /// settings.
    pub fn measure(&self, rows: usize) -> [f64; 2] {
        serde_json::from_value(self.run(&self.copy(), rows, "measure").remove(0))
            .expect("two numbers")
    }

    fn copy(&self) -> PathBuf {
        let directory = self.snapshot.with_extension("copy");
        copy_directory(&self.snapshot, &directory).expect("a copy of what the engine keeps");
        directory
    }

    fn run(&self, directory: &Path, rows: usize, how: &str) -> Vec<Value> {
        let (port, rows) = (self.port.to_string(), rows.to_string());
        java(
            "DebeziumRows.java",
            &[&port, &directory.to_string_lossy(), &rows, how],
        )
    }
}

/// Like [`Debezium::measure`], for the first rows of an initial snapshot.
pub fn measure_snapshot(scratch: &Scratch, source: &Server, rows: usize) -> [f64; 2] {
    let engine = Debezium {
        port: source.port(),
        snapshot: scratch.directory("no-offsets"),
    };
    engine.measure(rows)
}

/// Has Kafka Connect's `JsonConverter` read each line, and returns what it writes for the result.
pub fn convert_with_kafka_connect(scratch: &Scratch, lines: &str) -> Vec<Value> {
    let file = scratch.path().join("messages.jsonl");
    fs::write(&file, lines).expect("written");
    java("ConnectConverter.java", &[&file.to_string_lossy()])
}

/// Returns the command for a program of `tests/clients/`.
pub fn command(program: &str, arguments: &[&str]) -> Command {
    let mut java = Command::new("java");
    java.args(["-Dfile.encoding=UTF-8", "--class-path"])
        .arg(require("debezium").join("debezium/libs/*"));
    java.arg(
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../clients")
            .join(program),
    )
    .args(arguments);
    java
}

/// Runs such a program, and returns the JSON lines of its output.
pub fn java(program: &str, arguments: &[&str]) -> Vec<Value> {
    let output = command(program, arguments).output().expect("java runs");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8_lossy(&output.stdout)
        .lines()
        .flat_map(serde_json::from_str)
        .collect()
}
