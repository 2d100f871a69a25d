//! Runs the servers and the tools of the scenarios, and tracks the rows that each tool must deliver.

use std::thread::sleep;
use std::time::Instant;

use kingbus_harness::cdc_tools::{self, Job, Start, Tool};
use kingbus_harness::check::{follow, wait_same_executed};
use kingbus_harness::kingbus::{Cluster, Node};
use kingbus_harness::mysqld::{Server, Version};
use kingbus_harness::process::tail;
use kingbus_harness::replica_set::{ReplicaSet, persist};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::wait::{self, seconds};

use super::results::{Expected, Outcome, Results, Row};

pub(crate) const CANDIDATE: usize = 1;
pub(crate) const REPLICA: usize = 2;

const COLUMNS: [&str; 3] = ["id", "name", "state"];

pub(crate) struct Reader {
    pub job: Job,
    /// Whether it reads the source instead of the node.
    pub is_control: bool,
    pub has_failed: bool,
    expected: Expected,
}

pub(crate) struct Stage {
    /// Has Maxwell's databases, which must stay writable when the source changes.
    store: Server,
    pub set: ReplicaSet,
    tools: Vec<Tool>,
    /// Every after image, in commit order.
    written: Vec<Row>,
    results: Results,
}

impl Stage {
    /// Starts a source with some rows, two replicas, and a node with `--after latest`.
    pub(crate) fn start(version: Version, tools: Vec<Tool>) -> Stage {
        let scratch = Scratch::new("cdc-tools");
        let server = |name| Server::start_version(&scratch, name, version, &[]);
        let store = server("store");
        let servers = Vec::from(["source", "candidate", "replica"].map(server));
        let source = &servers[0];
        cdc_tools::create_account(&store);
        cdc_tools::create_account(source);
        for replica in &servers[CANDIDATE..] {
            persist(replica, "super_read_only = ON");
            follow(replica, &[source.port()]);
            wait_same_executed(source, replica);
        }
        // canal cannot parse the empty GTID list in MariaDB's first file.
        for server in &servers {
            server.run(&["FLUSH BINARY LOGS"]);
        }
        source.run(&[
            "GRANT ALL ON *.* TO repl",
            "CREATE DATABASE shop CHARSET utf8mb4",
            "CREATE TABLE shop.items (id INT PRIMARY KEY, name VARCHAR(20), state VARCHAR(20))",
            "INSERT INTO shop.items VALUES (0, 'item 0', 'new')",
        ]);
        let cluster = Cluster::start(&scratch, 1);
        cluster.follow(source.port(), "now");
        cluster.wait_serving();
        cdc_tools::enable_pass_through(&cluster.nodes[0]);
        Stage {
            store,
            set: ReplicaSet {
                cluster,
                servers,
                proxies: Vec::new(),
                scratch,
            },
            tools,
            written: vec![row(0, "new")],
            results: Results::default(),
        }
    }

    pub(crate) fn node(&self) -> &Node {
        &self.set.cluster.nodes[0]
    }

    pub(crate) fn source(&self) -> &Server {
        &self.set.servers[self.set.source_index()]
    }

    pub(crate) fn tool_count(&self) -> usize {
        self.tools.len()
    }

    pub(crate) fn current_gtids(&self) -> Start {
        Start::Gtid(self.source().executed())
    }

    /// Inserts a row and updates the first one. No image occurs twice.
    pub(crate) fn write(&mut self) {
        let id = self.written.len();
        self.source().run(&[
            &format!("INSERT INTO shop.items (id, name, state) VALUES ({id}, 'item {id}', 'new')"),
            &format!("UPDATE shop.items SET state = 'after {id}' WHERE id = 0"),
        ]);
        self.written
            .extend([row(id, "new"), row(0, &format!("after {id}"))]);
    }

    /// Returns the controls and then the node's readers. They must deliver the rows from now on.
    pub(crate) fn prepare(&self, tools: &[Tool], start: &Start) -> Vec<Reader> {
        let mut readers = Vec::new();
        for is_control in [true, false] {
            for &tool in tools.iter().filter(|tool| self.tools.contains(tool)) {
                let mut job = Job::new(&self.set.scratch, tool, start.clone(), self.source());
                job.store_port = self.store.port();
                if !is_control {
                    job.port = self.node().port();
                }
                let expected = Expected {
                    first: self.written.len(),
                    has_snapshot: *start == Start::Default
                        && matches!(tool, Tool::Flink | Tool::GoMysql),
                };
                readers.push(Reader {
                    job,
                    is_control,
                    has_failed: false,
                    expected,
                });
            }
        }
        readers
    }

    pub(crate) fn launch(&self, tools: &[Tool], start: &Start) -> Vec<Reader> {
        let mut readers = self.prepare(tools, start);
        self.spawn(&mut readers);
        readers
    }

    /// Starts the tools, and waits until they read the binlog.
    pub(crate) fn spawn(&self, readers: &mut [Reader]) {
        healthy(readers).for_each(|reader| reader.job.spawn());
        wait_each(readers, Job::is_streaming);
    }

    pub(crate) fn spawn_under_writes(&mut self, readers: &mut [Reader]) {
        healthy(readers).for_each(|reader| reader.job.spawn());
        let mut next_write = Instant::now();
        wait_each(readers, |job| {
            if Instant::now() >= next_write {
                self.write();
                next_write = Instant::now() + seconds(3);
            }
            job.is_streaming()
        });
        healthy(readers).for_each(|reader| reader.expected.first = self.written.len());
    }

    /// Has each Maxwell read the table just after a write.
    pub(crate) fn bootstrap(&mut self, readers: &mut [Reader]) {
        self.write();
        for reader in healthy(readers).filter(|reader| reader.job.tool == Tool::Maxwell) {
            reader.job.bootstrap(&self.store);
            reader.expected = Expected {
                first: self.written.len(),
                has_snapshot: true,
            };
        }
        wait_each(readers, |job| {
            job.tool != Tool::Maxwell || job.output().contains("bootstrap-complete")
        });
    }

    /// Kills the tools once they have a checkpoint after some new rows.
    pub(crate) fn stop(&mut self, readers: &mut [Reader]) {
        self.deliver(readers);
        // Each tool saves its position once a second.
        sleep(seconds(4));
        healthy(readers).for_each(|reader| reader.job.kill());
    }

    /// Writes rows, and records whether each tool has delivered everything since its start.
    pub(crate) fn check(&mut self, scenario: &'static str, readers: &mut [Reader]) {
        self.deliver(readers);
        for reader in readers {
            let rows = reader.job.rows(COLUMNS);
            let outcome = reader.expected.judge(&self.written, &rows);
            let side = if reader.is_control { "source" } else { "node" };
            println!(
                "{} on the {side}: {scenario}: {outcome:?}",
                reader.job.tool.name()
            );
            if outcome == Outcome::Fails {
                reader.has_failed = true;
                let log = reader.job.log();
                eprintln!("{rows:?}\n--- {}\n{}", log.display(), tail(&log, 25));
            }
            self.results
                .add(scenario, reader.job.tool, reader.is_control, outcome);
        }
    }

    fn deliver(&mut self, readers: &mut [Reader]) {
        self.write();
        let last = self.written.last().expect("a row");
        wait_each(readers, |job| job.rows(COLUMNS).contains(last));
    }

    pub(crate) fn table(&self) -> String {
        self.results.table(self.store.version(), &self.tools)
    }
}

fn row(id: usize, state: &str) -> Row {
    [id.to_string(), format!("item {id}"), state.to_owned()]
}

fn healthy(readers: &mut [Reader]) -> impl Iterator<Item = &mut Reader> {
    readers.iter_mut().filter(|reader| !reader.has_failed)
}

/// Gives up on a tool that exits or times out, so that the others continue.
fn wait_each(readers: &mut [Reader], mut is_done: impl FnMut(&Job) -> bool) {
    wait::poll(|| {
        healthy(readers)
            .all(|reader| !reader.job.is_running() || is_done(&reader.job))
            .then_some(())
    });
    for reader in healthy(readers).filter(|reader| !is_done(&reader.job)) {
        reader.has_failed = true;
        reader.job.kill();
    }
}
