//! Describes what a recovery appends to a log, besides making its node the only voter.

use kingbus_base::version::Version;

use crate::members::Member;
use crate::state::catalog::Command;

/// The state that a forced cluster starts with. All of it is committed by one record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewCluster {
    /// The lowest cluster version that can store it.
    pub version: Version,
    pub commands: Vec<Command>,
    /// The other survivors, which continue with the logs that they have.
    pub learners: Vec<Member>,
}

impl Default for NewCluster {
    fn default() -> NewCluster {
        NewCluster {
            // The first cluster version cannot store previous founders.
            version: Version::SECOND,
            commands: Vec::new(),
            learners: Vec::new(),
        }
    }
}
