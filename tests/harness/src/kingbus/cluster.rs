//! Runs a cluster of nodes, finds its leader, and waits for its state.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use kingbus_binlog::gtid::GtidSet;
use serde_json::{Value, json};

use super::{Node, SECRET};
use crate::check::assert_no_gap;
use crate::http::Response;
use crate::mysqld::REPL;
use crate::proxy::{Mode, Proxy};
use crate::scratch::Scratch;
use crate::{binaries, ports, wait};

/// A cluster of one or three nodes.
#[derive(Debug)]
pub struct Cluster {
    /// In order of node ID.
    pub nodes: Vec<Node>,
    /// `(from, to, link)` for each proxied link, if links were requested. `from` and `to` index
    /// `nodes`.
    links: Vec<(usize, usize, Proxy)>,
    /// The cluster secret, which a joining node needs.
    secret: String,
}

impl Cluster {
    /// Starts `count` directly connected nodes, and waits until they are [ready](Node::wait_ready).
    pub fn start(scratch: &Scratch, count: usize) -> Cluster {
        let mut cluster = Cluster::prepare(scratch, count, false);
        cluster.bootstrap();
        cluster
    }

    /// Like [`start`](Self::start), with a link that can be cut between each pair of nodes.
    pub fn start_with_links(scratch: &Scratch, count: usize) -> Cluster {
        let mut cluster = Cluster::prepare(scratch, count, true);
        cluster.bootstrap();
        cluster
    }

    /// Writes the configuration files without starting anything.
    pub fn prepare(scratch: &Scratch, count: usize, with_links: bool) -> Cluster {
        let peers: Vec<u16> = (0..count).map(|_| ports::free()).collect();
        let mut links = Vec::new();
        if with_links {
            for from in 0..count {
                for to in (0..count).filter(|&to| to != from) {
                    links.push((from, to, Proxy::start(peers[to])));
                }
            }
        }
        let nodes = (0..count)
            .map(|at| {
                let link = |to| links.iter().find(|link| link.0 == at && link.1 == to);
                let addresses: Vec<u16> = (0..count)
                    .map(|to| link(to).map_or(peers[to], |l| l.2.port()))
                    .collect();
                Node::prepare(
                    &scratch.directory(&format!("node{}", at + 1)),
                    at + 1,
                    &addresses,
                )
            })
            .collect();
        let secret = SECRET.to_owned();
        Cluster {
            nodes,
            links,
            secret,
        }
    }

    /// Starts an additional node, which still has to be added to the cluster. Returns its peer
    /// address.
    pub fn join(&mut self, scratch: &Scratch) -> String {
        self.join_with(scratch, binaries::kingbus())
    }

    /// Like [`Cluster::join`], with another binary.
    pub fn join_with(&mut self, scratch: &Scratch, program: PathBuf) -> String {
        let (id, port) = (self.nodes.len() + 1, ports::free());
        let directory = scratch.directory(&format!("node{id}"));
        let mut node = Node::prepare(&directory, id, &[]);
        let address = format!("127.0.0.1:{port}");
        node.add_cluster_section(&self.secret, &address, "join = true");
        node.program = program;
        node.start();
        self.nodes.push(node);
        address
    }

    /// Restarts a node that was bootstrapped without `[cluster]` with that section, so that other
    /// nodes can join.
    pub fn enable_clustering(&mut self) {
        let node = &mut self.nodes[0];
        node.stop();
        let secret = fs::read_to_string(node.config().with_extension("secret"));
        self.secret = secret
            .expect("a standalone node has its own")
            .trim_end()
            .to_owned();
        node.add_cluster_section(&self.secret, &format!("127.0.0.1:{}", ports::free()), "");
        node.start();
        wait::until("it answers again", || node.status());
    }

    /// Starts a [prepared](Self::prepare) cluster, and waits until all nodes are [ready](Node::wait_ready).
    pub fn bootstrap(&mut self) {
        self.start_all();
        self.nodes.iter().for_each(Node::wait_ready);
    }

    /// Starts all nodes that are not running.
    pub fn start_all(&mut self) {
        for node in &mut self.nodes {
            if !node.is_running() {
                node.kill();
                node.start();
            }
        }
    }

    /// Waits until a quorum agrees on the leader, and returns its index.
    pub fn leader(&self) -> usize {
        wait::until("a majority names one leader", || self.leader_now())
    }

    /// Returns the current leader. Do not keep it across a wait, because a busy machine causes elections.
    pub fn leader_node(&self) -> &Node {
        &self.nodes[self.leader()]
    }

    fn leader_now(&self) -> Option<usize> {
        let named: Vec<u64> = self
            .nodes
            .iter()
            .filter(|node| node.is_started())
            .filter_map(|node| node.status()?["leader"].as_u64())
            .collect();
        let at = self.nodes.iter().position(|node| {
            let votes = named.iter().filter(|&&id| id == node.id as u64).count();
            votes > self.nodes.len() / 2
        })?;
        self.nodes[at].is_started().then_some(at)
    }

    /// Waits until a node other than `old` is the leader. Use it when the old leader is dead or
    /// partitioned.
    pub fn leader_other_than(&self, old: usize) -> usize {
        wait::until("another node leads", || {
            self.leader_now().filter(|&at| at != old)
        })
    }

    /// Waits until all running nodes serve replicas.
    pub fn wait_serving(&self) {
        wait::until("all nodes serve", || {
            let mut running = self.nodes.iter().filter(|node| node.is_started());
            running.all(Node::serves).then_some(())
        });
    }

    /// Configures a source on 127.0.0.1 with the account [`REPL`]. `start` is `earliest`, `now` or
    /// a GTID set.
    pub fn follow(&self, port: u16, start: &str) {
        let body = json!({
            "host": "127.0.0.1", "port": port, "user": REPL, "password": REPL, "start": start,
        });
        self.put_source(&body);
    }

    /// Like [`follow`](Self::follow), but without TLS, so that results are comparable with those of
    /// version 0.1.
    pub fn follow_without_tls(&self, port: u16, start: &str) {
        let body = json!({
            "host": "127.0.0.1", "port": port, "user": REPL, "password": REPL, "start": start,
            "ssl_mode": "disabled", "get_public_key": true,
        });
        self.put_source(&body);
    }

    /// Sends `PUT /source` to the leader, retrying until it succeeds.
    pub fn put_source(&self, body: &Value) {
        wait::until("the source is set", || {
            let response = self.admin("PUT", "/source", &body.to_string())?;
            let code = response.code;
            assert!(
                (200..300).contains(&code) || code == 503,
                "PUT /source: {response:?}"
            );
            (code != 503).then_some(())
        });
    }

    /// Sends a request to the leader. Returns `None` if there is no leader or it does not respond.
    pub fn admin(&self, method: &str, path: &str, body: &str) -> Option<Response> {
        self.nodes[self.leader_now()?].request(method, path, body)
    }

    /// Purges everything before this file as soon as it is no longer pinned, and waits until all
    /// running nodes have applied the purge. Disconnected replicas are forgotten.
    pub fn purge(&self, to: &str) {
        wait::until("it is purged", || {
            let status = self.nodes[self.leader_now()?].status()?;
            for replica in status["disconnected_replicas"]
                .as_array()
                .into_iter()
                .flatten()
            {
                self.admin(
                    "DELETE",
                    &format!("/v1/replicas/{}", replica["server_id"]),
                    "",
                );
            }
            self.admin("POST", "/purge", &json!({ "to": to }).to_string())
                .filter(|answer| answer.code == 200)?;
            let mut firsts = self
                .nodes
                .iter()
                .filter_map(|node| node.text("/first_file"));
            firsts.all(|first| first == to).then_some(())
        });
    }

    /// Waits until the leader reports that the source is in this state.
    pub fn wait_source(&self, state: &str) -> Value {
        wait::until(&format!("the source is {state}"), || {
            let status = self.nodes[self.leader_now()?].status()?;
            (status["source"]["state"] == state).then_some(status)
        })
    }

    /// Waits until every running node has this executed set, or is at this MariaDB position.
    pub fn wait_executed(&self, executed: &str) {
        for node in self.nodes.iter().filter(|node| node.is_started()) {
            let has_it = || {
                let stored: GtidSet = node.text("/executed")?.parse().ok()?;
                (executed.parse() == Ok(stored.position())).then_some(())
            };
            if wait::poll(has_it).is_none() {
                let (name, found) = (
                    format!("node {}", node.id),
                    node.text("/executed").unwrap_or_default(),
                );
                assert_no_gap(&name, executed, &found);
                wait::timed_out(&format!("{name} has {executed}. It has {found}"));
            }
        }
    }

    /// Sets the mode of the links between one node and all others, in both directions.
    pub fn set_links(&self, at: usize, mode: Mode) {
        for (_, _, link) in self
            .links
            .iter()
            .filter(|link| link.0 == at || link.1 == at)
        {
            link.set(mode);
        }
    }

    /// Returns the proxied links, each with the index of the node that sends over it.
    pub fn links(&self) -> impl Iterator<Item = (usize, &Proxy)> {
        self.links.iter().map(|(from, _, link)| (*from, link))
    }

    /// Sets the one-way network delay between nodes.
    pub fn set_link_delay(&self, delay: Duration) {
        for (_, _, link) in &self.links {
            link.set_delay(delay);
        }
    }

    /// Returns the MySQL ports of all nodes.
    pub fn ports(&self) -> Vec<u16> {
        self.nodes.iter().map(Node::port).collect()
    }
}
