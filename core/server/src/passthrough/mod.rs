//! Passes the commands of an account with the query privilege through to the query server.
//!
//! A session gets its upstream connection with the first such command, and keeps it. The connection has
//! the client's capabilities, so that responses can be relayed unchanged.

mod catch_up;
mod execute;
mod exposure;
mod guard;
mod holds;
mod readings;
mod response;
pub(crate) mod route;

use std::collections::BTreeMap;

use kingbus_api::status::Status;

pub use self::catch_up::{CATCH_UP_MS_MAX, CatchUp, CatchUpStep, ServerProgress};
pub(crate) use self::execute::without_attributes;
pub use self::exposure::{grants_select, password_probes};
pub(crate) use self::guard::vet;
pub use self::holds::{Action, Holds, Wait};
pub(crate) use self::response::{Expected, ResponseReader};
pub(crate) use self::route::{Route, route};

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
    /// `KILL QUERY` has ended the wait for the server.
    Interrupted,
    /// The upstream connection is unusable, so the session ends with this error.
    Lost(String),
    /// The upstream connection has ended, with the session's locks and transaction. The session ends
    /// without an error, as on MySQL: some clients reconnect only then.
    Closed(String),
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
    pub(crate) holds: Holds,
    /// Whether the session is in a snapshot whose GTID set was noted.
    pub(crate) has_snapshot_position: bool,
    /// The statements of the current command.
    pub(crate) actions: Vec<Action>,
    /// The parameter count and the action of each prepared statement. The server limits their number.
    pub(crate) prepared: BTreeMap<u32, (u16, Action)>,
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

    pub(crate) fn position_of(&self) -> PositionOf {
        if self.has_snapshot_position && self.holds.has_snapshot() {
            PositionOf::Snapshot
        } else {
            PositionOf::Now
        }
    }

    /// Takes note of the first `succeeded` statements of the current command.
    pub(crate) fn record(&mut self, succeeded: usize, in_transaction: bool) {
        let mut actions = std::mem::take(&mut self.actions);
        actions.truncate(succeeded);
        self.holds.record(&actions, in_transaction);
        self.has_snapshot_position &=
            self.holds.has_explicit_snapshot() && !actions.contains(&Action::BeginSnapshot);
    }
}
