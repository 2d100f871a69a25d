//! Defines a node's effective configuration, resolved from the file, the environment and the
//! defaults.

mod admin_endpoint;
mod archive;
pub mod archive_url;
mod check;
mod file;
mod hooks;
mod log;
pub mod new_source;
pub mod rejoined;
pub mod renewal;
pub mod sections;
pub mod stream;
pub mod token;
pub mod units;
pub mod user_input;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use kingbus_api::input::position::{Position, parse_gtids};
use kingbus_api::retention::Limits;
use kingbus_base::checksum::crc32c;
use kingbus_base::invalid::InvalidValue;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::catalog::Start;
use kingbus_node::config::{NodeOptions, SharedSettings};
use kingbus_protocol::compression::{Algorithm, Algorithms, CompressionSettings};

pub use self::admin_endpoint::AdminEndpoint;
pub use self::archive::Archive;
pub use self::file::is_address;
pub use self::hooks::Hooks;
pub use self::log::Log;
use crate::os::timestamp;
use crate::secret::Secret;
pub use crate::secret::archive_key::Key;
use crate::tls;

/// Default address of the admin port, for both the server and the command line.
pub const ADMIN_DEFAULT: &str = "127.0.0.1:9306";

/// Default limit on concurrent client connections.
pub const CONNECTIONS_MAX_DEFAULT: usize = 1_000;

/// The upper limit of `stream_threads`.
pub const STREAM_THREADS_MAX: usize = 64;

/// The complete configuration of `kingbus serve`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The file that this was read from.
    pub file: PathBuf,
    /// The text of that file, and of those that it names.
    pub inputs: renewal::Inputs,
    /// The data directory, private to this node.
    pub data: PathBuf,
    /// Size of a new segment file, in bytes.
    pub segment_bytes: u64,
    /// The memory budget that all clients share.
    pub client_memory_bytes: usize,
    /// The number of threads that streams are sharded over, unless it is that of the cores.
    pub stream_threads: Option<usize>,
    /// Binlog retention, unless cluster-wide limits are set.
    pub limits: Limits,
    /// Per-node options.
    pub options: NodeOptions,
    /// The MySQL port.
    pub replicas: Replicas,
    /// The admin port.
    pub admin: Admin,
    /// The identity that the cluster presents to replicas.
    pub identity: Identity,
    /// The initial source, used only if the store has none yet.
    pub source: Option<Source>,
    /// Cluster settings. `None` for a standalone node.
    pub cluster: Option<Cluster>,
    /// Server log settings.
    pub log: Log,
    /// Hooks run on a failover or switchover.
    pub hooks: Hooks,
    /// Name servers for SRV lookups. If empty, the system's are used.
    pub name_servers: Vec<std::net::SocketAddr>,
    /// Where the binlog is archived.
    pub archive: Option<Archive>,
    /// Validity periods of the configured certificates.
    pub certificates: Vec<tls::Validity>,
    /// Input recording, enabled on the command line.
    pub record: Option<Record>,
    /// The stream that this configuration was derived for, unless it is the default one.
    pub stream: Option<stream::StreamCopy>,
}

/// Settings for recording the node's inputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The output file.
    pub file: PathBuf,
    /// Maximum size of all streams' files together, in bytes.
    pub bytes_max: u64,
}

/// Settings of the MySQL port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replicas {
    /// Address and port.
    pub listen: String,
    /// The host with which this node registers at its source.
    pub report_host: Option<String>,
    /// The port with which it registers, if that is not the port of `listen`.
    pub report_port: Option<u16>,
    /// The replication account.
    pub user: String,
    /// The replication account's password.
    pub password: Secret,
    /// Whether that account can log in to every stream.
    pub all_streams: bool,
    /// Maximum number of concurrent client connections.
    pub connections_max: usize,
    /// User name and password of the administrative account.
    pub operator: Option<(String, Secret)>,
    /// Permitted compression algorithms.
    pub compression: Algorithms,
    /// The server certificate and its key. If `None`, the cluster's own CA issues one.
    pub certificate: Option<(String, Secret)>,
    /// CAs for verifying client certificates.
    pub client_authorities: Option<String>,
    /// Whether logins require TLS.
    pub requires_tls: bool,
    /// Whether logins require a client certificate.
    pub requires_certificate: bool,
}

impl Replicas {
    /// Returns the host at which a server reaches this node, given the local address of a connection to it.
    pub fn host_from(&self, local: IpAddr) -> String {
        let bound = self.listen.parse().ok();
        let bound = bound.map(|address: SocketAddr| address.ip());
        let ip = bound.filter(|ip| !ip.is_unspecified()).unwrap_or(local);
        self.report_host.clone().unwrap_or_else(|| ip.to_string())
    }

    /// Returns the algorithms to configure on a replica, if it must use one.
    pub fn required_compression(&self) -> Option<String> {
        (!self.compression.has(Algorithm::Uncompressed)).then(|| self.compression.to_string())
    }
}

/// Settings of the admin port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Admin {
    /// Address and port.
    pub listen: SocketAddr,
    /// Required as `Authorization: Bearer TOKEN`. It is optional only if `listen` is a loopback
    /// address.
    pub token: Option<Secret>,
    /// The configured token file, if it does not exist yet. [`Config::with_token`] creates it.
    pub token_file_missing: Option<PathBuf>,
    /// A token that can only read metrics and status.
    pub monitor_token: Option<Secret>,
    /// The server certificate and its key. If `None`, the cluster's own CA issues one.
    pub certificate: Option<(String, Secret)>,
    /// Whether unencrypted requests are rejected.
    pub requires_tls: bool,
    /// Loopback address of the kingbus 0.8 API.
    pub listen_08: Option<SocketAddr>,
    /// Change stream clients with their own tokens.
    pub readers: Vec<ChangeReader>,
}

/// A client that may read the row changes of certain tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChangeReader {
    /// The consumer whose position it may set.
    pub name: String,
    /// The stream that it may read.
    pub stream: String,
    /// The token that it sends instead of `admin.token`.
    pub token: Secret,
    /// The tables and columns that it may read.
    pub tables: kingbus_schema::Selection,
}

/// The configured part of the identity that the cluster presents to replicas and the source. The
/// rest is in `node::identity`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// A standalone node's secret.
    pub secret: Option<Secret>,
    /// `@@server_id`.
    pub server_id: Option<u32>,
    /// `@@server_uuid`.
    pub server_uuid: Option<Uuid>,
}

/// A source, with its password in plain text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// Host name or IP address.
    pub host: String,
    /// TCP port.
    pub port: u16,
    /// Account with REPLICATION SLAVE.
    pub user: String,
    /// The account's password.
    pub password: Secret,
    /// Where an empty store starts replicating.
    pub start: Start,
    /// Whether to act as a semi-synchronous replica if the source supports it. With `None`, only if the
    /// source has no other one.
    pub semi_sync: Option<bool>,
    /// Requested connection compression.
    pub compression: CompressionSettings,
    /// TLS settings.
    pub tls: tls::Given,
}

/// Settings of a multi-node cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cluster {
    /// This node's ID.
    pub id: u64,
    /// Listen address for peer connections.
    pub listen: String,
    /// The initial members and their addresses, including this node. Later membership is in the
    /// Raft log.
    pub nodes: BTreeMap<u64, String>,
    /// Whether this node joins an existing cluster, to which it must be added.
    pub join: bool,
    /// This node's failure domain.
    pub zone: Option<String>,
    pub compression: kingbus_host::Compression,
    /// Shared by all nodes.
    pub secret: Secret,
    /// The secret as version 0.1 read it, including any byte order mark or newline. Data
    /// initialized with that form keeps using it.
    pub secret_literal: Secret,
    /// The previous secret, for as long as nodes or stored passwords may still use it.
    pub secret_before: Option<Secret>,
    /// Peer certificates. If `None`, each node generates its own.
    pub certificates: Option<tls::PeerCertificates>,
}

/// A configuration error, with the file, the key and a suggested fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The configuration file.
    pub file: PathBuf,
    /// `section.key`, or empty if the error concerns the whole file.
    pub key: String,
    /// The problem and its fix.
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

impl Config {
    /// Reads a configuration file. Secrets that it omits may come from the environment.
    pub fn load(file: &Path) -> Result<Config, ConfigError> {
        let text = user_input::read(file).map_err(|error| ConfigError {
            file: file.to_owned(),
            key: String::new(),
            text: match error.kind() {
                std::io::ErrorKind::InvalidData => error.to_string(),
                _ => format!(
                    "cannot be read: {error}. Give the configuration file with --config FILE"
                ),
            },
        })?;
        Config::parse(file, &text, &|name| std::env::var(name).ok()).map(Config::renumbered)
    }

    /// Parses a configuration. `env` looks up environment variables.
    pub fn parse(
        file: &Path,
        text: &str,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Config, ConfigError> {
        let mut config = file::parse(file, text, renewal::Files::default(), env)?;
        config.options.shared = Some(config.shared_settings());
        Ok(config)
    }

    fn shared_settings(&self) -> SharedSettings {
        let archive = self.archive.as_ref();
        let key = archive.and_then(|archive| archive.keys.first());
        SharedSettings {
            archive_url_crc: archive
                .map(|archive| crc32c(archive.url.trim_end_matches('/').as_bytes())),
            archive_key_crc: key.map(|key| crc32c(key.fingerprint().as_bytes())),
            archive_keep_s: archive.and_then(|archive| archive.keep_s),
            has_hook_command: self.hooks.command.is_some(),
            has_hook_url: self.hooks.url.is_some(),
        }
    }

    /// Returns this node's ID in the stream's Raft group.
    pub fn node(&self) -> u64 {
        let own = self.cluster.as_ref().map_or(1, |cluster| cluster.id);
        self.stream.as_ref().map_or(own, |copy| copy.id.member.0)
    }
}

/// Parses where an empty store starts: `earliest`, `now` or after a GTID set.
pub fn parse_start(text: &str) -> Result<Start, InvalidValue> {
    let wrong = "must be `earliest`, `now` or a GTID set";
    match Position::parse(text, &timestamp::clock()) {
        Ok(Position::Earliest) => Ok(Start::Earliest),
        Ok(Position::Latest) => Ok(Start::Now),
        Ok(Position::Gtids(gtids)) if gtids.is_empty() => Ok(Start::Earliest),
        Ok(Position::Gtids(gtids)) => Ok(Start::After(gtids)),
        Ok(Position::Gtid(gtid)) => Ok(Start::After(GtidSet::of(gtid))),
        Ok(Position::Scn(_) | Position::Time(_) | Position::File { .. }) | Err(_) => {
            let why = parse_gtids(text).err().map(|error| format!(": {error}"));
            Err(InvalidValue::new(format!(
                "`{}` {wrong}{}",
                text.trim(),
                why.unwrap_or_default()
            )))
        }
    }
}

#[cfg(test)]
mod tests;
