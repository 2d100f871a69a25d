//! Tests that a value is either exactly the server's, or marked on its line.

mod charsets;
mod debezium;
mod inexact;
mod json;

use kingbus_harness::http;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::scratch::Scratch;
use serde_json::Value;

/// A source with the database `d` and no strict mode, and one node.
struct Pipeline {
    cluster: Cluster,
    source: Server,
    scratch: Scratch,
}

impl Pipeline {
    /// Column names come from the schema history, unless `flags` ask for full row metadata.
    fn start(name: &str, versions: Versions, flags: &[&str]) -> Pipeline {
        let scratch = Scratch::new(name);
        let cluster = Cluster::start(&scratch, 1);
        let source = versions.start_source(&scratch, &[&["--sql-mode="], flags].concat());
        source.run(&["CREATE DATABASE d CHARSET utf8mb4"]);
        let has_history = !flags.contains(&FULL);
        if has_history {
            source.run(&["GRANT REFERENCES ON *.* TO repl"]);
        }
        cluster.follow(source.port(), "earliest");
        cluster.wait_executed(&source.executed());
        let pipeline = Pipeline {
            cluster,
            source,
            scratch,
        };
        if has_history {
            pipeline.snapshot();
        }
        pipeline
    }

    fn snapshot(&self) {
        let (text, done) = self.cluster.nodes[0].command(&["schema", "snapshot"], None);
        assert!(done, "{text}");
    }

    /// Returns all row changes as text.
    fn text(&self, query: &str) -> String {
        self.cluster.wait_executed(&self.source.executed());
        let path = format!("/v1/changes?after=earliest&until=latest&lines=rows&{query}");
        let response = http::request(self.cluster.nodes[0].admin(), "GET", &path, "");
        response.expect("a response").body
    }

    fn rows(&self, query: &str) -> Vec<Value> {
        parse(&self.text(query))
    }
}

const FULL: &str = "--binlog-row-metadata=FULL";

/// The versions that have full row metadata and partial JSON updates.
const SINCE_8_0: Versions = Versions::all(Version::V8_0).source_min(Version::V8_0);

fn parse(lines: &str) -> Vec<Value> {
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}"));
    lines.lines().map(parse).collect()
}
