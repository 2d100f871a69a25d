//! Changes a stream's membership, one step at a time, until it matches the placement in its log.
//!
//! Each node learns of a move through the registry, at its own pace. The placement is therefore
//! committed to the stream's own log first, so that a leader with an outdated registry cannot undo it.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::NodeId;
use kingbus_log::members::{MemberChange, Members, configured};
use kingbus_log::state::catalog::{Command, SourceDefinition};
use kingbus_log::state::streams::{Placement, Registry, Stream};

use super::MembershipHandler;

impl MembershipHandler<'_> {
    /// Proposes a newer placement, and with the first one the stream's initial source.
    pub(crate) fn adopt(&mut self, placement: Placement, source: Option<Box<SourceDefinition>>) {
        let (node, catalog) = (self.node, &self.node.applied.catalog);
        if !self.consensus.is_ready_leader(self.node)
            || placement.version <= catalog.placement.version
        {
            return;
        }
        let source = source.filter(|_| catalog.placement.version == 0 && catalog.source.is_none());
        let set_source = source.map(|source| Command::SetSource {
            by: 0,
            number: 0,
            definition: Some(*source),
        });
        if set_source.is_none_or(|command| self.consensus.propose_command(node, &command)) {
            self.consensus
                .propose_command(node, &Command::Place(placement));
        }
    }

    /// On the leader, proposes the first step toward the placement that is possible now.
    pub(crate) fn approach_placement(&mut self) {
        if self.node.applied.catalog.placement.version == 0 || !self.consensus.is_leader() {
            return;
        }
        let applied = &self.node.applied;
        if self.membership.placed.0 != applied.catalog.placement.version {
            self.membership.placed = (applied.catalog.placement.version, applied.index);
        }
        self.adopt_addresses();
        for step in self.placement_steps() {
            if self.propose_change(&step).is_ok() {
                return;
            }
        }
    }

    /// Copies changed addresses from the placement, all at once because nodes may have swapped them.
    /// Nobody dials them, but a stale one would keep out a new node at that address.
    fn adopt_addresses(&mut self) {
        let applied = &self.node.applied;
        if applied.members.is_joint()
            || !self.consensus.is_ready_leader(self.node)
            || self.consensus.has_pending_conf_change()
        {
            return;
        }
        let mut all: Vec<_> = applied.members.iter().cloned().collect();
        for member in &mut all {
            if let Some(address) = applied.catalog.placement.voters.get(&member.id)
                && !address.is_empty()
            {
                member.address.clone_from(address);
            }
        }
        let members = Members::with_founder(applied.members.founder(), all);
        if members != applied.members {
            self.consensus.propose_members(self.node, &members.found());
        }
    }

    fn placement_steps(&self) -> Vec<Vec<MemberChange>> {
        let (members, wanted) = (
            self.node.members(),
            &self.node.applied.catalog.placement.voters,
        );
        let all = members.iter().map(|member| member.id);
        let (mut learners, mut surplus): (Vec<_>, Vec<_>) =
            all.partition(|id| wanted.contains_key(id));
        learners.retain(|id| !members.is_voter(*id));
        let is_healthy = |id| self.health.is_intact(self.node, id);
        // Broken members go first, and the leader last.
        surplus.sort_by_key(|id| (is_healthy(*id), *id == self.node.config.id));
        let (outgoing, unused): (Vec<NodeId>, Vec<_>) =
            surplus.iter().partition(|id| members.is_voter(**id));

        let mut steps: Vec<_> = unused
            .into_iter()
            .map(|id| vec![MemberChange::Remove(id)])
            .collect();
        for (id, address) in wanted.iter().filter(|(id, _)| members.get(**id).is_none()) {
            let add = MemberChange::Add {
                id: *id,
                address: address.clone(),
            };
            // A node has room for one copy, so the old one leaves before the new one has caught up.
            match surplus
                .iter()
                .find(|old| configured(**old) == configured(*id))
            {
                Some(old) if is_healthy(*old) && !learners.is_empty() => {}
                Some(old) => steps.push(vec![MemberChange::Remove(*old), add]),
                None => steps.push(vec![add]),
            }
        }
        let removal = outgoing.first().copied().map(MemberChange::Remove);
        for learner in learners {
            let removal = removal
                .clone()
                .filter(|_| members.voters().count() >= wanted.len());
            steps.push(
                [MemberChange::Promote(learner)]
                    .into_iter()
                    .chain(removal)
                    .collect(),
            );
        }
        // A member that has just lost its copy still counts as reachable, but cannot have the placement.
        let (_, placed_at) = self.membership.placed;
        let has_quorum = |voters: Vec<NodeId>| {
            let progress = voters.iter().filter_map(|id| self.consensus.progress(*id));
            2 * progress.filter(|one| one.matched >= placed_at).count() > voters.len()
        };
        if wanted.keys().all(|id| members.is_voter(*id))
            && has_quorum(wanted.keys().copied().collect())
        {
            let is_spare =
                |id: &NodeId| has_quorum(members.voters().filter(|voter| voter != id).collect());
            steps.extend(
                outgoing
                    .into_iter()
                    .find(is_spare)
                    .map(|id| vec![MemberChange::Remove(id)]),
            );
        }
        steps
    }

    /// Checks that an operator's membership change neither fights a placement nor strands a stream.
    pub(super) fn check_streams(&self, changes: &[MemberChange]) -> Result<(), Refusal> {
        let catalog = &self.node.applied.catalog;
        if catalog.placement.version > 0 {
            if changes
                .iter()
                .any(|change| change.updated_address().is_some())
            {
                return Err(Refusal::rejected(
                    "A node has one address for all streams. Omit --stream.",
                ));
            }
            return Err(Refusal::rejected(
                "Use `kingbus streams move` to change the nodes of a stream.",
            ));
        }
        let members: Vec<_> = self.node.members().iter().map(|member| member.id).collect();
        // A node that has just come back replicates before it sends its first health report.
        check_registry(&catalog.registry, &members, changes, |id| {
            self.health.is_reachable(self.node, id) || self.consensus.is_active(id)
        })
    }
}

/// Checks a change of the cluster's `members` against the streams that they store.
pub fn check_registry(
    registry: &Registry,
    members: &[NodeId],
    changes: &[MemberChange],
    is_reachable: impl Fn(NodeId) -> bool,
) -> Result<(), Refusal> {
    let streams = || registry.streams.values();
    let all = members.iter().copied();
    let (removed, mut staying): (Vec<_>, Vec<_>) =
        all.partition(|id| changes.contains(&MemberChange::Remove(*id)));
    staying = staying.into_iter().map(configured).collect();
    for id in changes
        .iter()
        .filter(|change| change.new_address().is_some())
        .map(MemberChange::id)
    {
        if streams().next().is_some() && id != configured(id) {
            return Err(Refusal::rejected(
                "A cluster with streams needs node IDs below 1000.",
            ));
        }
    }
    let keeps_quorum = |stream: &Stream| {
        let left = stream
            .members()
            .filter(|member| staying.contains(&configured(*member)));
        2 * left.count() > stream.members().count()
    };
    for id in removed {
        let node = configured(id);
        for stream in streams().filter(|stream| stream.has_copy_on(node)) {
            let name = &stream.name;
            if is_reachable(id) {
                return Err(Refusal::rejected(format!(
                    "Node {id} still has streams, such as '{name}'. Run `kingbus members drain \
                     {node}` first."
                )));
            }
            if !keeps_quorum(stream) {
                return Err(Refusal::new(
                    ErrorCode::WouldLoseQuorum,
                    format!(
                        "Stream '{name}' needs node {id} for a quorum. Start the node and \
                         drain it. If it is permanently lost, use `kingbus recover`, or delete a \
                         stream that has no other copy."
                    ),
                ));
            }
        }
    }
    Ok(())
}
