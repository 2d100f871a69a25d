//! Defines the work that the reconciler gives to the shell, and its results.

use kingbus_binlog::Flavor;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::failover_state::Targets;
use kingbus_mysql::{Visit, VisitResult};
use kingbus_source::Failure;
use serde::{Deserialize, Serialize};

use crate::hooks::Hook;

/// A permit that takes longer than this is denied, since the node has probably lost its quorum.
pub const PERMIT_TIMEOUT_MS: u64 = 2_000;

/// One piece of work. A task that changes anything must ask for a permit immediately before it does.
#[derive(Clone, Debug, Serialize)]
pub enum Task {
    /// Connect to a server and run a [`Conversation`](kingbus_mysql::Conversation).
    Visit(Box<SourceDefinition>, Visit),
    /// Log in with these settings and request a dump, as a replica of its own.
    Test(Box<SourceDefinition>),
    /// Look up SRV records.
    Resolve(String),
    /// Ask for a permit, and then run the operator's hooks.
    Hook(Hook),
}

/// The result of a [`Task`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TaskResult {
    Visited(Box<VisitResult>),
    Tested(Result<Flavor, Failure>),
    Resolved(Result<Targets, String>),
    HookRan(Result<(), String>),
    /// The hook did not run because its permit was denied.
    HookCancelled,
}
