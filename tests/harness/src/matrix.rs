//! Assigns MySQL versions to the servers of a test.
//!
//! A test names the versions that it runs on in the gate, and the oldest ones that have the
//! features it needs. `KINGBUS_MYSQL_VERSION=8.0` runs it on that version instead, except where a
//! minimum is higher. `ci/soak` does so for each version.

use std::env;

use crate::mysqld::{Server, Version};
use crate::scratch::Scratch;

/// The environment variable that overrides the versions of all tests.
const OVERRIDE: &str = "KINGBUS_MYSQL_VERSION";

/// The versions of a test's source, failover candidates and replicas.
///
/// A server is never older than one that it may replicate from: source ≤ candidate ≤ replica.
#[derive(Clone, Copy, Debug)]
pub struct Versions {
    /// Source, candidate and replica, in that order.
    defaults: [Version; 3],
    minimums: [Version; 3],
}

const SOURCE: usize = 0;
const CANDIDATE: usize = 1;
const REPLICA: usize = 2;

impl Versions {
    /// The default version for all servers, unless the environment asks for a later one.
    pub const DEFAULT: Versions = Versions::all(Version::DEFAULT).source_min(Version::DEFAULT);

    /// Uses one version for all servers. The environment does not override a version of MariaDB.
    pub const fn all(version: Version) -> Versions {
        Versions::new(version, version)
    }

    /// Uses one version for the source and the candidates, and another for the replicas.
    pub const fn new(source: Version, replica: Version) -> Versions {
        Versions {
            defaults: [source, source, replica],
            minimums: [Version::V5_7; 3],
        }
    }

    /// Uses another version for the candidates.
    pub const fn with_candidate(mut self, version: Version) -> Versions {
        self.defaults[CANDIDATE] = version;
        self
    }

    /// Sets the oldest version that the source, and therefore any server, may have.
    pub const fn source_min(mut self, version: Version) -> Versions {
        self.minimums[SOURCE] = version;
        self
    }

    /// Sets the oldest version that a replica may have.
    pub const fn replica_min(mut self, version: Version) -> Versions {
        self.minimums[REPLICA] = version;
        self
    }

    /// Returns the version of the source in this run.
    pub fn source(self) -> Version {
        self.current()[SOURCE]
    }

    /// Returns the version of the failover candidates in this run.
    pub fn candidate(self) -> Version {
        self.current()[CANDIDATE]
    }

    /// Returns the version of the replicas in this run.
    pub fn replica(self) -> Version {
        self.current()[REPLICA]
    }

    /// Starts an empty server named `source` with the source's version.
    pub fn start_source(self, scratch: &Scratch, flags: &[&str]) -> Server {
        Server::start_version(scratch, "source", self.source(), flags)
    }

    /// Starts an empty server with the candidates' version.
    pub fn start_candidate(self, scratch: &Scratch, name: &str, flags: &[&str]) -> Server {
        Server::start_version(scratch, name, self.candidate(), flags)
    }

    /// Starts an empty server with the replicas' version.
    pub fn start_replica(self, scratch: &Scratch, name: &str, flags: &[&str]) -> Server {
        Server::start_version(scratch, name, self.replica(), flags)
    }

    /// Returns the versions of source, candidate and replica, given an override.
    pub fn resolve(self, forced: Option<Version>) -> [Version; 3] {
        if self.defaults[SOURCE].is_mariadb() {
            return self.defaults;
        }
        let mut upstream = Version::V5_7;
        [SOURCE, CANDIDATE, REPLICA].map(|role| {
            let wanted = forced.unwrap_or(self.defaults[role]);
            upstream = wanted.max(self.minimums[role]).max(upstream);
            upstream
        })
    }

    fn current(self) -> [Version; 3] {
        self.resolve(forced())
    }
}

/// Returns the version that the environment asks for.
///
/// # Panics
/// If it is unknown, so that a run never passes on another version unnoticed.
fn forced() -> Option<Version> {
    let text = env::var(OVERRIDE).ok().filter(|text| !text.is_empty())?;
    Some(text.parse().unwrap_or_else(|e| panic!("{OVERRIDE}: {e}")))
}
