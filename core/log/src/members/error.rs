//! Explains why a membership change is refused.

use std::fmt;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::NodeId;

use super::{ADDRESS_BYTES_MAX, MEMBERS_MAX, VOTERS_MAX};

/// The reason why a membership change is invalid.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MembersError {
    /// Another change is in progress.
    Running,
    /// The list of changes is empty.
    Nothing,
    /// A node is listed twice.
    DuplicateNodeId(NodeId),
    /// 0 is not a valid node ID.
    Zero,
    /// The node is already a member.
    AlreadyMember(NodeId),
    /// The address is empty or too long.
    Address(String),
    /// The address is used by this member.
    AddressInUse(String, NodeId),
    /// The node is not a member.
    Unknown(NodeId),
    /// The node is already a voter.
    Voter(NodeId),
    /// The node is already a learner.
    Learner(NodeId),
    /// No voter would be left.
    NoVoter,
    /// There would be too many voters or members.
    TooMany,
}

impl From<MembersError> for Refusal {
    fn from(error: MembersError) -> Refusal {
        let code = match error {
            MembersError::Running => ErrorCode::InProgress,
            MembersError::Voter(_) => ErrorCode::AlreadyVoter,
            MembersError::Unknown(_) => ErrorCode::NotFound,
            MembersError::Nothing
            | MembersError::DuplicateNodeId(_)
            | MembersError::Zero
            | MembersError::Address(_)
            | MembersError::AddressInUse(..) => ErrorCode::InvalidRequest,
            MembersError::AlreadyMember(_)
            | MembersError::Learner(_)
            | MembersError::NoVoter
            | MembersError::TooMany => ErrorCode::Rejected,
        };
        Refusal::new(code, error.to_string())
    }
}

impl fmt::Display for MembersError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            MembersError::Running => {
                f.write_str("another membership change is running; try again when it has finished")
            }
            MembersError::Nothing => f.write_str("no membership change was given"),
            MembersError::DuplicateNodeId(id) => {
                write!(f, "node {id} is listed more than once")
            }
            MembersError::Zero => f.write_str("0 is not a valid node ID; IDs start at 1"),
            MembersError::AlreadyMember(id) => write!(
                f,
                "node {id} is already a member. Use another node ID, or remove that node first"
            ),
            MembersError::Address(address) => write!(
                f,
                "invalid address `{address}`: it must have 1 to {ADDRESS_BYTES_MAX} bytes"
            ),
            MembersError::AddressInUse(address, id) => {
                write!(f, "{address} is already used by node {id}")
            }
            MembersError::Unknown(id) => {
                write!(f, "node {id} is not a member; see `kingbus members`")
            }
            MembersError::Voter(id) => write!(f, "node {id} is already a voter"),
            MembersError::Learner(id) => write!(f, "node {id} is already a learner"),
            MembersError::NoVoter => f.write_str(
                "this would leave no voter. Promote a learner first, or in the same step",
            ),
            MembersError::TooMany => write!(
                f,
                "a cluster can have at most {VOTERS_MAX} voters and {MEMBERS_MAX} members, including those \
                 being removed in the same step"
            ),
        }
    }
}
