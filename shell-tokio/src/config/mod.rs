//! The configuration of one node: what is in force after file, environment and defaults.

mod archive;
mod file;
mod hooks;
mod log;
mod operators;
mod sections;
mod token;
pub mod typed;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use kingbus_core::api::limits::Limits;
use kingbus_core::binlog::gtid::Uuid;
use kingbus_core::log::state::catalog::Start;
use kingbus_core::node::config::Conduct;
use kingbus_core::protocol::compression::{Algorithms, Wanted};

pub use self::archive::Archive;
pub use self::file::is_address;
pub use self::hooks::Hooks;
pub use self::log::Log;
pub use self::operators::Operators;
pub use crate::archive::Key;
use crate::secret::Secret;
use crate::{peers, tls};

/// Where the operator's port listens, and where the command line looks for it.
pub const ADMIN_DEFAULT: &str = "127.0.0.1:9306";

/// Client connections at once, unless configured.
pub const CONNECTIONS_MAX_DEFAULT: usize = 1_000;

/// Everything `kingbus serve` is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Where this comes from.
    pub file: PathBuf,
    /// Folder of this node alone.
    pub data: PathBuf,
    /// Length of a new segment file, in bytes.
    pub segment_bytes: u64,
    /// How much binlog is kept, unless the cluster has agreed on something.
    pub limits: Limits,
    /// What operators choose for this node.
    pub conduct: Conduct,
    /// The port for replicas.
    pub replicas: Replicas,
    /// The port for operators.
    pub admin: Admin,
    /// Who the cluster is to its replicas.
    pub identity: Identity,
    /// The source for a store that has none yet.
    pub source: Option<Source>,
    /// The other nodes; None: this node is alone.
    pub cluster: Option<Cluster>,
    /// What the node says of itself.
    pub log: Log,
    /// What is run when another server takes the source's place.
    pub hooks: Hooks,
    /// Where SRV records are asked for; empty: as the machine does.
    pub name_servers: Vec<std::net::SocketAddr>,
    /// Where closed binlog files go.
    pub archive: Option<Archive>,
    /// How long the certificates that it names are good.
    pub certificates: Vec<tls::Good>,
    /// Whether the node is recorded; said on the command line.
    pub record: Option<Record>,
}

/// A recording of what the node is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The file.
    pub file: PathBuf,
    /// Its greatest length, in bytes.
    pub bytes_max: u64,
}

/// The port for replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// Address and port.
    pub listen: String,
    /// The account they log in with.
    pub user: String,
    /// Its password.
    pub password: Secret,
    /// Client connections at once.
    pub connections_max: usize,
    /// User and password of the account that may change something.
    pub operator: Option<(String, Secret)>,
    /// What they may be compressed by.
    pub compression: Algorithms,
    /// The certificate that they are shown, and its key; None: one of the cluster's own authority.
    pub certificate: Option<(String, Secret)>,
    /// Authorities of the certificates that clients may show.
    pub client_authorities: Option<String>,
    /// Whether nobody logs in over a connection that is not encrypted.
    pub requires_tls: bool,
    /// Whether nobody logs in without such a certificate.
    pub requires_certificate: bool,
}

/// The port for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admin {
    /// Address and port.
    pub listen: SocketAddr,
    /// To be sent as `Authorization: Bearer TOKEN`; there is one unless `listen` is on loopback.
    pub token: Option<Secret>,
    /// The file that is to hold a token, and is missing: [`Config::with_token`] makes it.
    pub token_file_missing: Option<PathBuf>,
    /// The certificate that clients are shown, and its key; None: one of the cluster's own authority.
    pub certificate: Option<(String, Secret)>,
    /// Whether requests that are not encrypted are refused.
    pub requires_tls: bool,
    /// Where requests of kingbus 0.8 are answered, on loopback.
    pub listen_08: Option<SocketAddr>,
    /// Programs with tokens of their own.
    pub readers: Vec<ChangeReader>,
}

/// A program that may read the changes of some tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeReader {
    /// The consumer whose place it may set.
    pub name: String,
    /// What it sends in the place of `admin.token`.
    pub token: Secret,
    /// What it may read.
    pub tables: kingbus_core::rows::Filter,
}

/// Who the cluster is to its replicas and to the source, as far as an operator says it. The rest is in
/// [`identity::Identity`](crate::node::identity::Identity).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// `@@server_id`.
    pub server_id: Option<u32>,
    /// `@@server_uuid`.
    pub server_uuid: Option<Uuid>,
}

/// A source, with its password in clear.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Name or address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Account with REPLICATION SLAVE.
    pub user: String,
    /// Its password.
    pub password: Secret,
    /// Where an empty store begins.
    pub start: Start,
    /// Whether to be a semi-synchronous replica, where the source has it.
    pub semi_sync: bool,
    /// What the connection is to be compressed by.
    pub compression: Wanted,
    /// How it is to be encrypted.
    pub tls: tls::Given,
}

/// The nodes that keep one store together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node.
    pub id: u64,
    /// Where other nodes reach this one.
    pub listen: String,
    /// The nodes that a new cluster begins with, this one included: address and port. Who belongs to it
    /// later is in the log.
    pub nodes: BTreeMap<u64, String>,
    /// This node joins a cluster that is there already, which is told to add it.
    pub join: bool,
    /// Shared by all nodes.
    pub secret: Secret,
    /// The same as version 0.1 took it, with what an editor or a tool put around it: data that were begun
    /// with that go on with it.
    pub secret_literal: Secret,
    /// The secret before it was changed, as long as nodes or stored passwords may still have that one.
    pub secret_before: Option<Secret>,
    /// Certificates of the nodes; None: each makes its own.
    pub certificates: Option<peers::Given>,
}

/// A configuration that cannot be used: which file, which key, what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError {
    /// The configuration file.
    pub file: PathBuf,
    /// `section.key`; empty when it is about the whole file.
    pub key: String,
    /// What is wrong, and the remedy.
    pub text: String,
}

impl std::fmt::Display for ConfigError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: ", self.file.display())?;
        if !self.key.is_empty() {
            write!(f, "{}: ", self.key)?;
        }
        f.write_str(&self.text)
    }
}

impl std::error::Error for ConfigError {}

impl Config {
    /// Reads a file; secrets it does not have may come from the environment.
    pub fn load(file: &Path) -> Result<Config, ConfigError> {
        let text = typed::read(file).map_err(|error| ConfigError {
            file: file.to_owned(),
            key: String::new(),
            text: match error.kind() {
                std::io::ErrorKind::InvalidData => error.to_string(),
                _ => format!("cannot be read: {error}. Name the configuration with --config FILE"),
            },
        })?;
        Config::parse(file, &text, &|name| std::env::var(name).ok()).map(Config::renumbered)
    }

    /// Reads a file's text; `env` looks up environment variables.
    pub fn parse(
        file: &Path,
        text: &str,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Config, ConfigError> {
        file::parse(file, text, env)
    }

    /// Number of this node.
    pub fn node(&self) -> u64 {
        self.cluster.as_ref().map_or(1, |cluster| cluster.id)
    }
}

/// `earliest`, `now`, or a GTID set, also as `mysql --batch` prints it: with `\\n` for its line ends.
pub fn parse_start(text: &str) -> Result<Start, String> {
    match text.replace("\\n", "").trim() {
        "earliest" | "" => Ok(Start::Earliest),
        "now" => Ok(Start::Now),
        set => set.parse().map(Start::After).map_err(|error| {
            format!("`{set}` is neither `earliest` nor `now` nor a GTID set: {error}")
        }),
    }
}

#[cfg(test)]
mod tests;
