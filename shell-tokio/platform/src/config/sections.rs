//! Defines the keys of the TOML file.
//!
//! `docs/reference/` is generated from these comments. A `Default:` line gives the behavior when
//! the key is omitted. A default in backticks is a literal value, and a test checks it.

use std::path::PathBuf;

use serde::Deserialize;

/// Top-level keys:
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct File {
    /// Data directory, private to this node and created if missing. It holds the Raft log, its
    /// index and the node's identity.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) data: PathBuf,
    /// States that the data directory is on an encrypted disk. kingbus does not encrypt it, so a source
    /// with `binlog_encryption` needs this on every node.
    /// Default: `false`
    #[serde(default)]
    pub(super) disk_encrypted: bool,
    /// Size of a new log segment file, in MiB: 8 to 4096. The disk counts as nearly full when fewer
    /// than four segments fit.
    /// Default: `256`
    pub(super) segment_mib: Option<u64>,
    /// How much log to retain. Older binlog files are purged whole. Set the same value on every
    /// node.
    /// Default: unlimited
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>", extend("format" = "size")))]
    pub(super) retain_bytes: Option<toml::Value>,
    /// How much of each node's disk to keep free by purging the oldest binlog files. `kingbus init`
    /// writes `"4GiB"`. Set the same value on every node.
    /// Default: none
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>", extend("format" = "size")))]
    pub(super) retain_free_bytes: Option<toml::Value>,
    /// How much extra to retain for a lagging replica or node. Set the same value on every node.
    /// Default: `"16GiB"`
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>", extend("format" = "size")))]
    #[serde(alias = "retain_slack_bytes")]
    pub(super) retain_grace_bytes: Option<toml::Value>,
    /// How long to retain binlog, such as `"7d"` or `"12h"`. Files closed earlier are purged whole,
    /// unless a replica or node still needs them. Set the same value on every node, since the
    /// leader's applies.
    /// Default: forever
    pub(super) retain_for: Option<String>,
    /// Maximum rate at which the log is sent to a new node while it is far behind. Set the same
    /// value on every node, since the leader's applies.
    /// Default: `"100MiB"`
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>", extend("format" = "size")))]
    pub(super) join_bytes_per_second: Option<toml::Value>,
    /// Memory that all clients of this node share, beyond a small allowance for each connection: at
    /// least 16MiB. One account or token may use two thirds of it.
    /// Default: `"384MiB"`
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>", extend("format" = "size")))]
    pub(super) client_memory: Option<toml::Value>,
    /// Threads that ingest and replicate: 1 to 64. Each stream runs on one of them. Nodes work best
    /// together if they have the same number.
    /// Default: one for each core
    pub(super) stream_threads: Option<usize>,
    /// Time within which this node detects any corruption on its disk. It scrubs its log three
    /// times in this period.
    /// Default: `"2 weeks"`
    pub(super) scrub_within: Option<String>,
    /// Up to three name servers for the SRV records of failover candidates, such as
    /// `["127.0.0.1:8600"]`.
    /// Default: those in `/etc/resolv.conf`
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

/// Long-term storage for the binlog. The leader does the archiving, so use the same
/// settings on every node. Credentials come from the environment: `AWS_ACCESS_KEY_ID` and
/// `AWS_SECRET_ACCESS_KEY`, `GOOGLE_SERVICE_ACCOUNT`, or `AZURE_STORAGE_ACCOUNT_NAME` and
/// `AZURE_STORAGE_ACCOUNT_KEY`.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct ArchiveSection {
    /// An existing directory, or `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or
    /// `az://CONTAINER/PREFIX`.
    pub(super) url: String,
    /// `http://HOST:PORT` or `https://HOST:PORT` of a server compatible with the provider's API.
    /// Default: the provider's endpoint
    pub(super) endpoint: Option<String>,
    /// Region of an S3 bucket.
    /// Default: the value of `AWS_REGION`, or us-east-1
    pub(super) region: Option<String>,
    /// PEM file with the CA certificates of a private endpoint, trusted in addition to the system's.
    /// Default: only the system's
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ca_file: Option<PathBuf>,
    /// File of `NAME=value` lines that override the provider's environment variables. It is read
    /// again whenever it changes, so another program can renew a token in it.
    /// Default: only the environment
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) credentials_file: Option<PathBuf>,
    /// Get credentials from the provider's instance metadata service.
    /// Default: `false`
    #[serde(default)]
    pub(super) instance_role: bool,
    /// File of encryption keys, one per line, each 64 hexadecimal digits. The first key encrypts;
    /// all of them decrypt.
    /// Default: no encryption, for which a new bucket needs `encrypt = false`
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) key_file: Option<PathBuf>,
    /// `false` accepts that a bucket without `key_file` holds binlog and backups in clear text.
    /// Default: a new bucket needs `key_file`, and a directory does not
    pub(super) encrypt: Option<bool>,
    /// The recovery point objective: transactions in the open binlog file are archived within this
    /// time. From 1s to 1d.
    /// Default: `"5min"`
    pub(super) upload_interval: Option<String>,
    /// How long binlog files and backups are kept after being archived, such as `"365d"`. The last
    /// good backup stays, and so does the binlog that a backup needs.
    /// Default: forever
    pub(super) keep_for: Option<String>,
    /// Raise an alert if the newest usable backup is older than this, such as `"36h"`, or `"none"`.
    /// Default: `"8d"`, once there is a backup
    pub(super) backup_interval: Option<String>,
    /// Raise an alert if no drill has succeeded for this long, such as `"35d"`.
    /// Default: never
    pub(super) drill_interval: Option<String>,
    /// Never purge binlog that is not archived, even if the disks fill up.
    /// Default: `false`
    #[serde(default)]
    pub(super) required: bool,
}

/// Hooks run on a failover or switchover.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct HooksSection {
    /// Run by `/bin/sh` with `KINGBUS_EVENT` (`before` or `after`), `KINGBUS_FROM` and `KINGBUS_TO`
    /// (`HOST:PORT`), and `KINGBUS_OPERATION`. A failure of `before` vetoes the change, and `after` is
    /// retried until it succeeds. The command and its children are killed after 30 s.
    pub(super) command: Option<String>,
    /// An `http://` or `https://` URL that receives the same events as a JSON `POST`: `{"event":
    /// "before", "from": "db1:3306", "to": "db2:3306", "operation": 7}`. Any status but 2xx is a
    /// failure. Its certificate is verified against the system's CA certificates.
    pub(super) url: Option<String>,
    /// Whether the hooks make the new source writable, on the `promote` event. Otherwise kingbus
    /// does so with SQL.
    /// Default: `false`
    pub(super) promote: Option<bool>,
    /// Whether the hooks fence a source that kingbus cannot make read-only, on the `fence` event. The
    /// failover waits until that succeeds.
    /// Default: `false`
    pub(super) fence: Option<bool>,
}

/// The server log, which is written to standard error.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct LogSection {
    /// Log level: `error`, `warn`, `info`, `debug` or `trace`, each including the previous ones.
    /// The `KINGBUS_LOG` variable takes precedence.
    /// Default: `"info"`
    pub(super) level: Option<String>,
    /// `text`, or `json` for one object per line.
    /// Default: `"text"`
    pub(super) format: Option<String>,
}

/// The MySQL port, to which replicas and other clients connect.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct ReplicasSection {
    /// `HOST:PORT` to listen on, such as `0.0.0.0:3307`.
    pub(super) listen: String,
    /// Host name or IP address of this node in the source's `SHOW REPLICAS`, like MySQL's
    /// `report_host`. A change applies to the next connection to the source.
    /// Default: the value of `KINGBUS_REPORT_HOST`, or this node's IP address
    pub(super) report_host: Option<String>,
    /// Port of this node in the source's `SHOW REPLICAS`, like MySQL's `report_port`.
    /// Default: the port of `listen`
    pub(super) report_port: Option<u16>,
    /// The replication account, which is read-only.
    pub(super) user: String,
    /// The account's password.
    pub(super) password: Option<String>,
    /// File containing the password.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) password_file: Option<PathBuf>,
    /// Maximum number of concurrent client connections.
    /// Default: `1000`
    pub(super) connections_max: Option<usize>,
    /// Permitted compression algorithms, like MySQL's `protocol_compression_algorithms`. Without
    /// `uncompressed`, every client must use compression.
    /// Default: `"zlib,zstd,uncompressed"`
    pub(super) compression_algorithms: Option<String>,
    /// File containing the server certificate.
    /// Default: issued by the cluster's own CA, `ca.pem` in the data directory
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_cert: Option<PathBuf>,
    /// File containing the certificate's private key.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_key: Option<PathBuf>,
    /// File containing the CAs for verifying client certificates.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_ca: Option<PathBuf>,
    /// Keep serving stored binlog while there is no leader. Replicas then receive nothing new and
    /// do not move to another node.
    /// Default: `false`
    #[serde(default)]
    pub(super) serve_without_leader: bool,
    /// Reject clients that do not use TLS.
    /// Default: `false`
    #[serde(default)]
    pub(super) require_tls: bool,
    /// Reject clients that present no certificate. Requires `ssl_ca`.
    /// Default: `false`
    #[serde(default)]
    pub(super) require_x509: bool,
    /// Whether `user` can log in to every [stream](../guides/streams.md), and not only to `default`.
    /// Default: `true`
    pub(super) all_streams: Option<bool>,
    pub(super) operator: Option<OperatorSection>,
}

/// An administrative account on the MySQL port, which can also purge, pause and configure the
/// source, and manage accounts.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct OperatorSection {
    /// User name.
    pub(super) user: String,
    /// The account's password.
    pub(super) password: Option<String>,
    /// File containing the password.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) password_file: Option<PathBuf>,
}

/// The admin port, used by the command line and any other HTTP client.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct AdminSection {
    /// `HOST:PORT` to listen on. Without a token it must be a loopback address.
    /// Default: `"127.0.0.1:9306"`
    pub(super) listen: Option<String>,
    /// The token that requests must send as `Authorization: Bearer TOKEN`.
    pub(super) token: Option<String>,
    /// File containing the token. The node creates it if it is missing.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) token_file: Option<PathBuf>,
    /// `false` accepts that without a token, every local user has full control.
    /// Default: `true`
    pub(super) require_token: Option<bool>,
    /// A read-only token for metrics and status. Set the same value on every node.
    pub(super) monitor_token: Option<String>,
    /// File containing the monitoring token.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) monitor_token_file: Option<PathBuf>,
    /// File containing the server certificate for `https://`.
    /// Default: issued by the cluster's own CA, `ca.pem` in the data directory
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_cert: Option<PathBuf>,
    /// File containing the certificate's private key.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_key: Option<PathBuf>,
    /// Reject `http://` requests.
    /// Default: `false`
    #[serde(default)]
    pub(super) require_tls: bool,
    /// `HOST:PORT` on which to serve the kingbus 0.8 API. Its clients send no token, so it must be
    /// a loopback address.
    pub(super) listen_08: Option<String>,
    /// Tokens that can only read the changes of certain tables and store a consumer position under
    /// their name: `[{ name = "cache", token_file = "PATH", tables = "shop.*" }, ...]`. An entry can
    /// also have `exclude_columns = "shop.users.email"`, `include_columns`, `mask_columns` with `mask_key`
    /// or `mask_key_file`, and `stream = "NAME"` if that is not `default`.
    #[serde(default)]
    pub(super) readers: Vec<ReaderEntry>,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct ReaderEntry {
    pub(super) name: String,
    pub(super) token: Option<String>,
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) token_file: Option<PathBuf>,
    pub(super) tables: String,
    #[serde(default)]
    pub(super) exclude_columns: String,
    #[serde(default)]
    pub(super) include_columns: String,
    #[serde(default)]
    pub(super) mask_columns: String,
    pub(super) mask_key: Option<String>,
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) mask_key_file: Option<PathBuf>,
    pub(super) stream: Option<String>,
}

/// The identity that the cluster presents to replicas and the source. If set, the values must be
/// the same on every node and differ from those of every other server or cluster.
#[derive(Default, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct IdentitySection {
    /// `@@server_id`.
    /// Default: derived from the cluster secret; a standalone node generates it on first start
    pub(super) server_id: Option<u32>,
    /// `@@server_uuid`. A data directory keeps the value that it was initialized with.
    /// Default: derived like `server_id`
    pub(super) server_uuid: Option<String>,
    /// The secret of a node without `[cluster]`, at least 16 bytes. It encrypts the source's password.
    /// Also `KINGBUS_IDENTITY_SECRET`.
    /// Default: generated next to the configuration file if that directory is writable and on the
    /// file system of `data`, and otherwise in `data`
    pub(super) secret: Option<String>,
    /// File containing the secret.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) secret_file: Option<PathBuf>,
}

/// The initial source. Once a source is stored, only keys that you edit for the same server are applied,
/// at the next start. Change to another server with `kingbus source set`.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct SourceSection {
    /// Host name or IP address.
    pub(super) host: String,
    /// TCP port.
    /// Default: `3306`
    #[serde(default = "mysql_port")]
    pub(super) port: u16,
    /// Account with `REPLICATION SLAVE`.
    pub(super) user: String,
    /// The account's password.
    pub(super) password: Option<String>,
    /// File containing the password.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) password_file: Option<PathBuf>,
    /// Where an empty store starts replicating: `"earliest"`, `"now"`, or after a GTID set.
    /// Default: `"earliest"`
    #[serde(default)]
    pub(super) start: String,
    /// Acknowledge transactions once a quorum has them on disk, if the source requests it.
    /// Default: `true`, or `false` if the source already has a semi-sync replica
    pub(super) semi_sync: Option<bool>,
    /// Connection compression: `zlib`, `zstd`, `uncompressed`, or a comma-separated list, of which
    /// the first that the source supports is used.
    /// Default: `"uncompressed"`
    pub(super) compression_algorithms: Option<String>,
    /// zstd compression level, 1 to 22.
    /// Default: `3`
    pub(super) zstd_compression_level: Option<u8>,
    /// `disabled`, `preferred`, `required`, `verify_ca` or `verify_identity`, as with `mysql`.
    /// Default: `preferred`; with `ssl_ca`, `verify_ca`
    pub(super) ssl_mode: Option<String>,
    /// File containing the source's RSA public key (its `public_key.pem`), used to encrypt the
    /// password when TLS is not in use.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) public_key: Option<PathBuf>,
    /// Accept any RSA key or certificate, so that an impostor at this address can obtain the password.
    /// Default: `false`
    #[serde(default)]
    pub(super) get_public_key: bool,
    /// File containing the CAs for verifying the source's certificate.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_ca: Option<PathBuf>,
    /// File containing a client certificate, if the account on the source requires one.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_cert: Option<PathBuf>,
    /// File containing the certificate's private key.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_key: Option<PathBuf>,
}

/// Cluster settings. Without this section the node runs standalone.
#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct ClusterSection {
    /// This node's ID, 1 or greater.
    pub(super) id: Option<u64>,
    /// `HOST:PORT` to listen on for peer connections.
    /// Default: this node's address in `nodes`
    pub(super) listen: Option<String>,
    /// Shared secret with which nodes authenticate each other. At least 16 bytes, and the same on
    /// every node.
    pub(super) secret: Option<String>,
    /// File containing the secret.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) secret_file: Option<PathBuf>,
    /// The previous secret, during a rotation.
    #[serde(alias = "secret_before")]
    pub(super) previous_secret: Option<String>,
    /// File containing the previous secret.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    #[serde(alias = "secret_before_file")]
    pub(super) previous_secret_file: Option<PathBuf>,
    /// File containing the CA of the nodes' certificates. Set it together with the next two keys,
    /// or not at all.
    /// Default: each node generates its own certificate from the secret
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_ca: Option<PathBuf>,
    /// File containing this node's certificate, valid for its host in `nodes`.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_cert: Option<PathBuf>,
    /// File containing the certificate's private key.
    #[cfg_attr(feature = "schema", schemars(extend("format" = "path")))]
    pub(super) ssl_key: Option<PathBuf>,
    /// The initial members of a new cluster, including this node: `[{ id = 1, address =
    /// "10.0.0.1:7307" }, ...]`.
    pub(super) nodes: Vec<NodeEntry>,
    /// This node's failure domain, such as an availability zone. [Streams](../guides/streams.md) are
    /// spread over zones. Also `KINGBUS_CLUSTER_ZONE`.
    /// Default: none
    pub(super) zone: Option<String>,
    /// When this node [compresses](../operations/sizing.md#links-between-regions) the binlog that it
    /// sends to other nodes: `"never"`, `"cross-zone"` or `"always"`.
    /// Default: `"never"`
    pub(super) compression: Option<String>,
    /// Join an existing cluster. `nodes` then needs only this node's own entry.
    /// Default: `false`
    #[serde(default)]
    pub(super) join: bool,
    /// Rejoin automatically after this node's disk is replaced, as with `kingbus members rejoin`.
    /// Default: `false`
    #[serde(default)]
    pub(super) rejoin: bool,
}

#[derive(Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct NodeEntry {
    pub(super) id: u64,
    pub(super) address: String,
}

fn mysql_port() -> u16 {
    3306
}
