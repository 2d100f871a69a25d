//! Compares what a client gets from a source and from a node that replicates from it.

use std::process::{Command, Stdio};

use crate::binaries;
use crate::kingbus::Cluster;
use crate::matrix::Versions;
use crate::mysqld::{REPL, Server, Version};
use crate::scratch::Scratch;

/// A running source and a node that replicates from it.
#[derive(Debug)]
pub struct SideBySide {
    /// The MySQL source.
    pub source: Server,
    /// A single-node cluster.
    pub cluster: Cluster,
    /// The version of the client tools.
    pub client: Version,
    /// Holds the files of both; dropped last.
    pub scratch: Scratch,
}

impl SideBySide {
    /// Starts a source with these flags and a node, and executes the statements. The client tools
    /// have the replicas' version.
    pub fn start(
        name: &str,
        versions: Versions,
        flags: &[&str],
        statements: &[&str],
    ) -> SideBySide {
        let scratch = Scratch::new(name);
        let source = versions.start_source(&scratch, flags);
        let cluster = Cluster::start(&scratch, 1);
        cluster.follow(source.port(), "earliest");
        let both = SideBySide {
            source,
            cluster,
            client: versions.replica(),
            scratch,
        };
        both.run(statements);
        both
    }

    /// Executes statements on the source, and waits until the node has their transactions.
    pub fn run(&self, statements: &[&str]) {
        self.source.run(statements);
        self.cluster.wait_executed(&self.source.executed());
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
            let wanted = output_of(self.client, self.source.port(), program, case);
            let found = output_of(self.client, self.node(), program, case);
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

/// Like [`command_of`], with the default version.
pub fn command(port: u16, program: &str, arguments: &[&str]) -> Command {
    command_of(Versions::DEFAULT.source(), port, program, arguments)
}

/// Builds a command that runs a MySQL client tool against `port` as [`REPL`]. Its flags are
/// [translated](Version::translate_flag) for the version.
pub fn command_of(version: Version, port: u16, program: &str, arguments: &[&str]) -> Command {
    let login = match version {
        Version::Maria10_11 | Version::Maria11_8 | Version::V5_7 => "--ssl-mode=DISABLED",
        Version::V8_0 | Version::V8_4 | Version::V9_6 | Version::V9_7 => "--get-server-public-key",
    };
    let mut command = Command::new(binaries::mysql_tool_of(version, program));
    command
        .args(["--no-defaults", "--host=127.0.0.1", login])
        .args([
            format!("--port={port}"),
            format!("--user={REPL}"),
            format!("--password={REPL}"),
        ])
        .args(arguments.iter().map(|flag| version.translate_flag(flag)))
        // mysqlbinlog prints local times.
        .env("TZ", "UTC")
        .stdin(Stdio::null());
    command
}

/// Like [`output_of`], with the default version.
pub fn output(port: u16, program: &str, arguments: &[&str]) -> String {
    output_of(Versions::DEFAULT.source(), port, program, arguments)
}

/// Runs a MySQL client tool and returns its stderr, stdout and exit status, in that order.
///
/// The artificial events of a binlog dump are omitted, because they carry the sender's own server
/// ID.
pub fn output_of(version: Version, port: u16, program: &str, arguments: &[&str]) -> String {
    let output = command_of(version, port, program, arguments).output();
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
