//! Runs Apache Kafka in KRaft mode.
//!
//! | listener | protocol | authorization |
//! |---|---|---|
//! | [`Broker::address`], [`Broker::direct`] | plaintext | super user |
//! | [`Broker::sasl`] of one broker | PLAIN, and OAUTHBEARER with unsecured JWTs | ACLs |
//! | [`Broker::sasl`] of a cluster | TLS with SCRAM-SHA-256 and SCRAM-SHA-512 | ACLs |

mod admin;
pub mod receivers;
mod records;
pub mod registry;
mod server;
mod shared;
mod wire;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{self, Command};
use std::sync::atomic::{AtomicU32, Ordering};

pub use self::admin::{Operation, Resource, Topic};
pub use self::records::{Isolation, Record, raw_records, records};
pub use self::server::java;
use self::server::{Ports, Server};
use crate::process::Process;
use crate::scratch::Scratch;

/// The SASL accounts. `admin` is a super user; the others have only what [`Broker::grant`] gives them.
pub const USERS: [&str; 4] = ["admin", "alice", "bob", "carol"];
/// The password of every account.
pub const PASSWORD: &str = "kafka-secret";

/// Returns a name for a sink or topic on the shared broker. No other name starts with it.
pub fn unique(name: &str) -> String {
    static COUNT: AtomicU32 = AtomicU32::new(0);
    let count = COUNT.fetch_add(1, Ordering::Relaxed);
    format!("{name}{}n{count}x", process::id())
}

/// One broker, or a cluster of them. A broker's ID is its index.
#[derive(Debug)]
pub struct Broker {
    servers: Vec<Server>,
    /// Empty for the shared broker, which no test may stop.
    processes: Vec<Process>,
    ca: Option<PathBuf>,
}

impl Broker {
    /// Returns the broker that all tests of this run share. Use [`unique`] names on it.
    pub fn shared() -> Broker {
        Broker {
            servers: vec![shared::server()],
            processes: Vec::new(),
            ca: None,
        }
    }

    /// Starts a private broker with extra `KEY=VALUE` properties.
    pub fn start(scratch: &Scratch, properties: &[&str]) -> Broker {
        Broker::launch(scratch, &[Ports::free()], None, properties)
    }

    /// Starts a private broker that listens for clients on `port`, but advertises the port of a proxy.
    pub fn behind_proxy(scratch: &Scratch, port: u16, proxy: u16, properties: &[&str]) -> Broker {
        let ports = Ports {
            client: port,
            advertised: proxy,
            ..Ports::free()
        };
        Broker::launch(scratch, &[ports], None, properties)
    }

    /// Starts three brokers. Topics have three replicas by default, of which two must be in sync.
    pub fn cluster(scratch: &Scratch, properties: &[&str]) -> Broker {
        let ports = [(); 3].map(|()| Ports::free());
        let ca = server::create_certificate(&scratch.directory(&unique("kafka-tls")));
        Broker::launch(scratch, &ports, Some(ca), properties)
    }

    fn launch(scratch: &Scratch, all: &[Ports], ca: Option<PathBuf>, extra: &[&str]) -> Broker {
        let mut servers = Vec::new();
        for (id, &ports) in all.iter().enumerate() {
            let directory = scratch.directory(&format!("kafka-{}", ports.direct));
            let server = Server { directory, ports };
            server.format(id, all, ca.as_deref(), extra);
            servers.push(server);
        }
        let mut processes: Vec<_> = servers.iter().map(Server::start).collect();
        for (server, process) in servers.iter().zip(&mut processes) {
            server.wait_started(1, || process.ended().is_some());
        }
        Broker {
            servers,
            processes,
            ca,
        }
    }

    /// Returns the plaintext bootstrap servers, through the proxy if there is one.
    pub fn address(&self) -> String {
        self.addresses(|ports| ports.advertised)
    }

    /// Returns plaintext bootstrap servers that bypass the proxy.
    pub fn direct(&self) -> String {
        self.addresses(|ports| ports.direct)
    }

    /// Returns the bootstrap servers that require one of the [`USERS`].
    pub fn sasl(&self) -> String {
        self.addresses(|ports| ports.sasl)
    }

    fn addresses(&self, port: fn(Ports) -> u16) -> String {
        let address = |server: &Server| format!("127.0.0.1:{}", port(server.ports));
        self.servers
            .iter()
            .map(address)
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns the PEM file with which clients verify a cluster.
    pub fn ca(&self) -> &Path {
        self.ca.as_deref().expect("only a cluster has TLS")
    }

    pub fn kill(&mut self, id: usize) {
        self.processes[id].kill();
    }

    /// Kills a broker if it is running, and starts it with the same data and ports.
    pub fn restart(&mut self, id: usize) {
        self.kill(id);
        let server = &self.servers[id];
        let starts = server.starts();
        self.processes[id] = server.start();
        server.wait_started(starts + 1, || self.processes[id].ended().is_some());
    }

    /// Copies a broker's disk, as a volume snapshot does.
    pub fn save_disk(&self, id: usize) {
        self.freeze(id);
        let mut copy = Command::new("cp");
        copy.current_dir(&self.servers[id].directory)
            .args(["-a", "data", "saved"]);
        assert!(copy.status().expect("cp runs").success());
        self.thaw(id);
    }

    /// Removes the commit marker at the end of a topic's first partition from the saved disk.
    pub fn cut_saved_marker(&self, id: usize, topic: &str) {
        const MARKER_BYTES: usize = 78;
        let segment = format!("saved/{topic}-0/{:020}.log", 0);
        let segment = self.servers[id].directory.join(segment);
        let bytes = fs::read(&segment).expect("the first segment");
        fs::write(segment, &bytes[..bytes.len() - MARKER_BYTES]).expect("written");
    }

    /// Restarts a broker with the saved disk.
    pub fn restore_disk(&mut self, id: usize) {
        self.kill(id);
        let directory = &self.servers[id].directory;
        fs::remove_dir_all(directory.join("data")).expect("removed");
        fs::rename(directory.join("saved"), directory.join("data")).expect("renamed");
        self.restart(id);
    }

    pub fn freeze(&self, id: usize) {
        self.processes[id].freeze();
    }

    pub fn thaw(&self, id: usize) {
        self.processes[id].thaw();
    }
}

fn run(command: &mut Command) {
    let output = command
        .output()
        .unwrap_or_else(|error| panic!("cannot run {command:?}: {error}"));
    assert!(output.status.success(), "{command:?}: {output:?}");
}
