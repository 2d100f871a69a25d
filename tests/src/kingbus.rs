//! Runs kingbus nodes and clusters as processes.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};

use crate::http::{self, Response};
use crate::mysqld::REPL;
use crate::process::Process;
use crate::proxy::{Mode, Proxy};
use crate::scratch::Scratch;
use crate::wait::seconds;
use crate::{binaries, ports, s3, wait};

/// Timeout for a cluster to elect a leader and start serving.
const READY: Duration = Duration::from_secs(30);

/// The server UUID of all clusters.
pub const SERVER_UUID: &str = "4b1d0c0f-57a1-11ef-a8a1-0242ac120002";

/// The secret of all test clusters.
pub const SECRET: &str = "a secret of these tests, long enough";

/// One node, with its directory, its ports, and its process while it is running.
#[derive(Debug)]
pub struct Node {
    /// Node ID, starting at 1.
    pub id: usize,
    directory: PathBuf,
    replicas: u16,
    admin: u16,
    process: Option<Process>,
    /// The binary that it runs.
    pub program: PathBuf,
    /// The admin token that requests and commands send.
    pub token: Option<String>,
    /// A wrapper command for the binary, for example to limit its disk space; see [`Node::wrap`].
    wrap: Vec<String>,
    /// The file in which its inputs are recorded.
    record: Option<PathBuf>,
}

impl Node {
    /// Starts its process; see [`Cluster::wait_serving`].
    pub fn start(&mut self) {
        assert!(self.process.is_none(), "node {} is running", self.id);
        let mut command = match self.wrap.split_first() {
            None => Command::new(&self.program),
            Some((first, rest)) => {
                let mut command = Command::new(first);
                command.args(rest).arg(&self.program);
                command
            }
        };
        command
            .arg("serve")
            .arg("--config")
            .arg(self.directory.join("kingbus.toml"));
        if let Some(file) = &self.record {
            command.arg("--record").arg(file);
        }
        command.env_remove("KINGBUS_ADMIN");
        let name = format!("node {}", self.id);
        self.process = Some(Process::start(&name, command, &self.log_file()));
    }

    /// Adds a `[cluster]` section that lists only this node to its configuration.
    fn add_cluster_section(&self, secret: &str, address: &str, more: &str) {
        let id = self.id;
        let config = fs::read_to_string(self.config()).expect("it was written");
        let cluster = format!(
            "[cluster]\nid = {id}\nsecret = \"{secret}\"\n{more}\n\
             nodes = [{{ id = {id}, address = \"{address}\" }}]\n"
        );
        fs::write(self.config(), config + &cluster).expect("a configuration file");
    }

    /// Prepends these lines to its configuration.
    pub fn configure(&self, lines: &str) {
        let config = fs::read_to_string(self.config()).expect("it was written");
        fs::write(self.config(), format!("{lines}\n{config}")).expect("it can be written");
    }

    /// Sets a wrapper command for kingbus. The wrapper must `exec` its trailing arguments.
    pub fn wrap(&mut self, program: &[&str]) {
        self.wrap = program.iter().map(|&word| word.to_owned()).collect();
    }

    /// Replaces its `[archive]` section with these lines, and supplies the credentials of [`s3`].
    pub fn archive(&mut self, section: &str) {
        let text = fs::read_to_string(self.config()).expect("it was written");
        let before = text.split("[archive]\n").next().unwrap_or_default();
        let head = if section.is_empty() {
            ""
        } else {
            "[archive]\n"
        };
        fs::write(self.config(), format!("{before}{head}{section}")).expect("it can be written");
        let variables = s3::CREDENTIALS.map(|(name, value)| format!("{name}={value}"));
        self.wrap(&[&["env"][..], &variables.each_ref().map(String::as_str)].concat());
    }

    /// Records its inputs from the next start on, and returns the file.
    pub fn record(&mut self) -> PathBuf {
        let file = self.directory.join("recording");
        self.record = Some(file.clone());
        file
    }

    /// Kills it, as in a crash.
    pub fn kill(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill();
        }
    }

    /// Shuts it down gracefully.
    pub fn stop(&mut self) {
        self.process.take().expect("running").terminate(seconds(20));
    }

    /// Makes it reload its configuration, and waits until it has.
    pub fn reload(&mut self) {
        let reloads = |node: &Node| node.log().matches("reloaded the configuration").count();
        let before = reloads(self);
        self.process().hang_up();
        wait::until("the node reloads its configuration", READY, || {
            (reloads(self) > before).then_some(())
        });
    }

    /// Returns its process.
    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("running")
    }

    /// Whether its process is running.
    pub fn is_running(&mut self) -> bool {
        self.process
            .as_mut()
            .is_some_and(|process| process.ended().is_none())
    }

    /// Returns the MySQL port.
    pub fn port(&self) -> u16 {
        self.replicas
    }

    /// Returns the admin port.
    pub fn admin(&self) -> u16 {
        self.admin
    }

    /// Returns its data directory.
    pub fn data(&self) -> PathBuf {
        self.directory.join("data")
    }

    /// Returns the path of its configuration file.
    pub fn config(&self) -> PathBuf {
        self.directory.join("kingbus.toml")
    }

    /// Returns its server log.
    pub fn log(&self) -> String {
        let bytes = fs::read(self.log_file()).unwrap_or_default();
        String::from_utf8_lossy(&bytes).into_owned()
    }

    fn log_file(&self) -> PathBuf {
        self.directory.join("log")
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Option<Response> {
        let header = self
            .token
            .as_ref()
            .map(|token| format!("Authorization: Bearer {token}"));
        let request = format!("{method} {path}");
        http::request_with(self.admin, &request, header.as_deref().as_slice(), body).ok()
    }

    /// Returns the result of `GET /status`, or `None` if the node does not respond.
    pub fn status(&self) -> Option<Value> {
        let response = self.request("GET", "/status", "")?;
        let answers = response.code == 200;
        answers.then(|| serde_json::from_str(&response.body).ok())?
    }

    /// Returns a string from the status by JSON pointer, such as `/source/error`, if there is one.
    pub fn text(&self, pointer: &str) -> Option<String> {
        self.status()?.pointer(pointer)?.as_str().map(str::to_owned)
    }

    /// Returns the cluster version that it reports.
    pub fn cluster_version(&self) -> Option<u64> {
        self.status()?["speaks"].as_u64()
    }

    /// Waits until it reports this cluster version.
    pub fn wait_cluster_version(&self, version: u64) {
        let what = format!("node {} reports cluster version {version}", self.id);
        wait::until(&what, seconds(20), || {
            (self.cluster_version()? == version).then_some(())
        });
    }

    /// Whether it reports that it is serving replicas.
    pub fn serves(&self) -> bool {
        self.status()
            .is_some_and(|status| status["serving"] == true)
    }

    /// Returns its alerts, each as a name and the affected node.
    pub fn alerts(&self) -> Option<Vec<(String, Option<u64>)>> {
        let status = self.status()?;
        let all = status["findings"].as_array()?.iter();
        let all = all.map(|one| {
            let name = one["name"].as_str().unwrap_or("?").to_owned();
            (name, one["node"].as_u64())
        });
        Some(all.collect())
    }

    /// Starts a CLI command against this node's admin port, with the output in a file.
    pub fn spawn(&self, arguments: &[&str], output: &Path) -> Process {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("KINGBUS_ADMIN", format!("127.0.0.1:{}", self.admin));
        Process::start("kingbus", command, output)
    }

    /// Runs a CLI command against this node's admin port. Returns the output and whether it
    /// succeeded.
    pub fn command(&self, arguments: &[&str], password: Option<&str>) -> (String, bool) {
        let mut command = Command::new(&self.program);
        command
            .args(arguments)
            .env("KINGBUS_ADMIN", format!("127.0.0.1:{}", self.admin));
        command.envs(s3::CREDENTIALS);
        command.envs(
            self.token
                .iter()
                .map(|token| ("KINGBUS_ADMIN_TOKEN", token)),
        );
        if let Some(password) = password {
            command.env("KINGBUS_SOURCE_PASSWORD", password);
        }
        let output = command
            .output()
            .unwrap_or_else(|e| panic!("cannot run kingbus: {e}"));
        let mut text = String::from_utf8_lossy(&output.stdout).into_owned();
        text.push_str(&String::from_utf8_lossy(&output.stderr));
        (text, output.status.success())
    }
}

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
    /// Starts `count` directly connected nodes, and waits until they have a leader.
    pub fn start(scratch: &Scratch, count: usize) -> Cluster {
        let mut cluster = Cluster::prepare(scratch, count, false);
        cluster.start_all();
        cluster.leader();
        cluster
    }

    /// Like [`start`](Self::start), with a link that can be cut between each pair of nodes.
    pub fn start_with_links(scratch: &Scratch, count: usize) -> Cluster {
        let mut cluster = Cluster::prepare(scratch, count, true);
        cluster.start_all();
        cluster.leader();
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
                prepare_node(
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
        let (id, port) = (self.nodes.len() + 1, ports::free());
        let directory = scratch.directory(&format!("node{id}"));
        let mut node = prepare_node(&directory, id, &[]);
        let address = format!("127.0.0.1:{port}");
        node.add_cluster_section(&self.secret, &address, "join = true");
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
        wait::until("it answers again", READY, || node.status());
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
        wait::until("a majority names one leader", READY, || self.leader_now())
    }

    fn leader_now(&self) -> Option<usize> {
        let named: Vec<u64> = self
            .nodes
            .iter()
            .filter(|node| node.process.is_some())
            .filter_map(|node| node.status()?["leader"].as_u64())
            .collect();
        let at = self.nodes.iter().position(|node| {
            let votes = named.iter().filter(|&&id| id == node.id as u64).count();
            votes > self.nodes.len() / 2
        })?;
        self.nodes[at].process.is_some().then_some(at)
    }

    /// Waits until a node other than `old` is the leader. Use it when the old leader is dead or
    /// partitioned.
    pub fn leader_other_than(&self, old: usize) -> usize {
        wait::until("another node leads", READY, || {
            self.leader_now().filter(|&at| at != old)
        })
    }

    /// Waits until all running nodes serve replicas.
    pub fn wait_serving(&self) {
        wait::until("all nodes serve", seconds(60), || {
            let mut running = self.nodes.iter().filter(|node| node.process.is_some());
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
        wait::until("the source is set", READY, || {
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
    /// running nodes have applied the purge.
    pub fn purge(&self, to: &str) {
        wait::until("it is purged", seconds(120), || {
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
    pub fn wait_source(&self, state: &str, bound: Duration) -> Value {
        wait::until(&format!("the source is {state}"), bound, || {
            let status = self.nodes[self.leader_now()?].status()?;
            (status["source"]["state"] == state).then_some(status)
        })
    }

    /// Waits until every running node has this executed set.
    pub fn wait_executed(&self, executed: &str, bound: Duration) {
        for node in self.nodes.iter().filter(|node| node.process.is_some()) {
            wait::until(&format!("node {} has {executed}", node.id), bound, || {
                (node.text("/executed")? == executed).then_some(())
            });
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

fn prepare_node(directory: &Path, id: usize, addresses: &[u16]) -> Node {
    let replicas = ports::free();
    let admin = ports::free();
    let mut text = format!(
        "data = \"{}/data\"\n\
         [replicas]\nlisten = \"127.0.0.1:{replicas}\"\nuser = \"{REPL}\"\npassword = \"{REPL}\"\n\
         [admin]\nlisten = \"127.0.0.1:{admin}\"\n\
         [identity]\nserver_id = 33070\n\
         server_uuid = \"{SERVER_UUID}\"\n",
        directory.display(),
    );
    if addresses.len() > 1 {
        text.push_str(&format!(
            "[cluster]\nid = {id}\nsecret = \"{SECRET}\"\nnodes = [\n"
        ));
        for (at, port) in addresses.iter().enumerate() {
            writeln!(
                text,
                "  {{ id = {}, address = \"127.0.0.1:{port}\" }},",
                at + 1
            )
            .expect("a string takes all");
        }
        text.push_str("]\n");
    }
    fs::write(directory.join("kingbus.toml"), text).expect("a configuration file");
    Node {
        id,
        directory: directory.to_owned(),
        replicas,
        admin,
        process: None,
        program: binaries::kingbus(),
        token: None,
        wrap: Vec::new(),
        record: None,
    }
}
