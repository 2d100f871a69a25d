//! Defines the requests that a session sends to the node to execute a statement, and the shell's
//! replies.

use kingbus_api::input::position::Position;
use kingbus_api::search::{FoundTransaction, SearchKey};
use kingbus_api::status::Status;
use kingbus_base::types::Coordinate;
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::accounts::{AccountChange, AllAccounts};
use kingbus_protocol::encryption::{Encryption, SslMode};

use super::sql::Events;

/// A request from a [`Session`](super::Session) to the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeRequest {
    /// Get the node's status: [`NodeReply::Status`].
    Status,
    /// Get the status and the source's TLS settings: [`NodeReply::Source`].
    Source,
    /// Get the status once these GTIDs are stored, or after a timeout in milliseconds.
    Wait(GtidSet, u64),
    /// The same for a MariaDB position.
    WaitForPosition(GtidSet, u64),
    /// List the clients connected to this node: [`NodeReply::Clients`].
    Clients,
    /// List the binlog files: [`NodeReply::Files`].
    Files,
    /// Locate a transaction: [`NodeReply::Found`].
    Find(SearchKey),
    /// Locate the transaction at a position that has no search key: [`NodeReply::Found`].
    Locate(Position),
    /// Get the GTIDs before a binlog position: [`NodeReply::GtidsAt`]. An empty name means the first file.
    GtidsAt(Coordinate),
    /// List events: [`NodeReply::Events`].
    Events(Events),
    /// Purge all files before this one: [`NodeReply::Done`].
    PurgeTo(String),
    /// Purge all files closed by this time, in seconds since 1970: [`NodeReply::Done`].
    PurgeBefore(u64),
    /// Resume or pause replication from the source: [`NodeReply::Status`], from before the change.
    Follow(bool),
    /// Set or remove the source: [`NodeReply::Status`], from before the change.
    SetSource(Option<NewSource>),
    /// Change an account: [`NodeReply::Done`].
    ChangeAccount(AccountChange),
    /// List the accounts in the Raft log: [`NodeReply::Accounts`].
    Accounts,
    /// Close a connection, or interrupt its statement: [`NodeReply::Done`].
    Kill {
        /// The connection ID.
        id: u32,
        /// Whether it may belong to another user.
        any_user: bool,
        /// Whether the connection stays open, unless it is a dump.
        query_only: bool,
    },
}

/// A change to the source settings. Omitted fields keep their values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewSource {
    /// Name or address.
    pub host: Option<String>,
    /// TCP port.
    pub port: Option<u16>,
    pub user: Option<String>,
    pub password: Option<Secret>,
    /// `SOURCE_COMPRESSION_ALGORITHMS`.
    pub compression_algorithms: Option<String>,
    /// `SOURCE_ZSTD_COMPRESSION_LEVEL`.
    pub zstd_compression_level: Option<u8>,
    /// Whether TLS is required (`SOURCE_SSL`).
    pub ssl: Option<bool>,
    /// `SOURCE_SSL_VERIFY_SERVER_CERT`.
    pub verifies_identity: Option<bool>,
    /// `GET_SOURCE_PUBLIC_KEY`.
    pub get_public_key: Option<bool>,
}

impl NewSource {
    /// Returns the TLS mode after the statement, if that sets it.
    pub fn ssl_mode(&self, current: SslMode) -> Option<SslMode> {
        let mode = match self.ssl {
            Some(false) => return Some(SslMode::Disabled),
            Some(true) => Some(current.max(SslMode::Required)),
            None => None,
        };
        match self.verifies_identity {
            Some(true) => Some(SslMode::VerifyIdentity),
            Some(false) if current == SslMode::VerifyIdentity => Some(SslMode::VerifyCa),
            Some(false) | None => mode,
        }
    }
}

/// A string that is redacted in debug output.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// The reply to a [`NodeRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeReply {
    Status(Box<Status>),
    /// The status, and the TLS settings of the source if there is one.
    Source(Box<Status>, Option<Encryption>),
    /// The status, and the GTIDs if the position exists.
    GtidsAt(Box<Status>, Option<GtidSet>),
    /// The node's clients.
    Clients(Clients),
    /// The binlog files, in order.
    Files(Vec<FileSize>),
    /// The transaction.
    Found(Box<FoundTransaction>),
    /// Rows of SHOW BINLOG EVENTS.
    Events(Vec<EventRow>),
    /// The accounts in the Raft log.
    Accounts(AllAccounts),
    /// The request succeeded.
    Done,
    /// KILL QUERY ended the wait.
    Interrupted,
    /// The request failed: MySQL's error code, or 0, and the message.
    Refused(u16, String),
}

/// The clients of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clients {
    /// The connected clients, ordered by ID.
    pub all: Vec<Client>,
    /// Connections since the node started.
    pub connections: u64,
    /// Statements since the node started.
    pub questions: u64,
    pub uptime_s: u64,
}

/// A client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// The connection ID.
    pub id: u32,
    /// Empty before the login.
    pub user: String,
    /// Its address and port.
    pub address: String,
    /// Seconds in the present state.
    pub state_s: u64,
    /// What its pass-through statement is doing, if it has one.
    pub activity: Option<Activity>,
    /// Its dump, if it has one.
    pub dump: Option<ClientDump>,
    /// The data from its COM_REGISTER_SLAVE.
    pub registration: Option<super::Registration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Activity {
    WaitingForServer,
    Executing,
}

/// A client's dump.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientDump {
    /// Whether it is a dump by GTID.
    pub by_gtid: bool,
    /// Whether the client has caught up.
    pub has_all: bool,
    pub server_id: u32,
    pub uuid: Option<String>,
}

/// A binlog file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSize {
    pub name: String,
    /// The stored length in bytes.
    pub bytes: u64,
}

/// A row of SHOW BINLOG EVENTS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventRow {
    pub file: String,
    /// Start position of the event.
    pub position: u64,
    /// Its type.
    pub kind: &'static str,
    /// ID of the server that created the event.
    pub server_id: u32,
    /// Start position of the next event.
    pub end: u64,
    /// The `Info` column.
    pub info: String,
}
