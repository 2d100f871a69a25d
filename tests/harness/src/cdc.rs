//! Provides tables with unusual keys, a workload that moves those keys, and a copy built from changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use kingbus_binlog::gtid::GtidSet;
use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder};
use serde_json::Value;

use crate::kingbus::{Cluster, Node};
use crate::matrix::Versions;
use crate::mysqld::Server;
use crate::scratch::Scratch;
use crate::wait;

/// The name and password of the account on the query server, and of one on the nodes.
pub const READER: &str = "reader";

/// Each table of the database `k`: its key columns, an assignment of a random key, and that key as JSON.
const TABLES: [(&str, &str, &str, &str); 3] = [
    (
        "composite",
        "a ENUM('z','m','b'), b BIGINT, PRIMARY KEY (a, b)",
        "a = 1 + FLOOR(RAND() * 3), b = RAND() * 2e9 - 1e9",
        "'a', a, 'b', b",
    ),
    (
        "textual",
        "a VARCHAR(40) CHARSET latin1 COLLATE latin1_german2_ci PRIMARY KEY",
        "a = CONCAT(ELT(1 + FLOOR(RAND() * 5), 'ä', 'AE', 'b', 'Z', ''''), LEFT(SHA2(RAND(), 256), 32))",
        "'a', a",
    ),
    (
        "bytes",
        "a BINARY(6) PRIMARY KEY",
        "a = UNHEX(LEFT(SHA2(RAND(), 256), 10))",
        "'a', TO_BASE64(a)",
    ),
];

/// A source that is also the query server, and its cluster.
#[derive(Debug)]
pub struct Stage {
    pub cluster: Cluster,
    pub source: Server,
    pub scratch: Scratch,
}

impl Stage {
    pub fn start(name: &str, nodes: usize, versions: Versions, flags: &[&str]) -> Stage {
        let scratch = Scratch::new(name);
        let (cluster, source) = (
            Cluster::start(&scratch, nodes),
            versions.start_source(&scratch, flags),
        );
        create_accounts(&source);
        cluster.follow(source.port(), "earliest");
        let stage = Stage {
            cluster,
            source,
            scratch,
        };
        stage.catch_up();
        set_query_server(stage.node(), &["--source"]);
        stage
    }

    pub fn node(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    /// Runs statements on the source, and returns their GTIDs once the nodes have them.
    pub fn run(&self, statements: &[&str]) -> String {
        let executed = || GtidSet::new().through(&self.source.executed().parse().expect("GTIDs"));
        let before = executed();
        self.source.run(statements);
        self.catch_up();
        executed().minus(&before).to_string()
    }

    pub fn catch_up(&self) {
        self.cluster.wait_executed(&self.source.executed());
        self.cluster.wait_serving();
    }
}

impl Node {
    /// Runs a command that must succeed, and returns its output.
    #[track_caller]
    pub fn succeeds(&self, arguments: &[&str]) -> String {
        let (text, done) = self.command(arguments, None);
        if !done {
            crate::report::command_failed(&format!("{arguments:?}: {text}"));
        }
        text
    }

    /// Runs a command that must fail with an error that has this part.
    #[track_caller]
    pub fn refuses(&self, arguments: &[&str], part: &str) {
        let (text, done) = self.command(arguments, None);
        assert!(!done && text.contains(part), "{arguments:?}: {text}");
    }

    /// Runs a command until its output has this part.
    pub fn wait_output(&self, arguments: &[&str], part: &str) -> String {
        wait::until(&format!("{arguments:?} says {part}"), || {
            Some(self.command(arguments, None).0).filter(|text| text.contains(part))
        })
    }

    /// Runs a command until its output has `part` but no longer `gone`. An alert outlasts its cause until the
    /// node next checks its health, so a single look can still find it.
    pub fn wait_output_without(&self, arguments: &[&str], part: &str, gone: &str) -> String {
        wait::until(&format!("{arguments:?} says {part}, not {gone}"), || {
            let (text, _) = self.command(arguments, None);
            (text.contains(part) && !text.contains(gone)).then_some(text)
        })
    }
}

pub fn create_accounts(source: &Server) {
    source.run(&[
        "GRANT REFERENCES ON *.* TO repl",
        "CREATE USER reader IDENTIFIED BY 'reader', writer IDENTIFIED BY 'writer'",
        "GRANT SELECT, RELOAD, LOCK TABLES, TRIGGER, REPLICATION CLIENT ON *.* TO reader",
        "GRANT ALL ON k.* TO writer",
    ]);
}

/// Sets the query server, and waits until changes have column names. Returns the command's output.
pub fn set_query_server(node: &Node, server: &[&str]) -> String {
    node.wait_ready();
    let file = node.config().with_extension("password");
    fs::write(&file, READER).expect("written");
    let output = node.succeeds(
        &[
            &[
                "query-server",
                "set",
                "--user",
                READER,
                "--password-file",
                &file.to_string_lossy(),
            ],
            server,
        ]
        .concat(),
    );
    wait::until("column names are known", || {
        node.text("/schema/names").filter(|origin| origin != "none")
    });
    output
}

/// Returns the options of a connection by an account whose password is its name.
pub fn login(port: u16, user: &str) -> OptsBuilder {
    OptsBuilder::new()
        .ip_or_hostname(Some("127.0.0.1"))
        .tcp_port(port)
        .user(Some(user))
        .pass(Some(user))
        .prefer_socket(false)
}

/// Parses the JSON lines among a command's output.
pub fn lines(output: &str) -> Vec<Value> {
    output.lines().flat_map(serde_json::from_str).collect()
}

/// Creates the tables with about this many rows each.
pub fn create_tables(source: &Server, rows: usize) {
    source.run(&["CREATE DATABASE k"]);
    for (name, columns, key, _) in TABLES {
        let insert = format!("INSERT IGNORE INTO k.{name} SET {key}, v = RAND() * 1e6");
        source.run(&[&format!(
            "CREATE TABLE k.{name} (v INT, KEY (v), {columns})"
        )]);
        source.run(&[&["BEGIN"], &*vec![&*insert; rows], &["COMMIT"]].concat());
    }
}

/// Changes those tables until it is dropped, on whichever server accepts writes.
#[derive(Debug)]
pub struct Churn(Arc<AtomicBool>, Option<JoinHandle<()>>);

impl Churn {
    pub fn start(ports: Vec<u16>) -> Churn {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        let thread = thread::spawn(move || {
            let mut rounds = (0_usize..)
                .take_while(|_| !stopped.load(Ordering::Relaxed))
                .inspect(|_| thread::sleep(Duration::from_millis(20)));
            while let Some(round) = rounds.next() {
                if let Ok(mut server) = Conn::new(
                    login(ports[round % ports.len()], "writer").read_timeout(Some(wait::timeout())),
                ) {
                    rounds.find(|round| server.query_drop(change(*round)).is_err());
                }
            }
        });
        Churn(stop, Some(thread))
    }
}

impl Drop for Churn {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        self.1.take().map(JoinHandle::join);
    }
}

fn change(round: usize) -> String {
    let ((name, _, key, _), some) = (
        TABLES[round % 3],
        format!("WHERE v > {} ORDER BY v LIMIT", round * 7_919 % 1_000_000),
    );
    match round % 4 {
        0 => format!("UPDATE IGNORE k.{name} SET {key} {some} 2"),
        1 => format!("UPDATE k.{name} SET v = RAND() * 1e6 {some} 2"),
        2 => format!("INSERT IGNORE INTO k.{name} SET {key}, v = RAND() * 1e6"),
        _ => format!("DELETE FROM k.{name} {some} 1"),
    }
}

/// A consumer's copy of those tables.
#[derive(Debug, Default)]
pub struct Copy(BTreeMap<String, String>);

impl Copy {
    /// Applies lines with `table`, `before` and `after`.
    pub fn of(lines: &[Value]) -> Copy {
        let mut copy = Copy::default();
        for line in lines {
            let table = line["table"].as_str().unwrap_or_default();
            copy.put(table, &line["before"], &Value::Null);
            copy.put(table, &line["after"], &line["after"]);
        }
        copy
    }

    /// Stores a row under a key, or with null removes it.
    pub fn put(&mut self, table: &str, key: &Value, row: &Value) {
        let key = format!("{table} {} {}", key["a"], key["b"]);
        match row.get("v") {
            Some(_) => self.0.insert(key, format!("{table} {row}")),
            None => self.0.remove(&key),
        };
    }

    /// Returns the rows that only the copy or only the server has.
    pub fn differences(&self, server: &Server) -> Vec<String> {
        let rows = TABLES.iter().flat_map(|(name, .., key)| {
            let rows: Vec<String> =
                server.rows(&format!("SELECT JSON_OBJECT({key}, 'v', v) FROM k.{name}"));
            lines(&rows.join("\n"))
                .into_iter()
                .map(move |row| format!("{name} {row}"))
        });
        rows.collect::<BTreeSet<_>>()
            .symmetric_difference(&self.0.values().cloned().collect())
            .cloned()
            .collect()
    }
}
