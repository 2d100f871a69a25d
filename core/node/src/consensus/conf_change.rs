//! Keeps Raft's configuration in step with the membership in the log.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::Index;
use kingbus_log::members::{Members, Reconfiguration, same_conf};
use kingbus_log::state::meta::Change;
use raft::StateRole;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, ConfState};

use super::Consensus;
use crate::state::NodeState;

impl Consensus {
    /// Whether the log contains a membership change that has not been applied.
    pub(crate) fn has_pending_conf_change(&self) -> bool {
        self.raft.raft.has_pending_conf()
    }

    /// Returns the membership from the log, even if it is not applied yet. The first leader writes
    /// it before any other significant entry.
    pub(crate) fn latest_members<'a>(&'a self, node: &'a NodeState) -> &'a Members {
        if !node.applied.members.is_empty() {
            return &node.applied.members;
        }
        let mut changes = self.unapplied(node).filter_map(|meta| match &meta.change {
            Change::Members(entry) => Some(&entry.members),
            Change::None | Change::Command(_) | Change::File { .. } => None,
        });
        changes.next().unwrap_or(&node.config.members)
    }

    /// Updates Raft after a membership entry has been applied.
    pub(crate) fn apply_conf_change(
        &mut self,
        node: &NodeState,
        index: Index,
        entry: &Reconfiguration,
        rebuild: bool,
    ) {
        let wanted = entry.members.conf_state();
        if rebuild || injected(Bug::OutgoingIgnored) {
            self.align_conf(&wanted);
        } else {
            let applied = self.raft.apply_conf_change(&entry.change);
            let mut found = applied.expect("the leader proposes only what fits");
            if entry.members.get(node.config.id).is_none() {
                // A node that joined after a snapshot is listed in it only for Raft, which would
                // otherwise reject the snapshot. In the log, it joins later.
                found.learners.retain(|id| *id != node.config.id.0);
            }
            assert!(
                same_conf(&found, &wanted),
                "entry {index} has the membership {wanted:?}, but Raft computed {found:?}"
            );
        }
        let raft = &mut self.raft.raft;
        if !raft.promotable() && raft.state != StateRole::Follower {
            let term = raft.term;
            raft.become_follower(term, 0);
            self.reset_election_timeout(node);
        }
    }

    /// Changes Raft's configuration to `wanted`, one node at a time. `wanted` has no outgoing
    /// voters. A joining node does this with the first membership it receives.
    fn align_conf(&mut self, wanted: &ConfState) {
        let mut has = self.raft.raft.prs().conf().to_conf_state();
        if same_conf(&has, wanted) {
            return;
        }
        if !has.voters_outgoing.is_empty() {
            let left = self.raft.apply_conf_change(&ConfChangeV2::default());
            has = left.expect("a joint configuration can always be left");
        }
        let mut changes = Vec::new();
        for id in &wanted.voters {
            changes.push((*id, ConfChangeType::AddNode));
        }
        for id in &wanted.learners {
            changes.push((*id, ConfChangeType::AddLearnerNode));
        }
        for id in has.voters.iter().chain(&has.learners) {
            if !wanted.voters.contains(id) && !wanted.learners.contains(id) {
                changes.push((*id, ConfChangeType::RemoveNode));
            }
        }
        for (id, kind) in changes {
            let mut change = ConfChangeV2::default();
            let single = change.mut_changes().push_default();
            single.node_id = id;
            single.set_change_type(kind);
            let applied = self.raft.apply_conf_change(&change);
            applied.expect("one node at a time can always change while a voter is left");
        }
    }
}
