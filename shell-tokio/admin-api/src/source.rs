//! Defines the requests and responses for the source and its failover.

use std::ops::Not;

use kingbus_api::status::{SourceStatus, Status};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::failover_state::Server;
use kingbus_platform::config::new_source::NewSource;
use kingbus_source::trust::Known;
use serde::{Deserialize, Serialize};

/// The stored settings of the source, without its password and private key.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SourceSettings {
    /// `HOST:PORT`.
    pub server: String,
    /// The replication user.
    pub user: String,
    /// Whether kingbus acknowledges transactions.
    pub semi_sync: bool,
    /// Compression algorithms, in order of preference.
    pub compression_algorithms: String,
    /// zstd compression level.
    pub zstd_compression_level: u8,
    /// The TLS requirement.
    pub ssl_mode: String,
    /// CA certificates for verifying the source, in PEM format.
    pub ssl_ca: Option<String>,
    /// Client certificate presented to the source.
    pub ssl_cert: Option<String>,
    /// The source's RSA public key.
    pub public_key: Option<String>,
    /// Whether any RSA public key that the server sends is accepted.
    pub get_public_key: bool,
}

/// The query of a request that stores connection settings.
#[derive(Clone, Copy, Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Precheck {
    /// Store the settings without testing them.
    #[serde(skip_serializing_if = "Not::not")]
    pub force: bool,
    /// Also refuse, with `unavailable`, if the server does not answer or no working settings are replaced.
    #[serde(skip_serializing_if = "Not::not")]
    pub strict: bool,
}

/// Body of `POST /v1/source/candidates`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewCandidate {
    /// Same fields as in `PUT /source`. A new candidate inherits the source's TLS settings and `user`, but
    /// not its password. For an existing one, a request without `user` or `password` keeps every omitted
    /// field.
    pub server: NewSource,
    /// Lower values are preferred; defaults to the candidate's current priority, or to 100.
    pub priority: Option<u32>,
}

/// The CAs by which a node recognizes a stream's servers.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct RecordedCas {
    #[cfg_attr(feature = "schema", schemars(with = "serde_json::Value"))]
    pub servers: Vec<(Server, Known)>,
}

/// Body of `POST /v1/source/accept-ca`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewCa {
    /// The source, a candidate or the query server, as `HOST:PORT`.
    pub server: String,
    /// The SHA-256 of the CA's public key, as the alert `server-unverified` shows it.
    pub fingerprint: String,
}

/// Body of `POST /v1/source/candidates/{server}/comparison`.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct NewComparison {
    /// The tables that differ from the source's, each as `DATABASE.TABLE`.
    pub different: Vec<String>,
    /// The tables that are equal.
    pub equal: Vec<String>,
    /// Whether all other tables are equal too.
    pub complete: bool,
    /// The UUID of the server, by which it is recognized at other addresses. Without it, the server must be a
    /// candidate.
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub server_uuid: Option<Uuid>,
    /// The transactions that it has received from kingbus, if it replicates from there.
    #[cfg_attr(feature = "schema", schemars(with = "Option<String>"))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retrieved: Option<GtidSet>,
}

/// Body of `POST /v1/source/accept-loss`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewLoss {
    /// `HOST:PORT` of the candidate that another tool has promoted.
    pub server: String,
    /// The stored transactions that it was missing. Ingest resumes once `kingbus source accept-loss` has
    /// committed empty ones there.
    pub gtids: GtidSet,
}

/// What a server needs to replicate from a stream, except for the password.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReplicaSettings {
    /// `HOST:PORT` of the MySQL port of each node that stores the stream and has reported it.
    pub nodes: Vec<String>,
    /// The account in `[replicas]`.
    pub user: String,
    /// The compression algorithms that the nodes accept, if they require one.
    pub compression_algorithms: Option<String>,
    /// The server ID that replicas see.
    pub server_id: u32,
    /// The server UUID that replicas see.
    pub server_uuid: String,
    /// The variables of the source that the nodes show as their own.
    #[serde(default)]
    pub source_variables: std::collections::BTreeMap<String, String>,
}

/// Query parameters of `GET /reader`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ReaderQuery {
    /// The most that the server may lag behind the source, such as `5s`.
    /// Default: `10s`
    pub max_lag: Option<String>,
}

/// Body of `PUT /v1/source/failover`. With `after_ms`, any other setting that is omitted keeps its value.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewFailover {
    /// Fail over automatically after this many milliseconds without a source. None: only on an
    /// operator's request.
    #[serde(default)]
    pub after_ms: Option<u64>,
    /// Whether failover makes a read-only candidate writable. Otherwise that must be done
    /// externally.
    pub promotes: Option<bool>,
    /// Whether the old source is attached as a replica when it returns without errant GTIDs.
    pub attach_old_source: Option<bool>,
    /// Whether failover promotes a candidate even if the source has no fence. A request with `promotes`
    /// must repeat it.
    pub allow_data_loss: Option<bool>,
}

/// Body of `PATCH /v1/source/failover`. An omitted setting keeps its value.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct FailoverUpdate {
    /// Fail over after this many milliseconds without a source.
    pub after_ms: Option<u64>,
    /// Whether failover makes a read-only candidate writable.
    pub promotes: Option<bool>,
    /// Whether the old source is attached as a replica when it returns without errant GTIDs.
    pub attach_old_source: Option<bool>,
    /// Whether failover promotes a candidate even if the source has no fence.
    pub allow_data_loss: Option<bool>,
}

/// Body of `POST /v1/source/switch`.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewSwitch {
    /// `HOST:PORT` of the new source; defaults to the best candidate.
    #[serde(default)]
    pub to: Option<String>,
    /// Whether to accept the forceable blockers.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub force: bool,
    /// Whether the old source becomes a replica afterwards. The default is that of the failover policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attach_old_source: Option<bool>,
    /// Whether to run only the checks. The operation then fails if the switchover would be refused.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub dry_run: bool,
    /// Whether to cancel the switchover in progress instead.
    #[serde(default, skip_serializing_if = "Not::not")]
    #[cfg_attr(feature = "schema", schemars(!skip_serializing_if))]
    pub cancel: bool,
}

/// Returns the source status from a leader's report made after it applied `entry`.
pub fn source_after(status: &Status, entry: u64) -> Option<&SourceStatus> {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let mut later = reports.filter(|report| report.applied >= entry);
    later.find_map(|report| report.source.as_ref())
}

/// Returns the source status as reported by the leader, the only node that replicates from it.
pub fn leaders_source(status: &Status) -> &SourceStatus {
    let reports = status.nodes.iter().filter_map(|node| node.report.as_ref());
    let reports = reports.filter(|report| report.source.is_some() && status.leader.is_some());
    let latest = reports.max_by_key(|report| report.term);
    latest
        .and_then(|report| report.source.as_ref())
        .unwrap_or(&status.source)
}
