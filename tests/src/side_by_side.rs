//! Compares what a client gets from a source and from a node that replicates from it.

use std::process::{Command, Stdio};

use crate::binaries;
use crate::kingbus::Cluster;
use crate::mysqld::{REPL, Server};
use crate::scratch::Scratch;
use crate::wait::seconds;

/// A running source and a node that replicates from it.
#[derive(Debug)]
pub struct SideBySide {
    /// The MySQL source.
    pub source: Server,
    /// A single-node cluster.
    pub cluster: Cluster,
    /// Holds the files of both; dropped last.
    pub scratch: Scratch,
}

impl SideBySide {
    /// Starts a source with these flags and a node, and executes the statements.
    pub fn start(name: &str, flags: &[&str], statements: &[&str]) -> SideBySide {
        let scratch = Scratch::new(name);
        let source = Server::start(&scratch, "source", flags);
        let cluster = Cluster::start(&scratch, 1);
        cluster.follow(source.port(), "earliest");
        let both = SideBySide {
            source,
            cluster,
            scratch,
        };
        both.run(statements);
        both
    }

    /// Executes statements on the source, and waits until the node has their transactions.
    pub fn run(&self, statements: &[&str]) {
        self.source.run(statements);
        self.cluster
            .wait_executed(&self.source.executed(), seconds(60));
    }

    /// Returns the node's MySQL port.
    pub fn node(&self) -> u16 {
        self.cluster.nodes[0].port()
    }

    /// Returns the start positions of the transactions in one of the source's binlog files.
    pub fn transactions(&self, file: &str) -> Vec<u64> {
        type Event = (String, u64, String, u64, u64, String);
        let events: Vec<Event> = self.source.rows(&format!("SHOW BINLOG EVENTS IN '{file}'"));
        let begins = events.into_iter().filter(|event| event.2 == "Gtid");
        begins.map(|event| event.1).collect()
    }

    /// Asserts that a MySQL client tool has the same output and exit status against the source and
    /// the node, for each argument list.
    ///
    /// # Panics
    /// With the first difference for each list.
    pub fn assert_same_output(&self, program: &str, cases: &[&[&str]]) {
        let mut differences = String::new();
        for case in cases {
            let wanted = output(self.source.port(), program, case);
            let found = output(self.node(), program, case);
            if let Some((wanted, found)) = first_difference(&wanted, &found) {
                let case = case.join(" ");
                differences +=
                    &format!("{program} {case}\n  wanted: {wanted}\n  found:  {found}\n");
            }
        }
        assert!(
            differences.is_empty(),
            "not as from the source:\n{differences}"
        );
    }
}

/// Builds a command that runs a MySQL client tool against `port` as [`REPL`].
pub fn command(port: u16, program: &str, arguments: &[&str]) -> Command {
    let mut command = Command::new(binaries::mysql_tool(program));
    command
        .args([
            "--no-defaults",
            "--host=127.0.0.1",
            "--get-server-public-key",
        ])
        .args([
            format!("--port={port}"),
            format!("--user={REPL}"),
            format!("--password={REPL}"),
        ])
        .args(arguments)
        // mysqlbinlog prints local times.
        .env("TZ", "UTC")
        .stdin(Stdio::null());
    command
}

/// Runs a MySQL client tool and returns its stderr, stdout and exit status, in that order.
///
/// The artificial events of a binlog dump are omitted, because they carry the sender's own server
/// ID.
pub fn output(port: u16, program: &str, arguments: &[&str]) -> String {
    let output = command(port, program, arguments).output();
    let output = output.unwrap_or_else(|e| panic!("cannot run {program}: {e}"));
    let all = [output.stderr, output.stdout].concat();
    let text = String::from_utf8_lossy(&all);
    let made = |line: &&str| line.starts_with("#700101  0:00:00 server id");
    let lines = text.lines().filter(|line| !made(line));
    lines.map(|line| format!("{line}\n")).collect::<String>() + &output.status.to_string()
}

fn first_difference<'a>(wanted: &'a str, found: &'a str) -> Option<(&'a str, &'a str)> {
    let (mut wanted, mut found) = (wanted.lines(), found.lines());
    loop {
        match (wanted.next(), found.next()) {
            (None, None) => return None,
            (a, b) if a == b => {}
            (a, b) => return Some((a.unwrap_or("the end"), b.unwrap_or("the end"))),
        }
    }
}
