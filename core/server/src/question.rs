//! What a statement needs to know of the node, or has it do: asked by a session, answered by the shell.

use kingbus_api::search::{FoundTransaction, Sought};
use kingbus_api::status::Status;
use kingbus_binlog::gtid::GtidSet;
use kingbus_protocol::accounts::{AccountChange, AllAccounts};

use super::sql::Events;

/// A question of a [`Session`](super::Session).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Question {
    /// What the node says of itself: [`Told::Status`].
    Status,
    /// The same as soon as the store has these GTIDs, or after so many milliseconds.
    Wait(GtidSet, u64),
    /// Who is connected to this node: [`Told::Clients`].
    Clients,
    /// The binlog files: [`Told::Files`].
    Files,
    /// Where a transaction is: [`Told::Found`].
    Find(Sought),
    /// What events say: [`Told::Events`].
    Events(Events),
    /// Purge all before the file of this name: [`Told::Done`].
    PurgeTo(String),
    /// Purge all files that were ended by then, in seconds since 1970: [`Told::Done`].
    PurgeBefore(u64),
    /// Follow the source, or pause: [`Told::Done`].
    Follow(bool),
    /// Follow this source, or none: [`Told::Done`].
    SetSource(Option<NewSource>),
    /// Change an account: [`Told::Done`].
    ChangeAccount(AccountChange),
    /// The accounts of the log: [`Told::Accounts`].
    Accounts,
    /// End the connection of this number, if it is of the same user: [`Told::Done`].
    Kill(u32),
}

/// A source as an operator names it; what is missing stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewSource {
    /// Name or address.
    pub host: Option<String>,
    /// TCP port.
    pub port: Option<u16>,
    /// The account.
    pub user: Option<String>,
    /// Its password.
    pub password: Option<Secret>,
    /// How the connection may be compressed, as `SOURCE_COMPRESSION_ALGORITHMS` has it.
    pub compression_algorithms: Option<String>,
    /// `SOURCE_ZSTD_COMPRESSION_LEVEL`.
    pub zstd_compression_level: Option<u8>,
    /// Whether the connection has to be encrypted, as `SOURCE_SSL` says.
    pub ssl: Option<bool>,
    /// `GET_SOURCE_PUBLIC_KEY`.
    pub get_public_key: bool,
}

/// A text that is not to be shown.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub String);

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("(secret)")
    }
}

/// The answer to a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Told {
    /// What the node says of itself.
    Status(Box<Status>),
    /// The node's clients.
    Clients(Clients),
    /// The binlog files, in their order.
    Files(Vec<FileSize>),
    /// The transaction.
    Found(Box<FoundTransaction>),
    /// Rows of SHOW BINLOG EVENTS.
    Events(Vec<EventRow>),
    /// The accounts of the log.
    Accounts(AllAccounts),
    /// It is done.
    Done,
    /// It is not: MySQL's number for the error, or 0, and why.
    Refused(u16, String),
}

/// The clients of a node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Clients {
    /// Those that are connected now, by their numbers.
    pub all: Vec<Client>,
    /// How many came since the node was started.
    pub connections: u64,
    /// Statements since then.
    pub questions: u64,
    /// Seconds since then.
    pub uptime_s: u64,
}

/// A client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Client {
    /// Number of its connection.
    pub id: u32,
    /// Who it is; empty before the login.
    pub user: String,
    /// Its address and port.
    pub address: String,
    /// Seconds in the present state.
    pub state_s: u64,
    /// Its dump, if it has one.
    pub dump: Option<ClientDump>,
    /// What it told of itself as a replica.
    pub registration: Option<super::Registration>,
}

/// A client's dump.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClientDump {
    /// Whether it asked by GTID.
    pub by_gtid: bool,
    /// Whether it was sent all that there is.
    pub has_all: bool,
    /// Its server id.
    pub server_id: u32,
    /// Its UUID.
    pub uuid: Option<String>,
}

/// A binlog file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FileSize {
    /// Its name.
    pub name: String,
    /// Its length in bytes, as far as the store has it.
    pub bytes: u64,
}

/// A row of SHOW BINLOG EVENTS.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventRow {
    /// The file.
    pub file: String,
    /// Where the event begins.
    pub position: u64,
    /// Its type.
    pub kind: &'static str,
    /// The server that made it.
    pub server_id: u32,
    /// Where the next one begins.
    pub end: u64,
    /// What it says.
    pub info: String,
}
