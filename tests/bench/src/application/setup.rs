//! Starts the servers that acknowledge the source's commits.

use std::path::{Path, PathBuf};
use std::time::Duration;

use kingbus_harness::binaries;
use kingbus_harness::check::follow;
use kingbus_harness::kingbus::Cluster;
use kingbus_harness::mysqld::Server;
use kingbus_harness::process::Process;
use kingbus_harness::proxy::Proxy;
use kingbus_harness::scratch::Scratch;

use crate::latency_baseline;

/// What a commit waits for.
pub(super) enum Setup {
    Alone,
    /// One MySQL replica with default settings, which acknowledges before it syncs.
    Replica,
    /// Two MySQL replicas with `sync_relay_log = 1`.
    DurableReplicas,
    /// Three nodes that run this binary.
    Nodes(PathBuf),
    NodesWithoutSourceTls,
    Relay,
}

/// The processes of a setup, which end when this is dropped.
pub(super) enum Running {
    Replicas(Vec<Server>),
    Nodes(Cluster),
    Relay(Vec<Process>),
}

/// Links with a one-way delay.
pub(super) struct Network {
    delay: Duration,
    proxies: Vec<Proxy>,
}

impl Setup {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Setup::Alone => "unreplicated",
            Setup::Replica => "default_replica",
            Setup::DurableReplicas => "durable_replicas",
            Setup::Nodes(_) => "nodes",
            Setup::NodesWithoutSourceTls => "plaintext",
            Setup::Relay => "relay",
        }
    }

    /// Returns the number of semi-sync replicas that the source sees.
    pub(super) fn acknowledgements(&self) -> u64 {
        match self {
            Setup::Alone => 0,
            Setup::Replica | Setup::Nodes(_) | Setup::NodesWithoutSourceTls | Setup::Relay => 1,
            Setup::DurableReplicas => 2,
        }
    }

    /// Starts replicating from the end of the source's binlog.
    pub(super) fn start(
        &self,
        scratch: &Scratch,
        source: &Server,
        network: &mut Network,
    ) -> Running {
        let port = network.link_to(source.port());
        let executed = source.executed();
        let replica = |name, flags| receiving_replica(scratch, name, flags, port, &executed);
        match self {
            Setup::Alone => Running::Replicas(Vec::new()),
            Setup::Replica => Running::Replicas(vec![replica("replica", &[])]),
            Setup::DurableReplicas => Running::Replicas(vec![
                replica("replica1", &["--sync-relay-log=1"]),
                replica("replica2", &["--sync-relay-log=1"]),
            ]),
            Setup::Nodes(binary) => {
                let cluster = network.start_cluster(scratch, binary);
                cluster.follow(port, "now");
                Running::Nodes(cluster)
            }
            Setup::NodesWithoutSourceTls => {
                let cluster = network.start_cluster(scratch, &binaries::kingbus());
                cluster.follow_without_tls(port, "now");
                Running::Nodes(cluster)
            }
            Setup::Relay => Running::Relay(latency_baseline::start_semi_sync(
                port,
                &executed,
                scratch.path(),
                |port| network.link_to(port),
            )),
        }
    }
}

/// Starts a replica that does not apply, since that would take the source's cores.
fn receiving_replica(
    scratch: &Scratch,
    name: &str,
    flags: &[&str],
    port: u16,
    executed: &str,
) -> Server {
    let semi_sync = [
        "--plugin-load-add=semisync_replica.so",
        "--loose-rpl-semi-sync-replica-enabled=ON",
    ];
    let replica = Server::start(scratch, name, &[flags, &semi_sync].concat());
    replica.run(&[&format!("SET GLOBAL gtid_purged = '{executed}'")]);
    follow(&replica, &[port]);
    replica.run(&["STOP REPLICA SQL_THREAD"]);
    replica
}

impl Running {
    pub(super) fn cpu(&mut self) -> Duration {
        match self {
            Running::Replicas(all) => all.iter().map(|one| one.process().cpu()).sum(),
            Running::Nodes(all) => all.nodes.iter_mut().map(|one| one.process().cpu()).sum(),
            Running::Relay(all) => all.iter().map(Process::cpu).sum(),
        }
    }
}

impl Network {
    pub(super) fn new(delay: Duration) -> Network {
        Network {
            delay,
            proxies: Vec::new(),
        }
    }

    /// Returns the port through which `target` is reached.
    fn link_to(&mut self, target: u16) -> u16 {
        if self.delay.is_zero() {
            return target;
        }
        let proxy = Proxy::start(target);
        proxy.set_delay(self.delay);
        let port = proxy.port();
        self.proxies.push(proxy);
        port
    }

    fn start_cluster(&self, scratch: &Scratch, binary: &Path) -> Cluster {
        let mut cluster = Cluster::prepare(scratch, 3, !self.delay.is_zero());
        for node in &mut cluster.nodes {
            binary.clone_into(&mut node.program);
        }
        cluster.set_link_delay(self.delay);
        cluster.start_all();
        cluster.leader();
        cluster
    }
}
