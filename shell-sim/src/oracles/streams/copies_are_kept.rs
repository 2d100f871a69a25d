//! Checks that a host closes and deletes only the copies that their stream no longer needs, and never
//! brings one back (docs/internals/streams.md).

use std::collections::{BTreeMap, BTreeSet};

use kingbus_base::types::{NodeId, StreamId};
use kingbus_host::{Action, CopyId, CopyState};

use crate::engine::SimulatedStream;
use crate::oracles::{Verdict, Violation};

#[derive(Default)]
pub(crate) struct Directories {
    /// The copies whose deletion has begun.
    deleted: BTreeSet<CopyId>,
    /// The copies from which a recovery continues their streams. They are closed for that.
    pub chosen: BTreeSet<(StreamId, NodeId)>,
}

impl Directories {
    /// Checks an action when a host that has the copies `present` decides on it.
    pub(crate) fn check(
        &mut self,
        action: &Action,
        present: &BTreeMap<CopyId, CopyState>,
        stream: Option<&SimulatedStream>,
    ) -> Verdict {
        let members = stream
            .filter(|stream| !stream.facts.is_deleted)
            .map(|stream| stream.oracles.members.last());
        let is_open = |name: &str| {
            present.iter().any(|(other, state)| {
                other.name == name && matches!(state, CopyState::Running(_) | CopyState::Busy)
            })
        };
        let text = match action {
            Action::Open(copy, _) if self.deleted.contains(copy) => {
                format!("the deleted copy {copy} is back")
            }
            Action::Open(copy, _) if is_open(&copy.name) => {
                format!("{copy} is opened alongside another copy with the same name")
            }
            Action::Close(copy) | Action::Recover(copy, _)
                if self.chosen.contains(&(copy.stream, copy.member)) =>
            {
                return Ok(());
            }
            Action::Recover(copy, _) => {
                format!("{copy} is recovered twice, or without being chosen")
            }
            Action::Close(copy) | Action::Delete(copy)
                if members.is_some_and(|members| members.get(copy.member).is_some()) =>
            {
                format!("{copy} is released while it is a member")
            }
            Action::Delete(copy) => {
                self.deleted.insert(copy.clone());
                return Ok(());
            }
            _ => return Ok(()),
        };
        Err(Violation::new("copies_are_kept", text))
    }
}
