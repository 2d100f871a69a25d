//! Defines what the shell does to carry out a change.

use kingbus_api::retention::Limits;
use kingbus_api::sink_settings::SinkSettings;
use kingbus_log::state::catalog::SourceDefinition;
use kingbus_log::state::cdc::QueryServer;
use kingbus_log::state::failover_state::{Candidate, Policy, Server};
use kingbus_protocol::accounts::AccountChange;

/// One request to the node. After any step, planning again gives the remaining ones.
pub enum Step {
    Registry(RegistryStep),
    /// Configures the source of a stream that has none.
    SetSource(SourceDefinition),
    /// Has no effect if another server has become the source.
    UpdateSource(SourceDefinition),
    /// Adds a candidate, or changes its connection settings.
    SetCandidate(Candidate),
    /// Changes only the priority, so the server need not be reachable.
    SetPriority(Candidate),
    RemoveCandidate(Server),
    SetPolicy(Policy),
    SetRetention(Option<Limits>),
    Account(AccountChange),
    SetRowIndex(Option<String>),
    SetQueryServer(Option<QueryServer>),
    AddSink {
        settings: SinkSettings,
        /// `None` for the end of the binlog.
        after: Option<String>,
        snapshot: bool,
    },
    /// Has only the settings that change, and the secrets that the file gives.
    ChangeSink(SinkSettings),
    RemoveSink,
}

/// A change to the stream's entry in the registry. A port or quota of 0 means none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistryStep {
    Create {
        port: u16,
        quota_bytes: u64,
        /// `None` for the default, which also works in a cluster of fewer nodes.
        copies: Option<usize>,
    },
    Set {
        port: u16,
        quota_bytes: u64,
    },
    SetCopies(usize),
}
