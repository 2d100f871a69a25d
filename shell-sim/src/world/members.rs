//! Simulates an operator who changes the cluster membership.

use kingbus_base::types::NodeId;
use kingbus_log::members::{Members, Role};
use kingbus_log::state::index::{Content, Row};
use kingbus_node::io::Input;

use super::{Event, World};
use crate::engine::trace::Note;
use crate::oracles::{Violation, members_text};
use crate::schedule::{Change, Target};

/// The pause between attempts.
const PAUSE_US: u64 = 200_000;

/// The progress of membership changes.
#[derive(Debug, Default)]
pub(super) struct ReconfigurationState {
    /// Whether the next membership change attempt is scheduled.
    is_scheduled: bool,
    /// The term and leader when the last joint configuration was entered.
    joint_of: Option<(u64, usize)>,
}

impl World {
    /// Queues a membership change.
    pub(super) fn queue_member_change(&mut self, changes: &[(Change, Target)]) {
        let resolved = changes.iter().map(|(change, target)| {
            let node = self.resolve(*target);
            (*change, node)
        });
        let resolved: Vec<_> = resolved.collect();
        if resolved.iter().any(|(_, node)| self.hosts[*node].is_absent) {
            return;
        }
        self.member_changes
            .queue_member_change(resolved.into_iter());
        self.try_soon(1);
    }

    fn try_soon(&mut self, us: u64) {
        if !self.reconfiguration.is_scheduled {
            self.reconfiguration.is_scheduled = true;
            self.after(us, Event::MemberChangeAttempt);
        }
    }

    pub(super) fn try_member_change(&mut self) -> Result<(), Violation> {
        self.reconfiguration.is_scheduled = false;
        if self.member_changes.is_empty() {
            return Ok(());
        }
        self.try_soon(PAUSE_US);
        let runs = |node: usize, life| self.hosts[node].is(life);
        let Some(ask) = self.member_changes.next(runs) else {
            return Ok(());
        };
        let node = self.oracles.elections.leader().unwrap_or(0);
        let life = self.hosts[node].life;
        if !self.hosts[node].is(life) || self.hosts[node].paused > 0 {
            return Ok(());
        }
        self.member_changes.asked(node, life);
        self.input(node, life, Input::Admin(ask))
    }

    /// Handles the reply to a membership change.
    pub(super) fn member_change_answered(&mut self, node: usize, token: u64, done: bool) {
        self.note(Note::Operator {
            node: node as u64 + 1,
            done,
        });
        let leaving = self.member_changes.leaving_for_good();
        let waited = self.member_changes.answered(token, done);
        if waited && done && self.schedule.settings.stops_nodes > 0 {
            for node in leaving {
                self.probes.hit("removed_node_deleted");
                self.stop(node);
                self.hosts[node].is_absent = true;
            }
        }
        self.probes
            .hit_if(waited && !done, "change_of_members_refused");
    }

    /// Tracks membership changes when a node applies an entry.
    pub(super) fn members_applied(&mut self, node: usize, row: &Row) -> Result<(), Violation> {
        let body = match row.content {
            Content::Members => Some(self.hosts[node].disk.row_body(row)),
            Content::Empty | Content::Command | Content::Chunk(_) => None,
        };
        if body.is_some() {
            self.timeline.mark_unreliable(self.now_us);
        }
        let before = body.as_ref().map(|_| self.oracles.members.last().clone());
        let first = self
            .oracles
            .members
            .applied(node, row.index, body.as_deref())?;
        if let (Some(after), Some(before)) = (first, before) {
            let after = after.clone();
            self.probe_change(&before, &after);
            self.note(Note::Members {
                index: row.index.0,
                text: members_text(&after),
            });
        }
        Ok(())
    }

    fn probe_change(&mut self, before: &Members, after: &Members) {
        let leader = self.oracles.elections.last();
        let probes = &mut self.probes;
        let grows = before.voters().count() == 1 && after.voters().count() > 1;
        probes.hit_if(grows, "lone_voter_got_company");
        for member in after.iter() {
            let old = before.get(member.id);
            let role = old.map(|old| old.role);
            let is = |was: Option<Role>, now: Role| role == was && member.role == now;
            probes.hit_if(is(None, Role::Learner), "member_added");
            probes.hit_if(is(Some(Role::Learner), Role::Voter), "member_promoted");
            let was_due = old.is_some_and(|old| old.becomes_voter);
            probes.hit_if(was_due && member.role == Role::Voter, "promoted_by_itself");
            probes.hit_if(is(Some(Role::Voter), Role::Learner), "member_demoted");
        }
        let gone = before.iter().any(|old| after.get(old.id).is_none());
        probes.hit_if(gone, "member_removed");
        if after.is_joint() {
            let leaves = leader.is_some_and(|(_, node)| !after.is_voter(NodeId(node as u64 + 1)));
            let kept = after.outgoing().any(|id| after.is_voter(id));
            probes.hit("joint_entered");
            probes.hit_if(leaves, "leader_leaves");
            probes.hit_if(!kept, "all_voters_replaced");
            self.reconfiguration.joint_of = leader;
        } else if before.is_joint() {
            probes.hit_if(
                leader != self.reconfiguration.joint_of,
                "joint_left_by_another_leader",
            );
        }
    }
}
