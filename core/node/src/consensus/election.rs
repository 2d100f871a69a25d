//! Controls elections: deterministic timeouts, leadership transfer, and the unanimous vote that a
//! cluster needs until its log has the voters' disk IDs.

use kingbus_base::types::NodeId;
use kingbus_log::members::Role;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;
use tracing::debug;

use super::{Consensus, fingerprint};
use crate::config::ELECTION_TICKS;
use crate::state::NodeState;

/// Upper limit on the range of the randomized election timeout.
pub(crate) const SPREAD_TICKS_MAX: usize = 10 * ELECTION_TICKS;

/// Votes for this node, of one kind and term, that are withheld from Raft until all have arrived.
#[derive(Debug, Default, Serialize)]
pub(super) struct Votes {
    kind: i32,
    term: u64,
    /// At most one per member.
    #[serde(serialize_with = "fingerprint::messages")]
    withheld: Vec<Message>,
}

impl Votes {
    fn hold(&mut self, vote: Message) {
        let (kind, term) = (vote.msg_type as i32, vote.term);
        if (self.kind, self.term) != (kind, term) {
            let withheld = Vec::new();
            *self = Votes {
                kind,
                term,
                withheld,
            };
        }
        if !self.has_vote_of(NodeId(vote.from)) {
            self.withheld.push(vote);
        }
    }

    fn has_vote_of(&self, id: NodeId) -> bool {
        self.withheld.iter().any(|vote| vote.from == id.0)
    }
}

impl Consensus {
    /// Sets the range of the randomized election timeout, in ticks.
    pub(crate) fn set_election_spread(&mut self, ticks: usize) {
        self.election_spread = ticks.clamp(ELECTION_TICKS, SPREAD_TICKS_MAX);
    }

    /// Whether a leadership transfer is in progress.
    pub(crate) fn is_transferring(&self) -> bool {
        self.raft.raft.lead_transferee.is_some()
    }

    /// Starts a leadership transfer to this voter.
    pub(crate) fn transfer_leader(&mut self, to: NodeId) {
        self.raft.transfer_leader(to.0);
    }

    /// Transfers leadership to the most up-to-date follower, unless a transfer is already in
    /// progress.
    pub(crate) fn transfer_leadership(&mut self, node: &NodeState) {
        self.transfer_leadership_to(node, |_| true);
    }

    /// Transfers leadership to the best follower that satisfies `is_eligible`. Returns whether a
    /// transfer was started.
    pub(crate) fn transfer_leadership_to(
        &mut self,
        node: &NodeState,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> bool {
        if self.is_transferring() {
            return false;
        }
        let follower = self.best_follower(node, is_eligible);
        follower
            .inspect(|follower| self.transfer_leader(*follower))
            .is_some()
    }

    /// Chooses among the recently active followers that remain voters, preferring one with free
    /// disk space and then the longest log.
    fn best_follower(
        &self,
        node: &NodeState,
        is_eligible: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        let active = self.all_progress().filter(|(id, progress)| {
            let voter = node.members().is_voter(*id);
            *id != node.config.id && voter && progress.recent_active && is_eligible(*id)
        });
        let best = active
            .max_by_key(|(id, progress)| (!node.is_excluded_for_space(*id), progress.matched, *id));
        best.map(|(id, _)| id)
    }

    pub(crate) fn campaign_if_alone(&mut self, node: &NodeState) {
        self.reset_election_timeout(node);
        if node.is_only_voter() {
            self.raft
                .campaign()
                .expect("a node alone may always stand for election");
        }
    }

    /// Replaces Raft's random election timeout with one that depends only on the seed, the node ID
    /// and the term.
    pub(super) fn reset_election_timeout(&mut self, node: &NodeState) {
        let (seed, id, spread) = (node.config.seed, node.config.id.0, self.election_spread);
        let timeout = election_timeout(seed, id, self.term(), spread);
        self.raft.raft.set_randomized_election_timeout(timeout);
    }

    /// Starts an election at the next tick if the candidate's log is too short to win without this node.
    /// That is usual for a follower whose appends were deferred, and the cluster would otherwise wait for
    /// the later of the two timeouts.
    pub(super) fn campaign_instead_of(&mut self, node: &NodeState, pre_vote: &Message) {
        let raft = &mut self.raft.raft;
        let pair = [node.config.id, NodeId(pre_vote.from)];
        if raft.state == StateRole::Follower
            && raft.election_elapsed >= ELECTION_TICKS
            && pre_vote.term > raft.term
            && !raft
                .raft_log
                .is_up_to_date(pre_vote.index, pre_vote.log_term)
            && node.members().is_quorum(&pair)
        {
            raft.election_elapsed = raft.randomized_election_timeout();
        }
    }

    /// Passes a message to Raft. While a unanimous vote is required, votes are withheld until all
    /// have arrived.
    pub(super) fn step(&mut self, node: &NodeState, message: Message) {
        if !is_vote(&message) || !self.needs_unanimous_vote(node) {
            // Raft rejects messages from unknown peers and old terms without changing state.
            let _ = self.raft.step(message);
            return;
        }
        self.votes.hold(message);
        let members = node.members();
        let is_there = |id| id == node.config.id || self.votes.has_vote_of(id);
        let all = members.voters().all(is_there);
        debug!(
            term = self.votes.term,
            votes = self.votes.withheld.len(),
            is_complete = all,
            "the election needs every voter, because the log lacks a disk ID"
        );
        if all {
            for vote in std::mem::take(&mut self.votes.withheld) {
                let _ = self.raft.step(vote);
            }
        }
    }

    /// Whether the log lacks the disk ID of any voter, so that an election needs every vote.
    pub(crate) fn needs_unanimous_vote(&self, node: &NodeState) -> bool {
        let mut members = self.latest_members(node).iter();
        members.any(|member| member.role == Role::Voter && member.disk.is_none())
    }
}

/// Returns an election timeout of `ELECTION_TICKS` plus up to `spread` ticks. The result is the
/// same in every process.
fn election_timeout(seed: u64, id: u64, term: u64, spread: usize) -> usize {
    let mut x =
        seed ^ id.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ term.wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    ELECTION_TICKS + ((x ^ (x >> 31)) % spread as u64) as usize
}

fn is_vote(message: &Message) -> bool {
    let kind = message.msg_type;
    let answers = matches!(
        kind,
        MessageType::MsgRequestVoteResponse | MessageType::MsgRequestPreVoteResponse
    );
    answers && !message.reject
}
