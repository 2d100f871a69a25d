//! Defines what a node keeps across a restart outside the Raft log.

use serde::{Deserialize, Serialize};

use crate::health::replica_roster::SavedReplica;

/// The shell saves it whenever it changes, and gives it back at startup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalState {
    pub(crate) replicas: Vec<SavedReplica>,
    /// A gap in the archive from before the cluster version could store one.
    pub(crate) archive_gap: Option<String>,
}
