//! Starts the installation, brings it back to health after each job, and compares all copies at the end.

use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use kingbus_harness::cdc::{self, Churn};
use kingbus_harness::check::{assert_same_data, wait_same_executed};
use kingbus_harness::kafka::Broker;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::matrix::Versions;
use kingbus_harness::mysqld::{REPL, Server, Version};
use kingbus_harness::operator::Operator;
use kingbus_harness::process::Process;
use kingbus_harness::replica_set::{Clients, HaProxy, Layout, ReplicaSet, Workload};
use kingbus_harness::scratch::Scratch;
use kingbus_harness::{disk, wait};

use crate::failover::randomized::habits::Sessions;
use crate::failover::randomized::operator::converge_or_diverged;
use crate::sinks::{compacted, wait_delivered, words};

pub(super) const VERSION: Version = Version::V8_4;
pub(super) const FLAGS: [&str; 3] = [
    "--performance-schema=ON",
    "--plugin-load-add=mysql_clone.so",
    "--binlog-row-metadata=FULL",
];

/// Each sink, and its guarantee.
pub(super) const SINKS: [(&str, &str); 2] = [("once", "exactly-once"), ("plain", "at-least-once")];

/// Fields are dropped in this order.
pub(super) struct Site {
    pub(super) clients: Clients,
    churn: Option<Churn>,
    pub(super) haproxy: HaProxy,
    pub(super) broker: Broker,
    pub(super) operator: Operator,
    pub(super) set: ReplicaSet,
    pub(super) disks: Vec<SmallDisk>,
    /// The number of jobs so far.
    pub(super) jobs: u64,
}

/// A file system that exists for as long as a process does, so that it outlasts its node.
pub(super) struct SmallDisk {
    _holder: Process,
    pub(super) path: PathBuf,
}

impl SmallDisk {
    fn mount(directory: &Path) -> Option<SmallDisk> {
        let unshare = disk::private_mounts()?;
        let script =
            "mount -t tmpfs -o size=1g tmpfs \"$0\" && mkdir \"$0/data\" && exec sleep infinity";
        let mut command = Command::new(unshare[0]);
        command
            .args(&unshare[1..])
            .args(["sh", "-c", script])
            .arg(directory);
        let holder = Process::start("disk", command, &directory.with_extension("log"));
        let path = PathBuf::from(format!("/proc/{}/root{}", holder.id(), directory.display()));
        wait::until("it is mounted", || path.join("data").exists().then_some(()));
        Some(SmallDisk {
            _holder: holder,
            path,
        })
    }
}

impl Site {
    /// Returns `None` if this machine does not allow the mounts.
    pub(super) fn start(program: &Path) -> Option<Site> {
        let scratch = Scratch::new("endurance");
        let archive = scratch.directory("archive");
        let mut cluster = Cluster::prepare(&scratch, 3, true);
        let mut disks = Vec::new();
        for node in &mut cluster.nodes {
            let disk = SmallDisk::mount(&scratch.directory(&format!("disk{}", node.id)))?;
            symlink(disk.path.join("data"), node.data()).expect("a link");
            disks.push(disk);
            node.program = program.to_owned();
            node.configure("segment_mib = 8");
            node.archive(&format!(
                "url = \"{}\"\nupload_interval = \"5s\"\n",
                archive.display()
            ));
        }
        cluster.bootstrap();
        let layout = Layout {
            nodes: 3,
            servers: 3,
            versions: Versions::all(VERSION),
            proxied: true,
            ..Layout::PAIR
        };
        let set = ReplicaSet::with(scratch, cluster, layout, &FLAGS);
        set.succeeds(&words(
            "failover enable --after 1s --promote --attach-old-source",
        ));
        set.succeeds(&words("retention set --age 2m"));

        cdc::create_accounts(&set.servers[0]);
        cdc::create_tables(&set.servers[0], 500);
        cdc::set_query_server(set.follower(), &["--source"]);
        let broker = Broker::start(&set.scratch, &["log.roll.ms=120000"]);
        for (name, guarantee) in SINKS {
            set.succeeds(&words(&format!(
                "sinks add {name} --kafka {} --tables k.* --snapshot --delivery {guarantee} \
                 --on-stale resnapshot --resnapshot-interval 5s",
                broker.address()
            )));
        }

        let haproxy = HaProxy::start(&set);
        let direct = Vec::from_iter(set.servers.iter().map(Server::port));
        let ports = [&direct[..], &[haproxy.port(); 2]].concat();
        let mut operator = Operator::of(&set.scratch, &set.cluster.nodes[0], VERSION);
        operator.export("KINGBUS_SOURCE_PASSWORD", REPL);
        Some(Site {
            clients: Clients::start(&ports, Workload::Oltp, Duration::from_millis(100)),
            churn: Some(Churn::start(direct)),
            haproxy,
            broker,
            operator,
            set,
            disks,
            jobs: 0,
        })
    }

    pub(super) fn run(&self, line: &str) -> String {
        self.set.succeeds(&words(line))
    }

    pub(super) fn source(&self) -> &Server {
        &self.set.servers[self.set.source_index()]
    }

    /// Restarts one node at a time with this binary, the leader last.
    pub(super) fn replace_binaries(&mut self, program: &Path) {
        eprintln!("the nodes restart with {}", program.display());
        let leader = self.set.cluster.leader();
        for at in (0..3).filter(|at| *at != leader).chain([leader]) {
            let node = &mut self.set.cluster.nodes[at];
            node.stop();
            node.program = program.to_owned();
            node.start();
            self.set.cluster.wait_serving();
            self.clients.wait_commits(self.source(), 5);
        }
        self.converge(None);
    }

    /// Rebuilds diverged servers, waits until there is no alert, and checks the ledger.
    pub(super) fn converge(&mut self, sessions: Option<Sessions>) {
        let source = loop {
            match converge_or_diverged(&self.set, sessions.as_ref()) {
                Ok(source) => break &self.set.servers[source],
                Err(diverged) => self.rebuild(diverged, ""),
            }
        };
        if let Some(sessions) = sessions {
            sessions.assert_stored(source);
        }
        self.haproxy.connect_to(source);
        self.clients.wait_commits(source, 5);
        let history = self.clients.history().clone();
        history.assert_one_writer();
        history.assert_stored(source);
    }

    pub(super) fn rebuild(&mut self, at: usize, options: &str) {
        let line = format!("replicas rebuild {} --yes {options}", self.set.address(at));
        eprintln!("  $ kingbus {line}");
        let rebuilt = self
            .operator
            .run_supervising(&line, &mut self.set.servers[at]);
        rebuilt.expect(0, "");
    }

    /// Waits until a sink has all changes, and none of its tables is stale or being read.
    pub(super) fn wait_live(&self, name: &str) {
        self.set
            .wait_status(&format!("the tables of {name} are live"), |status| {
                let sink = status["sinks"]
                    .as_array()?
                    .iter()
                    .find(|sink| sink["name"] == name)?;
                let mut tables = sink["tables"].as_array()?.iter();
                tables.all(|table| table["state"] == "live").then_some(())
            });
    }

    pub(super) fn finish(mut self) {
        self.churn = None;
        let source = self.set.source_index();
        let history = self.clients.stop();
        let source = &self.set.servers[source];
        history.assert_one_writer();
        history.assert_stored(source);
        for server in &self.set.servers {
            wait_same_executed(source, server);
            assert_same_data(source, server);
        }
        for (name, _) in SINKS {
            wait_delivered(self.set.cluster.leader_node(), name);
            let copy = compacted(&self.broker.records(&format!("{name}.k.")));
            assert_eq!(copy.differences(source), [""; 0], "the copy of {name}");
        }
    }
}
