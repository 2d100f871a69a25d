//! Runs the topology of the failover tests: a source, candidates that replicate from kingbus, and the
//! applications that write to them.

mod clients;
mod haproxy;
mod history;

use std::fs;

use mysql::Conn;
use mysql::prelude::Queryable;
use serde_json::Value;

pub use self::clients::{APP, Clients, Workload, connect_as_app};
pub use self::haproxy::HaProxy;
pub use self::history::History;
use crate::check::{connected_port, follow, wait_same_executed};
use crate::kingbus::{Cluster, Node};
use crate::matrix::Versions;
use crate::mysqld::{REPL, SEMI_SYNC, Server, Version};
use crate::proxy::Proxy;
use crate::scratch::Scratch;
use crate::wait;

const FLAGS: &[&str] = &[
    SEMI_SYNC,
    "--relay-log-recovery=ON",
    "--report-host=127.0.0.1",
    "--replica-parallel-workers=2",
];

/// The shape of a [`ReplicaSet`].
#[derive(Clone, Copy, Debug)]
pub struct Layout {
    pub nodes: usize,
    /// Number of MySQL servers, including the source.
    pub servers: usize,
    pub versions: Versions,
    pub semi_sync: bool,
    /// Whether kingbus and HAProxy reach each server through a [`Proxy`], without TLS, and the links
    /// between the nodes can be cut.
    pub proxied: bool,
    /// Whether kingbus gets the privileges for failover and is told about the candidates.
    pub managed: bool,
}

impl Layout {
    /// One node, a semi-sync source and one candidate.
    pub const PAIR: Layout = Layout {
        nodes: 1,
        servers: 2,
        versions: Versions::DEFAULT,
        semi_sync: true,
        proxied: false,
        managed: true,
    };
}

/// MySQL servers and the cluster that manages them. Servers are identified by their index.
#[derive(Debug)]
pub struct ReplicaSet {
    pub cluster: Cluster,
    /// The first one starts as the source.
    pub servers: Vec<Server>,
    /// One for each server, or none.
    pub proxies: Vec<Proxy>,
    /// Holds the files of all servers; dropped last.
    pub scratch: Scratch,
}

impl ReplicaSet {
    /// Starts everything. The source has the schema of [`Clients`], and the other servers are
    /// read-only and have caught up.
    pub fn start(name: &str, layout: Layout) -> ReplicaSet {
        let scratch = Scratch::new(name);
        let cluster = match layout.proxied {
            true => Cluster::start_with_links(&scratch, layout.nodes),
            false => Cluster::start(&scratch, layout.nodes),
        };
        ReplicaSet::with(scratch, cluster, layout, &[])
    }

    /// Like [`start`](Self::start), with running nodes, and more flags for the servers.
    pub fn with(scratch: Scratch, cluster: Cluster, layout: Layout, flags: &[&str]) -> ReplicaSet {
        let flags = [FLAGS, flags].concat();
        let mut servers = vec![layout.versions.start_source(&scratch, &flags)];
        for at in 1..layout.servers {
            servers.push(layout.versions.start_candidate(
                &scratch,
                &format!("candidate{at}"),
                &flags,
            ));
        }
        let proxied = servers.iter().filter(|_| layout.proxied);
        let proxies = proxied.map(|server| Proxy::start(server.port())).collect();
        let set = ReplicaSet {
            cluster,
            servers,
            proxies,
            scratch,
        };
        let source = &set.servers[0];
        Clients::prepare(source);
        if layout.managed {
            grant_failover_privileges(source);
        }
        if layout.semi_sync {
            persist(source, "rpl_semi_sync_source_timeout = 3600000");
            persist(source, "rpl_semi_sync_source_enabled = ON");
        }
        set.set_source(0);
        set.cluster.wait_serving();
        for candidate in &set.servers[1..] {
            persist(candidate, "super_read_only = ON");
            follow(candidate, &set.cluster.ports());
        }
        for at in 1..layout.servers {
            wait_same_executed(source, &set.servers[at]);
            if layout.managed {
                set.add_candidate(at);
            }
        }
        set
    }

    /// Returns the port at which kingbus knows a server.
    pub fn port(&self, at: usize) -> u16 {
        self.proxies
            .get(at)
            .map_or(self.servers[at].port(), Proxy::port)
    }

    /// Returns the `HOST:PORT` at which kingbus knows a server.
    pub fn address(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.port(at))
    }

    /// Runs `kingbus source set` for a server.
    pub fn set_source(&self, at: usize) {
        self.configure(format!("source set --host {}", self.address(at)));
    }

    /// Runs `kingbus candidates add` for a server. Earlier servers are preferred.
    pub fn add_candidate(&self, at: usize) {
        self.configure(format!(
            "candidates add {} --priority {at}",
            self.address(at)
        ));
    }

    fn configure(&self, command: String) {
        let mut line = format!("{command} --user {REPL}");
        if !self.proxies.is_empty() {
            line += " --ssl-mode disabled --get-public-key";
        }
        self.succeeds(&line.split(' ').collect::<Vec<_>>());
    }

    /// Returns a follower, so that requests are forwarded, or the only node.
    pub fn follower(&self) -> &Node {
        &self.cluster.nodes[(self.cluster.leader() + 1) % self.cluster.nodes.len()]
    }

    /// Runs a command, which must succeed, and returns its output. It is repeated if a server
    /// was too slow for kingbus to check, as on a busy machine.
    pub fn succeeds(&self, arguments: &[&str]) -> String {
        let (text, succeeded) = wait::until("the servers respond in time", || {
            let (text, succeeded) = self.follower().command(arguments, Some(REPL));
            (succeeded || !text.contains("no response within")).then_some((text, succeeded))
        });
        if !succeeded {
            crate::report::command_failed(&format!("kingbus {arguments:?}: {text}"));
        }
        text
    }

    /// Runs a command, which must fail, and returns its output.
    pub fn fails(&self, arguments: &[&str]) -> String {
        let (text, succeeded) = self.follower().command(arguments, Some(REPL));
        assert!(!succeeded, "kingbus {arguments:?} succeeded: {text}");
        text
    }

    /// Returns the leader's status, if there is a leader.
    pub fn status(&self) -> Option<Value> {
        let mut nodes = self.cluster.nodes.iter();
        nodes.find_map(|node| node.status().filter(|status| status["leader"] == node.id))
    }

    /// Polls the leader's status until `look` returns a value.
    pub fn wait_status<T>(&self, what: &str, mut look: impl FnMut(&Value) -> Option<T>) -> T {
        wait::until(what, || look(&self.status()?))
    }

    /// Returns the index of the source in a status.
    pub fn source_in(&self, status: &Value) -> Option<usize> {
        (0..self.servers.len()).find(|&at| status["source"]["port"] == self.port(at))
    }

    /// Returns the index of the source.
    pub fn source_index(&self) -> usize {
        self.wait_status("a server is the source", |status| self.source_in(status))
    }

    /// Waits until kingbus replicates from this server, and no operation is in progress.
    pub fn wait_source(&self, at: usize) {
        self.wait_status(&format!("{} is the source", self.address(at)), |status| {
            (self.source_in(status)? == at && is_steady(status)).then_some(())
        });
    }

    /// Returns the entry of a candidate in a status.
    pub fn candidate_in<'a>(&self, status: &'a Value, at: usize) -> Option<&'a Value> {
        let all = failover_in(status)["candidates"].as_array()?;
        all.iter().find(|one| one["port"] == self.port(at))
    }

    /// Waits until a candidate is ready and the cluster has caught up with the source.
    pub fn wait_ready(&self, at: usize) {
        self.wait_status(&format!("{} is ready", self.address(at)), |status| {
            let is_current = is_steady(status) && failover_in(status)["had_all"] == true;
            (is_current && self.candidate_in(status, at)?["ready"] == true).then_some(())
        });
    }

    /// Waits until a candidate has this code among its `blockers` or its `warnings`.
    pub fn wait_check(&self, at: usize, list: &str, code: &str) {
        self.wait_status(&format!("{code} is among the {list}"), |status| {
            let checks = self.candidate_in(status, at)?[list].as_array()?;
            checks.iter().find(|check| check["code"] == code).map(drop)
        });
    }

    /// Waits for an alert whose text contains `part`, and returns that text.
    pub fn wait_alert(&self, name: &str, part: &str) -> String {
        self.wait_status(&format!("the alert {name} says: {part}"), |status| {
            let found = alerts_in(status).find(|alert| alert.0 == name && alert.1.contains(part));
            found.map(|alert| alert.1.to_owned())
        })
    }

    /// Waits until none of these alerts is raised.
    pub fn wait_cleared(&self, names: &[&str]) {
        self.wait_status(&format!("the alerts {names:?} clear"), |status| {
            alerts_in(status)
                .all(|alert| !names.contains(&alert.0))
                .then_some(())
        });
    }

    /// Returns the indexes of the running servers with `read_only = OFF`. None may be frozen.
    pub fn writable(&self) -> Vec<usize> {
        let is_writable = |server: &Server| server.is_running() && !server.is_read_only();
        (0..self.servers.len())
            .filter(|&at| is_writable(&self.servers[at]))
            .collect()
    }

    /// Like [`wait::until`]. If several servers are writable at the timeout, the test is not retried.
    pub fn wait_fenced<T>(&self, what: &str, look: impl FnMut() -> Option<T>) -> T {
        wait::poll(look).unwrap_or_else(|| {
            let writable = self.writable();
            assert!(
                writable.len() < 2,
                "{what}: servers {writable:?} are writable"
            );
            wait::timed_out(what)
        })
    }

    /// Kills the node from which a server replicates.
    pub fn kill_node_of(&mut self, server: usize) {
        let port = wait::until("it replicates", || connected_port(&self.servers[server]));
        let mut nodes = self.cluster.nodes.iter_mut();
        nodes
            .find(|node| node.port() == port)
            .expect("a node")
            .kill();
    }

    /// Adds top-level keys and further sections to the configuration of every node, and reloads it.
    pub fn reconfigure(&mut self, keys: &str, sections: &str) {
        for node in &mut self.cluster.nodes {
            let text = fs::read_to_string(node.config());
            let text = format!("{keys}\n{}\n{sections}\n", text.expect("a configuration"));
            fs::write(node.config(), text).expect("a configuration");
            node.reload();
        }
    }
}

impl Drop for ReplicaSet {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Some(status) = self.status()
        {
            eprintln!(
                "--- source: {}\n--- alerts: {}",
                status["source"], status["findings"]
            );
        }
    }
}

/// Returns the failover section of a status.
pub fn failover_in(status: &Value) -> &Value {
    &status["source"]["succession"]
}

/// Whether kingbus replicates from the source, and no operation is in progress.
pub fn is_steady(status: &Value) -> bool {
    status["source"]["state"] == "streaming" && failover_in(status)["operation"].is_null()
}

/// Returns the name and text of each alert in a status.
pub fn alerts_in(status: &Value) -> impl Iterator<Item = (&str, &str)> {
    let all = status["findings"].as_array().into_iter().flatten();
    all.filter_map(|one| one["name"].as_str().zip(one["text"].as_str()))
}

/// Whether a global variable is on. Its name is that of the latest version.
pub fn is_on(server: &Server, variable: &str) -> bool {
    let query = format!("SELECT @@GLOBAL.{}", server.version().translate(variable));
    server.row(&query) == Some(true)
}

/// Sets a global variable, and persists it if the server can.
pub fn persist(server: &Server, assignment: &str) {
    let scope = if server.version() >= Version::V8_0 {
        "PERSIST"
    } else {
        "GLOBAL"
    };
    server.run_translated(&[&format!("SET {scope} {assignment}")]);
}

fn grant_failover_privileges(source: &Server) {
    let admin = match source.version() >= Version::V8_0 {
        true => "REPLICATION_SLAVE_ADMIN, SYSTEM_VARIABLES_ADMIN, CONNECTION_ADMIN",
        false if source.version().is_mariadb() => {
            "SLAVE MONITOR, REPLICATION SLAVE ADMIN, REPLICATION MASTER ADMIN, READ_ONLY ADMIN, \
             CONNECTION ADMIN"
        }
        false => "SUPER",
    };
    source.run(&[&format!(
        "GRANT RELOAD, PROCESS, EVENT, REFERENCES, {admin} ON *.* TO '{REPL}'@'%'"
    )]);
}

/// Ends the replication connections to a server.
pub fn kill_dump_threads(root: &mut Conn) {
    kill_sessions(root, "command LIKE 'Binlog Dump%'");
}

fn kill_sessions(root: &mut Conn, condition: &str) {
    let query = format!("SELECT id FROM information_schema.processlist WHERE {condition}");
    for id in root.query::<u64, _>(query).expect("the process list") {
        // It may have ended by itself.
        let _ = root.query_drop(format!("KILL {id}"));
    }
}

/// Occupies every connection slot of a server until it is dropped, including the one that is reserved
/// for administrators.
#[derive(Debug)]
pub struct FullSlots([Conn; 2]);

impl FullSlots {
    /// Fills the slots and disconnects kingbus, whose logins then fail with error 1040.
    pub fn fill(server: &Server) -> FullSlots {
        let mut held = [server.connect(), server.connect()];
        // The server's own wait_timeout may be too short to hold a slot.
        for conn in &mut held {
            conn.query_drop("SET wait_timeout = 3600")
                .expect("a setting");
        }
        held[0]
            .query_drop("SET GLOBAL max_connections = 1")
            .expect("a lower limit");
        // The spare connections go first, or one would replace the dump.
        kill_sessions(
            &mut held[0],
            &format!("user = '{REPL}' AND command = 'Sleep'"),
        );
        kill_dump_threads(&mut held[0]);
        FullSlots(held)
    }
}

impl Drop for FullSlots {
    fn drop(&mut self) {
        // A server that has been killed has forgotten the limit.
        let _ = self.0[0].query_drop("SET GLOBAL max_connections = DEFAULT");
    }
}
