//! Defines the actions that the leader executes on the source and on failover candidates.

use kingbus_api::facts::SourceFacts;
use kingbus_log::state::failover_state::{Server, Targets};
use serde::{Deserialize, Serialize};

/// The result of a successful action.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The action completed.
    Done,
    /// The state that the server reported.
    Facts(Box<SourceFacts>),
    /// The targets of the SRV records.
    Targets(Targets),
}

/// An action on a failover candidate or a former source.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Action {
    /// Query the server's state.
    Probe,
    /// Resolve the host name as SRV records.
    Resolve,
    /// Make the server read-only.
    Fence,
    /// Make the server writable again, because it remains the source.
    Unfence,
    /// Make the server replicate its missing transactions from this cluster.
    CatchUp,
    /// Stop replication on the server and make it writable.
    Promote {
        /// Whether to enable semi-sync, as on the previous source.
        semi_sync: bool,
    },
    /// Run the operator's hook before the server replaces `from`. The hook can veto the switch.
    BeforeSwitch {
        /// The current source.
        from: Option<Server>,
    },
    /// Run the operator's hook after the server has replaced `from`.
    AfterSwitch {
        /// The previous source.
        from: Option<Server>,
    },
}
