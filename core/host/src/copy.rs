//! Identifies a node's copy of a stream.

use std::fmt;

use kingbus_api::streams::{CopyStatus, parse_name};
use kingbus_base::types::{NodeId, StreamId};

/// Displayed as the name of the copy's directory, `NAME.ID.MEMBER`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CopyId {
    pub stream: StreamId,
    pub member: NodeId,
    pub name: String,
}

/// The state of a copy that has a directory.
#[derive(Clone, Debug)]
pub enum CopyState {
    Closed,
    /// It is being opened, closed or deleted.
    Busy,
    Running(Box<CopyStatus>),
    /// It is closed because of this error.
    Failed(String),
}

impl CopyId {
    /// Parses the name of a directory. Returns `None` if kingbus has not created it.
    pub fn parse(text: &str) -> Option<CopyId> {
        let mut parts = text.split('.');
        let copy = CopyId {
            name: parse_name(parts.next()?).ok()?,
            stream: StreamId(parts.next()?.parse().ok()?),
            member: NodeId(parts.next()?.parse().ok()?),
        };
        (copy.stream != StreamId::DEFAULT && copy.to_string() == text).then_some(copy)
    }
}

impl fmt::Display for CopyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.name, self.stream, self.member)
    }
}

impl CopyState {
    pub fn status(&self) -> Option<&CopyStatus> {
        match self {
            CopyState::Running(status) => Some(status),
            CopyState::Closed | CopyState::Busy | CopyState::Failed(_) => None,
        }
    }
}
