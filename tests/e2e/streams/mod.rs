//! Tests several sources in one cluster.

mod addresses;
mod disasters;
mod flavors;
mod isolation;
mod operations;
mod placement;
mod query_server;
mod quotas;
mod real_sources;
mod recovery_mistakes;
mod sinks;
mod source_changes;
mod threads;

use std::fs;

use kingbus_harness::kingbus::Node;
use kingbus_harness::mysqld::REPL;
use kingbus_harness::wait;
use mysql::prelude::Queryable;
use mysql::{Conn, OptsBuilder};

fn attempt(node: &Node, line: &str) -> (String, bool) {
    node.command(&line.split(' ').collect::<Vec<_>>(), Some(REPL))
}

/// Runs a command that can be repeated until it succeeds, since an election may get in its way.
fn run(node: &Node, line: &str) -> String {
    wait::until(line, || match attempt(node, line) {
        (text, true) => Some(text),
        (text, false) => {
            eprintln!("{text}");
            None
        }
    })
}

/// Runs a command that must never succeed until it fails for this reason, rather than for an election.
fn refused(node: &Node, line: &str, reason: &str) {
    wait::until(&format!("{line} says {reason}"), || {
        let (text, is_done) = attempt(node, line);
        assert!(!is_done, "{line}: {text}");
        text.contains(reason).then_some(())
    });
}

fn log_in(port: u16, user: &str) -> mysql::Result<Conn> {
    log_in_with(port, user, REPL)
}

fn log_in_with(port: u16, user: &str, password: &str) -> mysql::Result<Conn> {
    let options = OptsBuilder::new()
        .ip_or_hostname(Some("127.0.0.1"))
        .tcp_port(port);
    Conn::new(
        options
            .user(Some(user))
            .pass(Some(password))
            .prefer_socket(false),
    )
}

/// Returns the GTIDs that a login sees, or its error.
fn seen_by(port: u16, user: &str) -> String {
    let seen =
        log_in(port, user).and_then(|mut sql| sql.query_first("SELECT @@global.gtid_executed"));
    seen.map_or_else(|error| error.to_string(), Option::unwrap_or_default)
}

/// Adds lines at the start of a section of a node's configuration.
fn configure(node: &Node, section: &str, lines: &str) {
    let text = fs::read_to_string(node.config()).expect("it was written");
    fs::write(
        node.config(),
        text.replace(section, &format!("{section}\n{lines}")),
    )
    .expect("it can be written");
}

fn wait_copies(node: &Node, expected: &[&str]) {
    wait::until(&format!("node {} has {expected:?}", node.id), || {
        let all = fs::read_dir(node.data().join("streams")).ok()?.flatten();
        let mut names: Vec<_> = all
            .filter(|one| one.path().is_dir())
            .map(|one| one.file_name())
            .collect();
        names.sort();
        (names == expected).then_some(())
    });
}
