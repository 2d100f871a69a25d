//! Defines the I/O that a comparison asks for.

use std::fmt;

use kingbus_binlog::gtid::GtidSet;
use kingbus_cdc::snapshot::reader::{Query, SCAN_SESSION, SESSION};
use kingbus_log::state::failover_state::Server;
use kingbus_mysql::Io;
use kingbus_source::Reply;

use crate::error::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Replica,
}

/// The cluster, and results that are too large to hold.
///
/// If a statement is sent while an earlier result is unread, or after a connection was lost, it needs a new
/// connection, which executes [`session`] first.
pub trait World: Io {
    fn server(&self, side: Side) -> Server;

    /// Sends a `SELECT` without waiting for its rows.
    fn select(&mut self, side: Side, statement: &str) -> Result<(), Error>;

    /// Passes on the next rows of that `SELECT`, in the text protocol. Returns how it ends, once it does.
    fn fetch(&mut self, side: Side, row: &mut dyn FnMut(&[u8])) -> Result<Option<Reply>, Error>;

    /// Returns the transactions that the cluster has. Fails if the source has changed, or is changing.
    fn stored(&mut self) -> Result<GtidSet, Error>;

    /// Passes on each line of the change stream for these table patterns, up to the end of the binlog.
    fn changes(
        &mut self,
        after: &GtidSet,
        tables: &str,
        line: &mut dyn FnMut(&[u8]),
    ) -> Result<(), Error>;

    /// Says once per wait that the replica is taking a while to catch up.
    fn report_lag(&mut self);
}

/// Returns the statements that set up a new connection.
pub fn session() -> Vec<String> {
    let variables = SESSION.into_iter().chain([SCAN_SESSION]);
    variables.map(|some| Query::Set(some).sql()).collect()
}

impl Side {
    pub(crate) const BOTH: [Side; 2] = [Side::Source, Side::Replica];
}

impl fmt::Display for Side {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Side::Source => "the source",
            Side::Replica => "the replica",
        })
    }
}
