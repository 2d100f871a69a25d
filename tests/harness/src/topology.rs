//! Starts the standard test topology: a source, a kingbus cluster that replicates from it, and a
//! replica of the cluster.

use crate::check::follow;
use crate::kingbus::Cluster;
use crate::matrix::Versions;
use crate::mysqld::{Server, Version};
use crate::scratch::Scratch;
use crate::wait;

/// A running source, cluster and replica.
#[derive(Debug)]
pub struct Topology {
    /// Replicates from the nodes, and fails over between them unless it is 5.7.
    pub replica: Server,
    pub cluster: Cluster,
    /// The MySQL source.
    pub source: Server,
    /// Holds the files of all servers; dropped last.
    pub scratch: Scratch,
}

impl Topology {
    /// Like [`start`](Self::start), always with the latest MySQL version.
    pub fn new(name: &str, nodes: usize, source_flags: &[&str]) -> Topology {
        Topology::start(name, nodes, Versions::DEFAULT, source_flags)
    }

    /// Starts all servers empty. The cluster replicates from the source's first transaction.
    pub fn start(name: &str, nodes: usize, versions: Versions, source_flags: &[&str]) -> Topology {
        let scratch = Scratch::new(name);
        let cluster = Cluster::start(&scratch, nodes);
        let source = versions.start_source(&scratch, source_flags);
        let port = source.port();
        Topology::with_replica(scratch, cluster, source, port, versions.replica())
    }

    /// Like [`with_replica`](Self::with_replica), with a replica of the source's version.
    pub fn with(scratch: Scratch, cluster: Cluster, source: Server, port: u16) -> Topology {
        let version = source.version();
        Topology::with_replica(scratch, cluster, source, port, version)
    }

    /// Completes the topology from an existing cluster and source. The nodes connect to the source
    /// at `port`.
    pub fn with_replica(
        scratch: Scratch,
        cluster: Cluster,
        source: Server,
        port: u16,
        version: Version,
    ) -> Topology {
        cluster.follow(port, "earliest");
        cluster.wait_source("streaming");
        cluster.wait_serving();
        let replica = Server::start_version(
            &scratch,
            "replica",
            version,
            &["--replica-parallel-workers=2"],
        );
        follow(&replica, &cluster.ports());
        Topology {
            replica,
            cluster,
            source,
            scratch,
        }
    }

    /// Identifies the leader's current connection to the source.
    pub fn source_connection(&self) -> SourceConnection {
        let current_term = || self.cluster.wait_source("streaming")["term"].as_u64();
        let query =
            "SELECT id FROM information_schema.processlist WHERE command LIKE 'Binlog Dump%'";
        wait::until("the source has a dump thread", || {
            let (term, dumps) = (current_term()?, self.source.rows(query));
            (current_term()? == term && !dumps.is_empty())
                .then_some(SourceConnection { term, dumps })
        })
    }

    /// Asserts that this connection is still open, unless an election has replaced it.
    #[track_caller]
    pub fn assert_undisturbed(&self, before: &SourceConnection) {
        let now = self.source_connection();
        let is_open = before.dumps.iter().any(|id| now.dumps.contains(id));
        assert!(
            is_open || now.term != before.term,
            "the source connection was replaced: {before:?}, then {now:?}"
        );
    }
}

/// A leader's connection to the source.
#[derive(Debug)]
pub struct SourceConnection {
    term: u64,
    /// The source's dump threads: the leader's, and any of a probe or a former leader that have yet to end.
    dumps: Vec<u64>,
}
