//! Tracks cluster membership from applied entries, for the oracles that check quorums. A joint
//! configuration requires quorums of both the old and the new voters. Learners do not count.
//!
//! A configuration takes effect on a node when the node applies its entry. Anything that happens
//! within one step of a node may rely on any configuration that was in effect during that step.

use std::collections::BTreeMap;

use kingbus_api::states::MemberRole;
use kingbus_base::types::{DiskId, Index, NodeId};
use kingbus_log::members::{Members, Role};

use super::raft::members_are_a_function_of_the_log::members_of;
use super::{Violation, number};
use crate::engine::PerNode;

/// The configurations so far.
#[derive(Debug)]
pub struct Configurations {
    founders: Members,
    nobody: Members,
    /// Keyed by the index of the entry that created them.
    changes: BTreeMap<u64, Members>,
    nodes: PerNode<AppliedIndex>,
    /// Founder disk IDs that an operator chose when recovering from quorum loss.
    new_founders: Vec<DiskId>,
}

/// A node's applied index.
#[derive(Clone, Copy, Debug, Default)]
struct AppliedIndex {
    /// The applied index at the start of the current step.
    before: u64,
    now: u64,
}

impl Configurations {
    /// Creates the history with `founders` as the initial members.
    pub(super) fn new(founders: Members) -> Configurations {
        Configurations {
            founders,
            nobody: Members::default(),
            changes: BTreeMap::new(),
            new_founders: Vec::new(),
            nodes: PerNode::default(),
        }
    }

    /// Records a node's applied index at startup.
    pub fn recovered(&mut self, node: usize, applied: Index) {
        self.nodes[node] = AppliedIndex {
            before: applied.0,
            now: applied.0,
        };
    }

    /// Whether there are fewer voters than at some earlier time.
    pub fn has_shrunk(&self) -> bool {
        let voters = self.last().voters().count();
        self.changes
            .values()
            .any(|members| members.voters().count() > voters)
    }

    /// Allows `founder` to become the log's new founder.
    pub fn may_found(&mut self, founder: DiskId) {
        self.new_founders.push(founder);
    }

    /// Returns every configuration so far.
    pub(super) fn all(&self) -> impl Iterator<Item = &Members> {
        std::iter::once(&self.founders).chain(self.changes.values())
    }

    /// Returns each configuration in the log, with its entry.
    pub(super) fn changes(&self) -> impl Iterator<Item = (Index, &Members)> {
        self.changes
            .iter()
            .map(|(entry, members)| (Index(*entry), members))
    }

    /// Records that a node is about to process an input.
    pub fn step(&mut self, node: usize) {
        self.nodes[node].before = self.nodes[node].now;
    }

    /// Records that a node applies an entry. `body` is given for a membership change. Returns the
    /// new members if this node is the first to apply it.
    pub fn applied(
        &mut self,
        node: usize,
        index: Index,
        body: Option<&[u8]>,
    ) -> Result<Option<&Members>, Violation> {
        self.nodes[node].now = index.0;
        let Some(body) = body else {
            return Ok(None);
        };
        let before = self.changes.range(..index.0).next_back();
        let members = members_of(
            index,
            body,
            before.map(|(_, members)| members),
            &self.new_founders,
        )?;
        if self.changes.contains_key(&index.0) {
            return Ok(None);
        }
        self.changes.insert(index.0, members);
        Ok(self.changes.get(&index.0))
    }

    /// Returns the members after an entry. Before the first change, a non-member knows no members.
    pub(super) fn after(&self, node: usize, applied: u64) -> &Members {
        match self.changes.range(..=applied).next_back() {
            Some((_, members)) => members,
            None if self.founders.get(id(node)).is_some() => &self.founders,
            None => &self.nobody,
        }
    }

    /// Returns a node's applied index.
    pub(super) fn applied_by(&self, node: usize) -> u64 {
        self.nodes[node].now
    }

    /// Returns a node's current view of the membership.
    pub fn of(&self, node: usize) -> &Members {
        self.after(node, self.nodes[node].now)
    }

    /// Whether the log contains a membership entry.
    pub fn have_begun(&self) -> bool {
        !self.changes.is_empty()
    }

    /// Whether the log has a membership entry up to this index.
    pub fn has_begun_at(&self, applied: u64) -> bool {
        self.changes.range(..=applied).next().is_some()
    }

    /// Returns the members after the latest change that any node has applied.
    pub fn last(&self) -> &Members {
        let last = self.changes.values().next_back();
        last.unwrap_or(&self.founders)
    }

    /// Whether a joint configuration is in effect just before an entry.
    pub fn is_joint_at(&self, entry: Index) -> bool {
        let before = self.changes.range(..entry.0).next_back();
        before.is_some_and(|(_, members)| members.is_joint())
    }

    /// Whether a node is the only voter in its own configuration.
    pub fn is_alone(&self, node: usize) -> bool {
        let members = self.of(node);
        !members.is_joint() && members.voters().eq([id(node)])
    }

    /// Whether the other nodes form a quorum in this node's configuration.
    pub fn can_do_without(&self, node: usize) -> bool {
        let members = self.of(node);
        let others: Vec<NodeId> = members
            .iter()
            .map(|m| m.id)
            .filter(|n| *n != id(node))
            .collect();
        members.is_quorum(&others)
    }

    /// Whether a node is a learner in its own configuration.
    pub fn is_learner(&self, node: usize) -> bool {
        let member = self.of(node).get(id(node));
        member.is_some_and(|member| member.role == Role::Learner && !member.outgoing)
    }

    /// Returns the configurations created after `entry`.
    pub(super) fn since(&self, entry: Index) -> impl Iterator<Item = &Members> {
        self.changes
            .range(entry.0 + 1..)
            .map(|(_, members)| members)
    }

    /// Returns the configurations that were in effect on a node during its current step, up to
    /// entry `until`.
    pub(super) fn in_step(&self, node: usize, until: u64) -> impl Iterator<Item = &Members> {
        let seen = self.nodes[node];
        let changes = self
            .changes
            .range(seen.before + 1..until.max(seen.before) + 1);
        let first = self.after(node, seen.before);
        std::iter::once(first).chain(changes.map(|(_, members)| members))
    }

    /// Whether these nodes form a quorum in a configuration that was in effect when entry `index`
    /// was committed, or later.
    pub(super) fn were_quorum(&self, index: Index, nodes: &[NodeId]) -> bool {
        let earlier = self.changes.range(..index.0).rev().take(2);
        let later = self.changes.range(index.0..);
        let founders = std::iter::once(&self.founders);
        let mut all = earlier.chain(later).map(|(_, m)| m).chain(founders);
        all.any(|members| members.is_quorum(nodes))
    }
}

/// Formats the members on one line.
pub fn text(members: &Members) -> String {
    let one = |member: &kingbus_log::members::Member| {
        let outgoing = if member.outgoing { "*" } else { "" };
        let future = if member.becomes_voter { "+" } else { "" };
        format!(
            "{}{outgoing} {}{future}",
            member.id,
            MemberRole::from(member.role)
        )
    };
    members.iter().map(one).collect::<Vec<_>>().join(", ")
}

/// Converts a zero-based node index to a node ID.
pub(super) fn id(node: usize) -> NodeId {
    NodeId(number(node))
}
