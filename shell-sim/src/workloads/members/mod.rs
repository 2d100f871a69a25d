//! Plays the operator who changes the membership and transfers leadership, and checks those changes.

pub(super) mod recover;

use kingbus_base::types::{Index, NodeId};
use kingbus_base::version::Version;
use kingbus_log::members::{Members, Reconfiguration, Role};
use kingbus_log::state::index::Content;
use kingbus_node::io::AdminInput;

use super::Registration;
use super::admin::is_confirmed;
use super::streams::refuses_removal;
use crate::engine::shell::process;
use crate::engine::trace::Note;
use crate::engine::{AppliedEntry, Channel, Env, ProcessId, Workload, node_id, node_index};
use crate::models::operator::PendingMemberChanges;
use crate::oracles::{
    Verdict, check_completion, check_leadership_transferred, check_promotion, check_quorum_is_left,
    members_text, membership_lag,
};
use crate::schedule::{Change, Fault, Hardware, Target, What};

pub(crate) const WORKLOAD: Registration = Registration::new(|env| {
    env.add_workload(Membership {
        applied: env.oracles.members.last().clone(),
        ..Membership::default()
    });
});

/// The pause between attempts.
const PAUSE_US: u64 = 200_000;

/// How long a node is down if the operator restarts it after the transfer.
const RESTART_US: u64 = 1_000_000;

/// A node is reported as unreachable after 4 s.
const DOWN_US: u64 = 7_000_000;

#[derive(Default)]
struct Membership {
    changes: PendingMemberChanges,
    /// The latest configuration that a node has applied.
    applied: Members,
    /// The first complete change since the latest attempt, and its entry.
    completed: Option<(Members, Index)>,
    /// The term and the leader when the last joint configuration was entered.
    joint_of: Option<(u64, usize)>,
    /// The number of voters before the first wipe, including learners that were due for promotion.
    voters_before_wipe: Option<usize>,
}

impl Workload for Membership {
    fn strike(&mut self, env: &mut Env<'_>, fault: &Fault) -> Verdict {
        match fault.what {
            What::Members { ref changes } => self.queue_change(env, &changes.0),
            What::TransferLeadership => transfer_leadership(env),
            What::Recover { target } => {
                env.defer(move |env| recover::recover(env, env.resolve(target)))
            }
            What::Hardware(Hardware::Wipe { .. }) => {
                let voters = self.applied.voters().chain(self.applied.future_voters());
                self.voters_before_wipe.get_or_insert(voters.count());
            }
            _ => {}
        }
        Ok(())
    }

    fn pending(&mut self, env: &mut Env<'_>) -> Option<String> {
        membership_lag(env.oracles, &self.changes).or_else(|| self.pending_rejoin(env))
    }

    fn on_applied(&mut self, env: &mut Env<'_>, entry: &AppliedEntry<'_>) -> Verdict {
        if entry.row.content != Content::Members {
            return Ok(());
        }
        env.timeline.mark_unreliable(env.now_us);
        if entry.is_first {
            let after = env.oracles.members.last().clone();
            let before = std::mem::replace(&mut self.applied, after.clone());
            self.probe_change(env, &before, &after);
            if !after.is_joint() {
                self.completed
                    .get_or_insert((after.clone(), entry.row.index));
            }
            env.note(Note::Members {
                index: entry.row.index.0,
                text: members_text(&after),
            });
        }
        Ok(())
    }

    fn on_proposal(&mut self, env: &mut Env<'_>, leader: usize, _: u64, body: &[u8]) -> Verdict {
        match Reconfiguration::decode(body, Version::LAST) {
            Ok(change) => check_new_members(env, leader, &change.members),
            Err(_) => Ok(()),
        }
    }
}

impl Membership {
    fn queue_change(&mut self, env: &mut Env<'_>, changes: &[(Change, Target)]) {
        let resolved = changes
            .iter()
            .map(|(change, target)| (*change, env.resolve(*target)));
        if resolved.clone().any(|(_, node)| env.nodes[node].is_absent) {
            return;
        }
        self.changes.queue_member_change(resolved);
        if !std::mem::replace(&mut env.stream.is_changing_members, true) {
            env.after(1, Membership::attempt);
        }
    }

    fn attempt(&mut self, env: &mut Env<'_>) -> Verdict {
        if self.changes.is_empty() {
            env.stream.is_changing_members = false;
            return Ok(());
        }
        env.after(PAUSE_US, Membership::attempt);
        let node = env.oracles.elections.leader().unwrap_or(0);
        let next = self
            .changes
            .next(|node, life| env.runs(ProcessId { node, life }));
        if let Some(AdminInput::ChangeMembers {
            token: attempt,
            changes,
        }) = next
            && env.is_awake(node)
        {
            self.changes.asked(node, env.nodes[node].life);
            if refuses_removal(env, node, &changes) {
                self.answered(env, node, attempt, false);
                return Ok(());
            }
            self.completed = None;
            let election = env.oracles.elections.last();
            let request = |token| AdminInput::ChangeMembers { token, changes };
            env.request(node, 0, request, move |this: &mut Self, env, reply| {
                let done = is_confirmed(env, node, &reply);
                let has_led = election == env.oracles.elections.last()
                    && this.applied.is_voter(node_id(node));
                if done
                    && has_led
                    && let Some((members, index)) = this.completed.take()
                    && members == this.applied
                {
                    let knows = |id: &NodeId| env.oracles.known_commits[node_index(*id)] >= index;
                    check_completion(&members, &Vec::from_iter(members.voters().filter(knows)))?;
                }
                this.answered(env, node, attempt, done);
                Ok(())
            });
        }
        Ok(())
    }

    /// Handles the reply to a membership change.
    fn answered(&mut self, env: &mut Env<'_>, node: usize, token: u64, done: bool) {
        env.note(Note::Operator {
            node: node as u64 + 1,
            done,
        });
        let leaving = self.changes.leaving_for_good();
        let waited = self.changes.answered(token, done);
        if waited && done && env.settings.stops_nodes > 0 {
            for node in leaving {
                env.probes.hit("removed_node_deleted");
                env.defer(move |env| process::stop(env, node));
                env.nodes[node].is_absent = true;
            }
        }
        env.probes
            .hit_if(waited && !done, "change_of_members_refused");
    }

    fn probe_change(&mut self, env: &mut Env<'_>, before: &Members, after: &Members) {
        let leader = env.oracles.elections.last();
        let probes = &mut env.probes;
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
            let leaves = leader.is_some_and(|(_, node)| !after.is_voter(node_id(node)));
            let kept = after.outgoing().any(|id| after.is_voter(id));
            probes.hit("joint_entered");
            probes.hit_if(leaves, "leader_leaves");
            probes.hit_if(!kept, "all_voters_replaced");
            self.joint_of = leader;
        } else if before.is_joint() {
            probes.hit_if(leader != self.joint_of, "joint_left_by_another_leader");
        }
    }

    /// If rejoining is enabled, describes a node that has not rejoined, or a wrong number of voters.
    fn pending_rejoin(&self, env: &Env<'_>) -> Option<String> {
        let expected = self.voters_before_wipe?;
        if env.settings.rejoins == 0 {
            return None;
        }
        if let Some(member) = self
            .applied
            .iter()
            .find(|member| !env.takes_part(node_index(member.id)))
        {
            return Some(format!("node {} has not rejoined", member.id));
        }
        let voters = self.applied.voters().count();
        (voters != expected).then(|| format!("{voters} nodes are voters, expected {expected}"))
    }
}

fn transfer_leadership(env: &mut Env<'_>) {
    let Some(node) = env
        .oracles
        .elections
        .leader()
        .filter(|node| env.is_awake(*node))
    else {
        return;
    };
    let election = env.oracles.elections.last();
    let is_held = env.machine(node).blocks(Channel::Request);
    let request = |token| AdminInput::TransferLeadership { token };
    env.query(node, 0, request, move |_: &mut Membership, env, reply| {
        let done = is_confirmed(env, node, &reply);
        // A late request is forwarded to the next leader, which may transfer leadership back.
        if is_held && env.is_leader(node) && env.oracles.elections.last() != election {
            return Ok(());
        }
        transfer_answered(env, node, done)
    });
}

fn transfer_answered(env: &mut Env<'_>, node: usize, done: bool) -> Verdict {
    env.note(Note::TransferLeadership {
        node: node as u64 + 1,
        done,
    });
    if done {
        env.probes.hit("handed_over");
        check_leadership_transferred(node, &env.oracles.elections)?;
        if env.settings.stops_nodes > 0 && !env.timeline.is_healed() {
            env.probes.hit("former_leader_stopped");
            env.defer(move |env| process::stop(env, node));
            env.schedule_task(RESTART_US, None, move |env| process::start(env, node));
        }
    }
    Ok(())
}

fn check_new_members(env: &mut Env<'_>, leader: usize, members: &Members) -> Verdict {
    let before = env.oracles.members.of(leader);
    let settings = env.settings;
    if before.is_joint() {
        return Ok(());
    }
    // With fewer rows in memory than a production node has, the leader underestimates the lag.
    let knows_lag = settings.recent_rows_max >= 1_000;
    for voter in members
        .voters()
        .filter(|id| knows_lag && !before.is_voter(*id))
    {
        let node = voter.0 as usize - 1;
        if !env.nodes[node].wiped {
            let lag_bytes = env
                .oracles
                .bytes_after(Index(env.oracles.last_written(node)));
            env.probes.hit("promotion_checked");
            check_promotion(voter, lag_bytes, settings.segment_bytes)?;
        }
    }
    let is_old = |us: u64| us + DOWN_US <= env.now_us;
    let is_down = |node: &usize| env.nodes[*node].impaired.silent_us.is_some_and(is_old);
    let down: Vec<NodeId> = env.nodes.indexes().filter(is_down).map(node_id).collect();
    if is_old(env.nodes[leader].impaired.unresponsive_us) {
        check_quorum_is_left(members, &down)
    } else {
        Ok(())
    }
}
