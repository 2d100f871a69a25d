//! Starts the standard test topology: a source, a kingbus cluster that replicates from it, and a
//! replica of the cluster.

use crate::check::follow;
use crate::kingbus::Cluster;
use crate::mysqld::Server;
use crate::scratch::Scratch;
use crate::wait::seconds;

/// A running source, cluster and replica.
#[derive(Debug)]
pub struct Topology {
    /// Replicates from the nodes, and fails over between them.
    pub replica: Server,
    pub cluster: Cluster,
    /// The MySQL source.
    pub source: Server,
    /// Holds the files of all servers; dropped last.
    pub scratch: Scratch,
}

impl Topology {
    /// Starts all servers empty. The cluster replicates from the source's first transaction.
    pub fn new(name: &str, nodes: usize, source_flags: &[&str]) -> Topology {
        let scratch = Scratch::new(name);
        let cluster = Cluster::start(&scratch, nodes);
        let source = Server::start(&scratch, "source", source_flags);
        let port = source.port();
        Topology::with(scratch, cluster, source, port)
    }

    /// Completes the topology from an existing cluster and source. The nodes connect to the source
    /// at `port`.
    pub fn with(scratch: Scratch, cluster: Cluster, source: Server, port: u16) -> Topology {
        cluster.follow(port, "earliest");
        cluster.wait_source("streaming", seconds(30));
        cluster.wait_serving();
        let replica = Server::start(&scratch, "replica", &["--replica-parallel-workers=2"]);
        follow(&replica, &cluster.ports());
        Topology {
            replica,
            cluster,
            source,
            scratch,
        }
    }
}
