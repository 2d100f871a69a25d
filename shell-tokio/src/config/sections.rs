//! The keys of the TOML file.
//!
//! `docs/reference/` has its texts from here. A line `Default:` says what counts when the key is left out.
//! What stands there in backticks is a value, and tested to be that.

use std::path::PathBuf;

use serde::Deserialize;

/// Keys before the first section:
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct File {
    /// Folder of this node alone, made if it is missing. It holds the log, its index and the node's identity.
    pub(super) data: PathBuf,
    /// Length of a new segment file of the log, in MiB: 8 to 4096. When fewer than four fit on the disk, it
    /// is nearly full.
    /// Default: `256`
    pub(super) segment_mib: Option<u64>,
    /// How much of the log to keep. What is older is purged, by whole binlog files. The same on every node.
    /// Default: all of it
    pub(super) retain_bytes: Option<toml::Value>,
    /// How much more to keep for a replica or a node that is behind. The same on every node.
    /// Default: `"16GiB"`
    pub(super) retain_slack_bytes: Option<toml::Value>,
    /// How long to keep binlog, such as `"7d"` or `"12h"`. What was ended before is purged, by whole binlog
    /// files, unless a replica or a node needs it. The same on every node: the leader decides. Default: for
    /// ever
    pub(super) retain_for: Option<String>,
    /// What a new node is sent in a second, at most, while it lacks much. The same on every node: the leader
    /// sends it.
    /// Default: `"100MiB"`
    pub(super) join_bytes_per_second: Option<toml::Value>,
    /// The time in which this node finds any damage on its disk. It reads its log three times in it.
    /// Default: `"2 weeks"`
    pub(super) scrub_within: Option<String>,
    /// Where the SRV records of candidates are asked for, such as `["127.0.0.1:8600"]`; three at most.
    /// Default: those of `/etc/resolv.conf`
    #[serde(default)]
    pub(super) name_servers: Vec<String>,
    pub(super) replicas: ReplicasSection,
    #[serde(default)]
    pub(super) admin: AdminSection,
    #[serde(default)]
    pub(super) identity: IdentitySection,
    pub(super) source: Option<SourceSection>,
    pub(super) cluster: Option<ClusterSection>,
    #[serde(default)]
    pub(super) log: LogSection,
    #[serde(default)]
    pub(super) hooks: HooksSection,
    pub(super) archive: Option<ArchiveSection>,
}

/// Where each closed binlog file is kept for longer. The leader archives, so it is the same on every node.
/// Credentials are in the environment: `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`,
/// `GOOGLE_SERVICE_ACCOUNT`, or `AZURE_STORAGE_ACCOUNT_NAME` and `AZURE_STORAGE_ACCOUNT_KEY`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ArchiveSection {
    /// A folder that is there, or `s3://BUCKET/FOLDER`, `gs://BUCKET/FOLDER`, `az://CONTAINER/FOLDER`.
    pub(super) url: String,
    /// `http://HOST:PORT` or `https://HOST:PORT` of a server that speaks as the provider does.
    /// Default: the provider's own
    pub(super) endpoint: Option<String>,
    /// Region of an S3 bucket.
    /// Default: as `AWS_REGION` says, or us-east-1
    pub(super) region: Option<String>,
    /// Ask the provider's machine for credentials.
    /// Default: `false`
    #[serde(default)]
    pub(super) instance_role: bool,
    /// File with keys of 64 hexadecimal digits, one a line. The first one encrypts; all of them decrypt.
    /// Default: nothing is encrypted
    pub(super) key_file: Option<PathBuf>,
    /// Files are deleted so long after they were archived, such as `"365d"`.
    /// Default: for ever
    pub(super) keep_for: Option<String>,
    /// The nodes purge only what is archived, even if their disks fill.
    /// Default: `false`
    #[serde(default)]
    pub(super) required: bool,
}

/// What is run when another server takes the source's place.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct HooksSection {
    /// Run by `/bin/sh` before and after, with `KINGBUS_EVENT` (`before` or `after`), `KINGBUS_FROM` and
    /// `KINGBUS_TO` (`HOST:PORT`). If it fails before, the source stays.
    pub(super) command: Option<String>,
    /// Gets the same as JSON by `POST`: `{"event": "before", "from": "db1:3306", "to": "db2:3306"}`. Begins
    /// with `http://`. If it answers with an error before, the source stays.
    pub(super) url: Option<String>,
    /// Whether they make the next source writable, at the event `promote`. Otherwise kingbus does that
    /// by SQL.
    /// Default: `false`
    pub(super) promote: Option<bool>,
}

/// What the node writes to standard error.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct LogSection {
    /// Which lines: `error`, `warn`, `info`, `debug` or `trace`, each with those before it. The variable
    /// `KINGBUS_LOG` wins.
    /// Default: `"info"`
    pub(super) level: Option<String>,
    /// `text`, or `json` with an object on each line.
    /// Default: `"text"`
    pub(super) format: Option<String>,
}

/// What replicas and other clients connect to.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReplicasSection {
    /// `HOST:PORT` of this machine, such as `0.0.0.0:3307`.
    pub(super) listen: String,
    /// The account of replicas. It may only read.
    pub(super) user: String,
    /// Its password.
    pub(super) password: Option<String>,
    /// File with its password.
    pub(super) password_file: Option<PathBuf>,
    /// Client connections at once.
    /// Default: `1000`
    pub(super) connections_max: Option<usize>,
    /// What a client may choose, as `protocol_compression_algorithms` of MySQL. Without `uncompressed` each
    /// client has to compress.
    /// Default: `"zlib,zstd,uncompressed"`
    pub(super) compression_algorithms: Option<String>,
    /// File with the certificate that clients are shown.
    /// Default: one of the cluster's own authority, `ca.pem` in the data folder
    pub(super) ssl_cert: Option<PathBuf>,
    /// File with its private key.
    pub(super) ssl_key: Option<PathBuf>,
    /// File with the authorities of the certificates that clients may show.
    pub(super) ssl_ca: Option<PathBuf>,
    /// Serve what this node has while no leader is known. Replicas get nothing new then, and do not go to
    /// another node.
    /// Default: `false`
    #[serde(default)]
    pub(super) serve_without_leader: bool,
    /// Refuse clients that do not encrypt.
    /// Default: `false`
    #[serde(default)]
    pub(super) require_tls: bool,
    /// Refuse clients that show no certificate. Needs `ssl_ca`.
    /// Default: `false`
    #[serde(default)]
    pub(super) require_x509: bool,
    pub(super) operator: Option<OperatorSection>,
}

/// Another account on that port, which may also purge, pause and name the source, and manage accounts.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct OperatorSection {
    /// Its name.
    pub(super) user: String,
    /// Its password.
    pub(super) password: Option<String>,
    /// File with its password.
    pub(super) password_file: Option<PathBuf>,
}

/// What operators connect to: the command line, and any HTTP client.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct AdminSection {
    /// `HOST:PORT` of this machine. Without a token it must be on loopback.
    /// Default: `"127.0.0.1:9306"`
    pub(super) listen: Option<String>,
    /// What requests must carry, as `Authorization: Bearer TOKEN`.
    pub(super) token: Option<String>,
    /// File with the token. The node makes it if it is missing.
    pub(super) token_file: Option<PathBuf>,
    /// File with the certificate that clients of `https://` are shown.
    /// Default: one of the cluster's own authority, `ca.pem` in the data folder
    pub(super) ssl_cert: Option<PathBuf>,
    /// File with its private key.
    pub(super) ssl_key: Option<PathBuf>,
    /// Refuse `http://`.
    /// Default: `false`
    #[serde(default)]
    pub(super) require_tls: bool,
    /// `HOST:PORT` of this machine for scripts that speak to kingbus 0.8. They send no token, so it must be
    /// on loopback.
    pub(super) listen_08: Option<String>,
    /// Tokens that only read changes of some tables, and keep their place under the name:
    /// `[{ name = "cache", token_file = "PATH", tables = "shop.*" }, ...]`.
    #[serde(default)]
    pub(super) readers: Vec<ReaderEntry>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ReaderEntry {
    pub(super) name: String,
    pub(super) token: Option<String>,
    pub(super) token_file: Option<PathBuf>,
    pub(super) tables: String,
}

/// Who the store is to its replicas and to the source. If these are set, then to the same on every node, and
/// to values that no other server or cluster has.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct IdentitySection {
    /// `@@server_id`.
    /// Default: made from the cluster's secret; a node alone makes it at its first start
    pub(super) server_id: Option<u32>,
    /// `@@server_uuid`. Data keep the one that they were begun with.
    /// Default: as `server_id`
    pub(super) server_uuid: Option<String>,
}

/// The source, for a store that has none yet and nothing stored. Later, `kingbus source set` names it.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SourceSection {
    /// Name or address.
    pub(super) host: String,
    /// TCP port.
    /// Default: `3306`
    #[serde(default = "mysql_port")]
    pub(super) port: u16,
    /// Account with `REPLICATION SLAVE`.
    pub(super) user: String,
    /// Its password.
    pub(super) password: Option<String>,
    /// File with its password.
    pub(super) password_file: Option<PathBuf>,
    /// Where an empty store begins: `"earliest"`, `"now"`, or after the transactions of a GTID set.
    /// Default: `"earliest"`
    #[serde(default)]
    pub(super) start: String,
    /// Acknowledge what a majority has on disk, if the source asks for it.
    /// Default: `true`
    #[serde(default = "yes")]
    pub(super) semi_sync: bool,
    /// What the connection is compressed by: `zlib`, `zstd`, `uncompressed`, or several with commas, of which
    /// the first that the source has is taken.
    /// Default: `"uncompressed"`
    pub(super) compression_algorithms: Option<String>,
    /// Level of zstd, 1 to 22.
    /// Default: `3`
    pub(super) zstd_compression_level: Option<u8>,
    /// `disabled`, `preferred`, `required`, `verify_ca` or `verify_identity`, as with `mysql`.
    /// Default: `preferred`; with `ssl_ca`, `verify_ca`
    pub(super) ssl_mode: Option<String>,
    /// File with the source's RSA key (its `public_key.pem`), which encrypts the password where TLS does not.
    pub(super) public_key: Option<PathBuf>,
    /// Take any such key that the other side sends: on a network that you trust.
    /// Default: `false`
    #[serde(default)]
    pub(super) get_public_key: bool,
    /// File with the authorities that the source's certificate may come from.
    pub(super) ssl_ca: Option<PathBuf>,
    /// File with a certificate for the source, whose account asks for one.
    pub(super) ssl_cert: Option<PathBuf>,
    /// File with its private key.
    pub(super) ssl_key: Option<PathBuf>,
}

/// The nodes that keep one store together. Without this section the node is alone.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterSection {
    /// Number of this node, 1 or more.
    pub(super) id: Option<u64>,
    /// `HOST:PORT` of this machine for the other nodes.
    /// Default: the address of this node in `nodes`
    pub(super) listen: Option<String>,
    /// What nodes know each other by, the same on all of them: 16 bytes or more.
    pub(super) secret: Option<String>,
    /// File with the secret.
    pub(super) secret_file: Option<PathBuf>,
    /// The secret of before, while it is being changed.
    pub(super) secret_before: Option<String>,
    /// File with the secret of before.
    pub(super) secret_before_file: Option<PathBuf>,
    /// File with the authority of the nodes' certificates. Given with the next two, or not at all.
    /// Default: each node makes its own, by the secret
    pub(super) ssl_ca: Option<PathBuf>,
    /// File with this node's certificate, for the host that `nodes` has for it.
    pub(super) ssl_cert: Option<PathBuf>,
    /// File with its private key.
    pub(super) ssl_key: Option<PathBuf>,
    /// The nodes that a new cluster begins with, this one included:
    /// `[{ id = 1, address = "10.0.0.1:7307" }, ...]`.
    pub(super) nodes: Vec<NodeEntry>,
    /// This node joins a cluster that is there already. Its own line in `nodes` is enough then.
    /// Default: `false`
    #[serde(default)]
    pub(super) join: bool,
    /// When its disk was replaced, this node comes back by itself, as by `kingbus members rejoin`.
    /// Default: `false`
    #[serde(default)]
    pub(super) rejoin: bool,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NodeEntry {
    pub(super) id: u64,
    pub(super) address: String,
}

fn mysql_port() -> u16 {
    3306
}

fn yes() -> bool {
    true
}
