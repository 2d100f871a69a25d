//! Passes the commands of an account with the query privilege through to the query server.
//!
//! A session gets its upstream connection with the first such command, and keeps it. The connection has
//! the client's capabilities, so that responses can be relayed unchanged.

mod execute;
mod exposure;
mod guard;
mod readings;
mod response;
pub(crate) mod route;

use std::collections::BTreeMap;

use kingbus_api::status::Status;

pub(crate) use self::execute::without_attributes;
pub use self::exposure::password_probes;
pub(crate) use self::guard::vet;
pub(crate) use self::response::{Expected, ResponseReader};
pub(crate) use self::route::{Route, locks, route};

/// Maximum size of the statements that wait for the upstream connection. Another one opens it.
const DEFERRED_BYTES_MAX: usize = 16 << 10;

/// What a session needs from its upstream connection. The shell opens that if necessary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UpstreamRequest {
    /// Send this command, and pass the response to [`Session::relay`](crate::Session::relay).
    Forward(Vec<u8>),
    /// Execute this `START TRANSACTION WITH CONSISTENT SNAPSHOT`, and note the GTID set that it sees.
    BeginSnapshot(String),
    /// Get the node's status as of the server's GTID set.
    Position(PositionOf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PositionOf {
    /// The set that was noted at the start of the transaction.
    Snapshot,
    Now,
    /// The set after a short wait for the server to catch up. A client that resumes checks it against
    /// its own.
    CaughtUp,
}

#[derive(Clone, Debug)]
pub enum UpstreamReply {
    Relayed,
    SnapshotBegun,
    Position(Box<Status>),
    /// No query server is configured, so the node answers as it does for other accounts.
    NoServer,
    /// The command has failed, and the session can continue.
    Failed(String),
    /// The upstream connection has ended, with the session's locks and transaction.
    Lost(String),
}

/// How to open a session's upstream connection.
#[derive(Clone, Debug, Default)]
pub struct UpstreamLogin {
    /// The client's capabilities that affect responses.
    pub capabilities: u32,
    pub collation: u8,
    /// The commands that restore the session's database and variables, in order.
    pub commands: Vec<Vec<u8>>,
}

/// A session's view of its upstream connection.
#[derive(Debug, Default)]
pub(crate) struct Upstream {
    pub(crate) login: UpstreamLogin,
    pub(crate) is_open: bool,
    /// Whether it has answered the last statement, and so has its warnings.
    pub(crate) answered_last: bool,
    pub(crate) in_snapshot: bool,
    pub(crate) holds_locks: bool,
    pub(crate) has_told_position: bool,
    /// The parameter count of each prepared statement. The server limits their number.
    pub(crate) parameters: BTreeMap<u32, u16>,
    pub(crate) response: Option<ResponseReader>,
}

impl Upstream {
    /// Keeps a command until the connection is opened. Returns false if it must be sent now.
    pub(crate) fn defer(&mut self, command: &[u8]) -> bool {
        let bytes: usize = self.login.commands.iter().map(Vec::len).sum();
        let defers = !self.is_open && bytes + command.len() <= DEFERRED_BYTES_MAX;
        self.login.commands.extend(defers.then(|| command.to_vec()));
        defers
    }

    pub(crate) fn position_of(&mut self) -> PositionOf {
        match std::mem::replace(&mut self.has_told_position, true) {
            _ if self.in_snapshot => PositionOf::Snapshot,
            // A replica cannot catch up while this session blocks its applier.
            false if !self.holds_locks => PositionOf::CaughtUp,
            _ => PositionOf::Now,
        }
    }
}
