//! Describes what a recovery appends to a log, besides making its node the only voter.

use crate::members::Member;
use crate::state::catalog::Command;

/// The state that a forced cluster starts with. All of it is committed by one record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NewCluster {
    pub commands: Vec<Command>,
    /// The other survivors, which continue with the logs that they have.
    pub learners: Vec<Member>,
}
