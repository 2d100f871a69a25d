//! Defines the requests and responses for the status, members, accounts and operations.

use kingbus_api::answers::Answers;
use kingbus_api::refusal::ErrorCode;
use kingbus_api::states::OperationState;
use kingbus_api::status::Status;
use kingbus_api::streams::Overview;
use kingbus_base::types::NodeId;
use kingbus_log::members::MemberChange;
use serde::{Deserialize, Serialize};

/// Response of `GET /status`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// The node's status.
    #[serde(flatten)]
    pub status: Status,
    /// What `kingbus status` and the web UI show first.
    // A 1.2 node omits them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "schema", schemars(with = "Answers"))]
    pub answers: Option<Answers>,
    /// A warning that this port needs no token. None: a token is required.
    #[serde(default)]
    pub admin_open: Option<String>,
    /// All streams, as in `GET /v1/streams`. Present only if there are several and the path names none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overview: Option<Overview>,
    /// The value for `identity.server_uuid`. Each named stream derives its own UUID from it, so it is
    /// absent in their status.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_uuid: Option<String>,
    /// The stream's quota, if it has one.
    #[serde(default)]
    pub quota_bytes: Option<u64>,
    /// The named streams that this node has not caught up with since it started.
    #[serde(default)]
    pub catching_up: Vec<String>,
}

/// Query parameters of `GET /readyz`.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ReadinessQuery {
    /// Also fail after a start, until the node has caught up with all of its streams that have a leader.
    /// Default: false
    pub caught_up: Option<bool>,
}

/// Query parameters of `GET /v1/events`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct EventsQuery {
    /// Only events at or after this time.
    pub since: Option<String>,
    /// Only events of these kinds, separated by commas.
    /// Default: all
    pub kind: Option<String>,
    /// Only this many of the newest events.
    /// Default: 100
    pub limit: Option<usize>,
}

/// The intended size of the cluster.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ExpectedVoters {
    /// The alert `voters-missing` is active while there are fewer voters than this.
    pub voters: u32,
}

/// The target of a leadership transfer.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct LeaderTransfer {
    /// ID of the voter that becomes the leader. By default it is the most up-to-date one.
    pub to: Option<u64>,
}

/// The result of a leadership transfer.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NewLeader {
    /// ID of the new leader.
    pub leader: u64,
}

/// One change in the body of `POST /members`, for example `{"add": {"node": 4, "address": "h:7307"}}` or
/// `{"promote": 4}`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase", deny_unknown_fields)]
pub enum Change {
    /// Adds a node as a learner.
    Add {
        /// The node's `cluster.id`.
        #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
        node: u64,
        /// The node's peer address.
        address: String,
        /// Whether the leader promotes the node once it has caught up.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        voter: bool,
    },
    /// Changes a member's peer address. The node keeps its ID and its data.
    Update {
        /// Node ID.
        #[cfg_attr(feature = "schema", schemars(range(min = 1)))]
        node: u64,
        /// The new peer address.
        address: String,
    },
    /// Promotes a learner to voter.
    Promote(#[cfg_attr(feature = "schema", schemars(range(min = 1)))] u64),
    /// Demotes a voter to learner.
    Demote(#[cfg_attr(feature = "schema", schemars(range(min = 1)))] u64),
    /// Removes a node.
    Remove(#[cfg_attr(feature = "schema", schemars(range(min = 1)))] u64),
}

impl From<Change> for MemberChange {
    fn from(change: Change) -> MemberChange {
        match change {
            Change::Add {
                node,
                address,
                voter,
            } => match (NodeId(node), voter) {
                (id, true) => MemberChange::AddVoter { id, address },
                (id, false) => MemberChange::Add { id, address },
            },
            Change::Update { node, address } => MemberChange::Update {
                id: NodeId(node),
                address,
            },
            Change::Promote(node) => MemberChange::Promote(NodeId(node)),
            Change::Demote(node) => MemberChange::Demote(NodeId(node)),
            Change::Remove(node) => MemberChange::Remove(NodeId(node)),
        }
    }
}

/// An account.
#[derive(Debug, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct User {
    /// User name.
    pub name: String,
    /// Privileges: any of `replicate`, `monitor`, `query`, `clone` and `admin`.
    pub rights: Vec<String>,
    /// TLS requirement: `ssl`, `x509`, or none.
    #[serde(default)]
    pub require: Option<String>,
    /// Authentication plugin.
    pub plugin: String,
    /// Whether the previous password is still accepted.
    pub has_old_password: bool,
}

/// Body of `POST /v1/users`.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// User name, optionally followed by `@%`. Other hosts are not supported.
    pub name: String,
    /// The account's password.
    pub password: String,
    /// Authentication plugin. The default is `caching_sha2_password`, or `mysql_native_password` for MariaDB.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plugin: Option<String>,
    /// Privileges: any of `replicate`, `monitor`, `query`, `clone` and `admin`; defaults to the first two.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rights: Option<Vec<String>>,
    /// TLS requirement for the account's connections: `ssl` or `x509`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub require: Option<String>,
}

/// Body of `POST /v1/users/{name}`.
#[derive(Default, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewPassword {
    /// The new password. None: unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether the current password remains valid as well.
    #[serde(default)]
    pub keep_old: bool,
    /// Whether to discard the old password.
    #[serde(default)]
    pub discard_old: bool,
}

/// What the request's token permits.
#[derive(Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Permissions {
    /// Whether it is the monitoring token, which can change nothing and read no data.
    pub read_only: bool,
}

/// A long-running operation.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Operation {
    /// Identifies the operation on the node that started it, until that node restarts.
    pub id: String,
    /// Description of the operation.
    pub what: String,
    /// `running`, `done` or `failed`.
    pub state: OperationState,
    /// The result, or for a failed operation the reason and a suggested fix.
    pub text: Option<String>,
    /// The error code of a failed operation.
    #[serde(default)]
    pub code: Option<ErrorCode>,
    /// Start time, in UTC.
    pub began: String,
    /// End time, in UTC.
    pub ended: Option<String>,
}
