//! Tracks the highest version that each member supports.

use std::collections::BTreeMap;

use kingbus_base::types::{NodeId, Tick};
use kingbus_base::version::{Unreadable, Version};
use serde::Serialize;

use super::Peers;
use crate::consensus::envelope::Envelope;
use crate::state::NodeState;

/// Followers report to each other only once per second.
const REPORTED_MS_MAX: u64 = 2_500;

/// The versions that the members support.
#[derive(Debug, Default, Serialize)]
pub(super) struct Versions {
    /// The highest supported version that each other member last reported, and when, unless it has been
    /// unreachable since.
    known: BTreeMap<NodeId, (Version, Option<Tick>)>,
    /// Describes data from a leader that this binary cannot read.
    outdated: Option<String>,
}

impl Peers {
    /// Returns a member's highest supported version, if it has been seen.
    pub(crate) fn supported_version(&self, node: &NodeState, id: NodeId) -> Option<Version> {
        match id == node.config.id {
            true => Some(node.config.supported_version),
            false => self
                .versions
                .known
                .get(&id)
                .map(|(supported_version, _)| *supported_version),
        }
    }

    /// Whether a member's version is current. One that is offline now may come back with its previous
    /// binary.
    pub(crate) fn has_reported_version(&self, node: &NodeState, id: NodeId) -> bool {
        let reported = self.versions.known.get(&id).and_then(|(_, at)| *at);
        id == node.config.id || reported.is_some_and(|at| at.after_ms(REPORTED_MS_MAX) >= node.now)
    }

    /// Records that a member may have stopped.
    pub(crate) fn expire_version(&mut self, id: NodeId) {
        if let Some((_, at)) = self.versions.known.get_mut(&id) {
            *at = None;
        }
    }

    pub(crate) fn record_version(&mut self, node: &NodeState, envelope: &Envelope) {
        let reported = (envelope.supported_version, Some(node.now));
        let known = self.versions.known.insert(envelope.from, reported);
        if known.is_none() {
            let members = node.members();
            let known = &mut self.versions.known;
            known.retain(|id, _| members.get(*id).is_some());
        }
    }

    /// Records that a leader sent data that only a newer binary can read. None of it is accepted.
    pub(super) fn record_unreadable(&mut self, what: &Unreadable) {
        let text = format!("this binary is too old for the cluster: {what}");
        self.versions.outdated = Some(text);
    }

    /// Describes data from a leader that this binary cannot read.
    pub(crate) fn outdated_reason(&self) -> Option<&str> {
        self.versions.outdated.as_deref()
    }
}
