//! Defines the I/O that a procedure asks for.

use kingbus_binlog::Flavor;
use kingbus_binlog::gtid::{Gtid, GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::Io;
use kingbus_source::Reply;

use crate::cluster::Cluster;
use crate::dump::{Dump, Tools};
use crate::error::Error;
use crate::salvage::Salvage;

/// Sets up a new session. It stays idle while a dump is loaded. A statement that waits for a lock makes the
/// application's statements queue behind it.
pub const SESSION: &str =
    "SET SESSION sql_mode = 'NO_BACKSLASH_ESCAPES', wait_timeout = 604800, lock_wait_timeout = 10";

/// The cluster and the tools, beside the servers, whose sessions start with [`SESSION`]. A call that fails
/// may still have taken effect.
pub trait World: Io {
    /// Like [`query`](Io::query), for a statement that can take days. Meanwhile, it reports the value of
    /// the query `progress` from a second session.
    fn query_long(
        &mut self,
        server: &Server,
        statement: &str,
        progress: &str,
    ) -> Result<Reply, Error>;

    /// Whether a server rejects the account. Any other failure proves nothing.
    fn is_denied(&mut self, server: &Server) -> bool;

    fn cluster(&mut self) -> Result<Cluster, Error>;

    /// Returns the transactions that the nodes have purged, and can serve from the archive.
    fn archived(&mut self) -> Result<GtidSet, Error>;

    /// Returns the server ID of a stored or archived transaction, or `None` if it was purged.
    fn server_id_of(&mut self, gtid: Gtid) -> Result<Option<u32>, Error>;

    /// Looks for the dump tool and the client of this flavor.
    fn tools(&mut self, flavor: Flavor) -> Result<Tools, Error>;

    fn perform(&mut self, server: &Server, task: &Task) -> Result<(), Error>;

    /// Tells the operator that a step starts.
    fn announce(&mut self, step: &str);
}

/// Work on a server that is not SQL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Task {
    Maintenance(bool),
    AddCandidate,
    /// Clears what a comparison has recorded.
    ForgetDifferences(Option<Uuid>),
    /// Keeps the cluster from reporting the replica with this server ID as disconnected.
    ForgetReplica(u32),
    /// Writes transactions to a new file, and syncs it.
    Save(Salvage),
    /// Checks that the programs of a dump work, without copying anything.
    TryTools(Dump),
    Load(Dump),
}

/// A user name and password.
#[derive(Clone)]
pub struct Login {
    pub user: String,
    pub password: String,
}
