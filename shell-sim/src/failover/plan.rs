//! Describes the servers, the policy and the faults of one run. A plan in a file is a scenario.

use std::fmt;

use kingbus_api::failover::Step;
use kingbus_failover::HookOptions;
use kingbus_failover::mysql::Lock;
use kingbus_log::state::failover_state::Policy;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::models::server::{Slots, Version};

/// Everything that a seed decides in advance.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub seed: u64,
    pub nodes: usize,
    /// The first is the source.
    pub servers: Vec<ServerPlan>,
    pub is_group: bool,
    /// `rpl_semi_sync_source_timeout`, if the source uses semi-sync.
    pub semi_sync_ms: Option<u64>,
    pub is_after_commit: bool,
    /// Whether kingbus's account has the recommended privileges as well as the required ones.
    pub has_recommended: bool,
    pub policy: Policy,
    pub hooks: HookOptions,
    /// The share of hook runs that fail or hang before the faults end.
    pub hook_trouble_ppm: u64,
    /// Whether the `after` hook never succeeds.
    pub is_after_hook_broken: bool,
    /// After this time an application gives up a write and reconnects.
    pub client_timeout_ms: u64,
    pub faults: Vec<Fault>,
    /// No fault starts after this time.
    pub faults_ms: u64,
}

/// A MySQL server at the start of a run.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ServerPlan {
    pub version: Version,
    pub restart: Restart,
    pub quirk: Quirk,
}

/// What makes a server read-only when it starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    Writable,
    OptionFile,
    Persisted,
}

/// How a candidate differs from a healthy replica of kingbus.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Quirk {
    None,
    /// It replicates from the first source, and perhaps acknowledges its commits.
    Direct {
        is_semi_sync: bool,
    },
    /// It also has a channel that is not kingbus's.
    ForeignChannel,
    Stopped,
    NoChannel,
    Slow,
    /// Source-side semi-sync is enabled, which blocks its applier.
    SemiSyncEnabled,
    Filtered,
    Delayed,
    Unprivileged,
    NoPlugin,
    /// Its applier hangs without an error once the faults begin.
    Hanging,
    /// Every binlog dump from it fails.
    RefusesDumps,
    /// A backup takes this lock before the first fault, and never ends.
    Locked(Lock),
    /// It has the first source's `server_id`.
    SameServerId,
    /// As a source, it would wait for two semi-sync replicas.
    TwoAcknowledgements,
    /// It has persisted a variable of the other semi-sync plugin.
    StalePlugin,
    /// It replicates from the first source, whose certificate it verifies.
    VerifiesSource,
}

impl Quirk {
    /// Whether the server can become the source without an operator.
    pub fn is_promotable(self) -> bool {
        !matches!(
            self,
            Quirk::Filtered
                | Quirk::Delayed
                | Quirk::Unprivileged
                | Quirk::NoPlugin
                | Quirk::Hanging
                | Quirk::RefusesDumps
                | Quirk::Locked(_)
                | Quirk::SameServerId
        )
    }
}

/// A fault or a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Fault {
    pub at_ms: u64,
    /// From `at_ms` on, the fault waits for this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub trigger: Option<Trigger>,
    pub what: What,
    pub for_ms: u64,
}

/// A moment within an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trigger {
    Step(Step),
    /// A task that changes a server starts.
    Task,
    Permit,
    /// A node is about to send a statement that contains this.
    Sending(String),
    /// A server has executed such a statement.
    Executed(String),
}

/// The server that a fault strikes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Which {
    /// The one that was last made writable.
    Primary,
    /// The one that the trigger concerns.
    Involved,
    Number(usize),
}

/// The nodes that a fault strikes.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Nodes {
    Leader,
    Followers,
    All,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum What {
    /// Without a host, connections time out instead of being refused.
    Kill {
        server: Which,
        loses_host: bool,
    },
    /// The primary never comes back.
    Destroy,
    /// The primary cannot write its binlog.
    FillDisk,
    Freeze(Which),
    Partition(Nodes, Which),
    /// kingbus's connections are closed, and new ones are refused with error 1040.
    FillSlots(Which, Slots),
    /// The same with error 1045.
    ChangePassword(Which),
    Revoke(Which),
    /// kingbus's connections to the server are reset, and their replies are lost.
    ResetConnections(Which),
    LongWrite,
    IdleTransaction,
    /// An XA transaction writes, and then waits half of the time before each of its phases.
    Xa,
    /// An administrator's session stays open.
    IdleAdministrator(Which),
    Backup(Which, Lock),
    ErrantWrite(usize),
    /// The applier fails at its next transaction.
    Conflict(usize),
    IsolateLeader,
    Crash(Nodes),
    Pause(Nodes),
    /// Leadership moves again and again.
    TransferLeadership,
    Switchover {
        to: Option<usize>,
        attaches: bool,
    },
}

/// Writes the plan as JSON, with each setting, server and fault on its own line.
impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Ok(Value::Object(fields)) = serde_json::to_value(self) else {
            unreachable!("a plan is an object");
        };
        let line = |(name, value): (String, Value)| match value {
            Value::Array(items) => {
                let items: Vec<String> = items.iter().map(|item| format!("    {item}")).collect();
                format!("  {name:?}: [\n{}\n  ]", items.join(",\n"))
            }
            value => format!("  {name:?}: {value}"),
        };
        let lines: Vec<String> = fields.into_iter().map(line).collect();
        write!(f, "{{\n{}\n}}", lines.join(",\n"))
    }
}
