//! Runs the manual's procedures under semi-sync load, with a candidate and an archive, and checks after
//! each that everything else works as before.

mod credentials;
mod members;
mod month;
mod settings;
mod source;

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use kingbus_harness::check::wait_same_executed;
use kingbus_harness::kingbus::Node;
use kingbus_harness::load::{self, Id, Load};
use kingbus_harness::mysqld::Server;
use kingbus_harness::replica_set::{Layout, ReplicaSet, kill_dump_threads};
use kingbus_harness::wait;
use serde_json::Value;

/// The pause between two commits of a writer.
const PAUSE: Duration = Duration::from_millis(100);

/// Nodes that verify the source's certificate, a candidate that replicates from them, and writers.
struct Production {
    set: ReplicaSet,
    /// The index of the source. The other server is the candidate.
    source: usize,
    load: Load,
    /// The rows of earlier writers.
    rows: BTreeSet<Id>,
    /// The directory of the archive.
    archive: String,
    settings: Value,
}

impl Production {
    fn start(name: &str, nodes: usize) -> Production {
        let set = ReplicaSet::start(
            name,
            Layout {
                nodes,
                ..Layout::PAIR
            },
        );
        let ca = set.servers[0]
            .directory()
            .join("data/ca.pem")
            .display()
            .to_string();
        let options = ["--ssl-ca", &ca, "--compression-algorithms", "zlib"];
        set.succeeds(&[&["source", "set"], &options[..]].concat());
        set.succeeds(&[&["candidates", "add", &set.address(1)], &options[..]].concat());
        load::prepare(&set.servers[0]);
        let mut production = Production {
            source: 0,
            load: Load::start(&set.servers[0], 1, 2, PAUSE),
            rows: BTreeSet::new(),
            archive: set.scratch.directory("archive").display().to_string(),
            settings: settings(&set),
            set,
        };
        assert_eq!(production.settings["ssl_mode"], "verify_ca");
        let section = production.archive_section();
        for node in &mut production.set.cluster.nodes {
            reload(node, |config| format!("{config}{section}"));
        }
        production
    }

    fn archive_section(&self) -> String {
        format!("[archive]\nurl = \"{}\"\n", self.archive)
    }

    fn source(&self) -> &Server {
        &self.set.servers[self.source]
    }

    fn candidate(&self) -> &Server {
        &self.set.servers[1 - self.source]
    }

    fn leader(&self) -> &Node {
        // Not `Cluster::leader`, which counts nodes that have yet to be added.
        wait::until("a node leads", || {
            let mut nodes = self.set.cluster.nodes.iter();
            nodes.find(|node| node.text("/role").is_some_and(|role| role == "leader"))
        })
    }

    fn run(&self, line: &str, password: Option<&str>) -> String {
        let (text, succeeded) = self
            .leader()
            .command(&line.split(' ').collect::<Vec<_>>(), password);
        assert!(succeeded, "kingbus {line}: {text}");
        text
    }

    fn restart(&mut self, at: usize, edit: impl Fn(&str) -> String) {
        let node = &mut self.set.cluster.nodes[at];
        node.eventually(&["members", "ok-to-stop", "--best-effort"]);
        node.stop();
        edit_config(node, edit);
        node.start();
        until("the node is healthy", || node.command(&["health"], None).1);
        self.set.cluster.wait_serving();
    }

    fn restart_each(&mut self, edit: impl Fn(&str) -> String) {
        (0..self.set.cluster.nodes.len()).for_each(|at| self.restart(at, &edit));
    }

    fn reload_each(&mut self, edit: impl Fn(&str) -> String) {
        self.set
            .cluster
            .nodes
            .iter_mut()
            .for_each(|node| reload(node, &edit));
    }

    /// Starts another node, adds it to the replica's failover list, and returns its address.
    fn join(&mut self) -> String {
        let (address, section) = (
            self.set.cluster.join(&self.set.scratch),
            self.archive_section(),
        );
        let node = self.set.cluster.nodes.last_mut().expect("just started");
        reload(node, |config| format!("{config}{section}"));
        let port = node.port();
        self.candidate().run(&[&format!(
            "SELECT asynchronous_connection_failover_add_source('', '127.0.0.1', {port}, '', 50)"
        )]);
        address
    }

    /// Moves the writers to the former candidate.
    fn swap_roles(&mut self) {
        self.source = 1 - self.source;
        self.settings["server"] = self.set.address(self.source).into();
        let load = Load::start(self.source(), self.rows.len() as u64 + 3, 2, PAUSE);
        self.rows
            .extend(std::mem::replace(&mut self.load, load).stop());
    }

    /// Checks ingest, the replica, failover readiness, the TLS settings and the archive.
    fn check(&self, procedure: &str) {
        // A new connection has to log in and verify the certificate again.
        kill_dump_threads(&mut self.source().connect());
        let committed = self.load.committed();
        let after = |what: &str| format!("{what} after: {procedure}");
        until(&after("commits"), || self.load.committed() > committed + 2);
        let file = self.leader().text("/binlog/file").expect("a stored file");
        self.source().run(&["FLUSH BINARY LOGS"]);
        let caught_up = format!(
            "SELECT WAIT_FOR_EXECUTED_GTID_SET('{}', 60)",
            self.source().executed()
        );
        assert_eq!(
            self.candidate().row(&caught_up),
            Some(0),
            "{}",
            after("replica")
        );
        until(&after("semi-sync"), || {
            self.leader().text("/source/commits").as_deref() == Some("quorum")
        });
        // The dry run logs in to the candidate again.
        until(&after("failover readiness"), || {
            self.leader().command(&["switchover", "--dry-run"], None).1
        });
        until(&after("the archive"), || {
            let listed = self
                .leader()
                .command(&["archive", "list", "--url", &self.archive], None);
            listed.0.contains(&file)
        });
        assert_eq!(settings(&self.set), self.settings, "{}", after("settings"));
    }

    fn finish(mut self) {
        self.rows.extend(self.load.stop());
        let (source, candidate) = (
            &self.set.servers[self.source],
            &self.set.servers[1 - self.source],
        );
        wait_same_executed(source, candidate);
        assert_eq!(load::rows(candidate), self.rows);
    }
}

fn until(what: &str, mut holds: impl FnMut() -> bool) {
    wait::until(what, || holds().then_some(()));
}

fn settings(set: &ReplicaSet) -> Value {
    set.cluster
        .leader_node()
        .call("GET", "/v1/source/settings", "")
        .json()
}

fn edit_config(node: &Node, edit: impl Fn(&str) -> String) {
    let config = fs::read_to_string(node.config()).expect("it was written");
    fs::write(node.config(), edit(&config)).expect("it can be written");
}

fn reload(node: &mut Node, edit: impl Fn(&str) -> String) {
    until("the node has started", || node.status().is_some());
    edit_config(node, edit);
    node.reload();
}

/// Adds lines at the start of a section.
fn with_keys(config: &str, section: &str, lines: &str) -> String {
    config.replace(
        &format!("[{section}]\n"),
        &format!("[{section}]\n{lines}\n"),
    )
}

#[test]
fn slow_routine_commands_change_nothing_else() {
    let mut production = Production::start("routine", 3);
    production.check("configure an archive");
    production
        .source()
        .run(&["GRANT REFERENCES ON *.* TO repl@'%'"]);
    let newest = production.source().newest_binlog();
    production.set.cluster.purge(&newest);
    production.check("purge");
    let candidate = production.set.address(1);
    let (remove, add) = (
        format!("candidates remove {candidate}"),
        format!("candidates add {candidate} --user repl"),
    );
    for lines in [
        &["leader transfer"][..],
        &[
            "source set --zstd-compression-level 5",
            "source set --zstd-compression-level 3",
        ],
        &["source pause", "source resume"],
        &[
            "retention set --age 7d",
            "retention set --size 100GiB",
            "retention unset",
        ],
        &["consumers set reports latest", "consumers remove reports"],
        &["schema snapshot", "schema remove"],
        &["failover enable --after 30s --promote", "failover disable"],
    ] {
        for line in lines {
            production.run(line, Some("exported for something else"));
        }
        production.check(lines[0]);
    }
    production.run(&remove, None);
    production.run(&add, Some("repl"));
    production.check("remove and add a candidate");
    production.reload_each(|config| {
        with_keys(
            config,
            "replicas",
            "compression_algorithms = 'uncompressed'",
        )
    });
    production.check("reload the configuration");
    production.finish();
}
