//! Wraps raft-rs. No other module names its types.
//!
//! [`Consensus`] answers questions about the Raft state and accepts proposals.
//! [`Replication`] is the write path: it turns Raft's ready states into messages and log writes.

mod conf_change;
mod debug_log;
mod deferred_append;
mod disk_stall;
mod election;
pub mod envelope;
mod fingerprint;
mod follower_commit;
pub(crate) mod force_new_cluster;
mod in_flight;
mod learner_throttle;
mod log_writes;
mod proposals;
mod receive;
mod replication;
mod send;
mod slow_links;
mod snapshot;
mod storage;

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{Index, NodeId, SegmentId, Span, Term, Tick};
use kingbus_log::Recovered;
use kingbus_log::state::index::Row;
use kingbus_log::state::meta::Meta;
use raft::eraftpb::HardState as RaftHardState;
use raft::{RawNode, StateRole};
use serde::{Deserialize, Serialize};

pub(crate) use self::election::SPREAD_TICKS_MAX;
use self::election::Votes;
pub use self::force_new_cluster::force_new_cluster;
pub(crate) use self::replication::{Replication, ReplicationHandler};
use self::snapshot::snapshot_of;
pub(crate) use self::storage::{FETCH_ROWS_MAX, FetchContext, MESSAGE_BYTES_MAX, RaftLog, Wanted};
use crate::config::{
    COMMITTED_BYTES_MAX, Config, ELECTION_TICKS, HEARTBEAT_TICKS, INFLIGHT_MESSAGES_MAX,
};
use crate::state::NodeState;

/// This node's Raft state machine.
#[derive(Serialize)]
pub(crate) struct Consensus {
    #[serde(serialize_with = "fingerprint::raft")]
    raft: RawNode<RaftLog>,
    /// Range of the randomized election timeout, in ticks.
    election_spread: usize,
    votes: Votes,
    /// The term and last index most recently acknowledged to a leader.
    acknowledged: (Term, Index),
    /// The members that were active at a leader's last quorum check, which makes Raft forget them.
    active_at_check: Vec<NodeId>,
}

/// A node's role in the Raft protocol. A learner is a follower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftRole {
    Leader,
    Follower,
    Candidate,
}

/// Identifies an entry. The order is the one in which Raft compares the ends of logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct EntryId {
    term: Term,
    index: Index,
}

/// The leader's view of how far a member has replicated.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Progress {
    /// The last entry that the member has acknowledged.
    pub(crate) matched: Index,
    /// The commit index that the member has reported.
    pub(crate) committed: Index,
    /// Whether the member has responded since the last quorum check, at most an election timeout ago.
    pub(crate) recent_active: bool,
}

impl Progress {
    fn of(progress: &raft::Progress) -> Progress {
        Progress {
            matched: Index(progress.matched),
            committed: Index(progress.committed_index),
            recent_active: progress.recent_active,
        }
    }
}

impl Consensus {
    pub(crate) fn new(config: &Config, recovered: Recovered) -> Consensus {
        Consensus {
            raft: raft_node(config, recovered),
            election_spread: ELECTION_TICKS,
            votes: Votes::default(),
            acknowledged: (Term(0), Index(0)),
            active_at_check: Vec::new(),
        }
    }

    /// Advances the election and heartbeat timers.
    pub(crate) fn tick(&mut self) {
        if !self.is_leader() {
            self.active_at_check.clear();
        } else if self.raft.raft.election_elapsed + 1 >= ELECTION_TICKS {
            let active = self.all_progress().filter(|(_, one)| one.recent_active);
            self.active_at_check = active.map(|(id, _)| id).collect();
        }
        self.raft.tick();
    }

    pub(crate) fn role(&self) -> RaftRole {
        match self.raft.raft.state {
            StateRole::Leader => RaftRole::Leader,
            StateRole::Follower => RaftRole::Follower,
            StateRole::Candidate | StateRole::PreCandidate => RaftRole::Candidate,
        }
    }

    /// Returns the leader of the current term, if it is known.
    pub(crate) fn leader(&self) -> Option<NodeId> {
        Some(NodeId(self.raft.raft.leader_id)).filter(|id| id.0 != raft::INVALID_ID)
    }

    /// Returns the commit index. The entry may not be applied yet.
    pub(crate) fn commit(&self) -> Index {
        Index(self.raft.raft.raft_log.committed)
    }

    /// Returns the last index, including entries that have not been written yet.
    pub(crate) fn last_index(&self) -> Index {
        Index(self.raft.raft.raft_log.last_index())
    }

    pub(crate) fn log_end(&self) -> EntryId {
        self.entry_id(self.last_index())
    }

    /// The term is 0 if a snapshot has replaced the entry.
    pub(crate) fn entry_id(&self, index: Index) -> EntryId {
        let term = Term(self.raft.raft.raft_log.term(index.0).unwrap_or(0));
        EntryId { term, index }
    }

    /// Returns a member's replication progress, which is meaningful only on the leader.
    pub(crate) fn progress(&self, id: NodeId) -> Option<Progress> {
        self.raft.raft.prs().get(id.0).map(Progress::of)
    }

    /// Returns the progress of all members, including this node.
    pub(crate) fn all_progress(&self) -> impl Iterator<Item = (NodeId, Progress)> {
        let all = self.raft.raft.prs().iter();
        all.map(|(id, progress)| (NodeId(*id), Progress::of(progress)))
    }

    /// Asks a quorum to confirm that this node is still the leader. The answer echoes `purpose`.
    pub(crate) fn confirm_leadership(&mut self, purpose: Confirmation) {
        // Responses to earlier requests are stale, and would accumulate while no `Ready` is taken.
        self.raft.raft.read_states.clear();
        self.raft.read_index(purpose.encode());
    }

    /// Returns the metadata of the entry being applied, so that its row can be marked void,
    /// together with the terms.
    pub(crate) fn being_applied(&mut self, index: Index) -> (&mut Meta, &[(Index, Term)]) {
        self.raft.mut_store().being_applied(index)
    }

    /// Evicts the metadata of all but the newest `keep` applied entries.
    pub(crate) fn evict_applied(&mut self, applied: Index, keep: usize) {
        self.raft.mut_store().forget(applied, keep);
    }

    /// Passes older entries that were read from the index to Raft. No rows means that they were
    /// purged in the meantime, and Raft then sends a snapshot.
    pub(crate) fn entries_fetched(&mut self, context: FetchContext, rows: Vec<Row>) {
        self.raft.mut_store().offer(rows);
        self.raft.on_entries_fetched(context.0);
        self.raft.mut_store().offer(Vec::new());
    }

    /// Returns the number of messages that wait for the next `Ready`.
    pub(crate) fn queued_messages(&self) -> usize {
        self.raft.raft.msgs.len()
    }

    /// Returns the payload length of each entry that has not been written yet.
    pub(crate) fn unwritten_lens(&self) -> impl ExactSizeIterator<Item = usize> {
        let unstable = self.raft.raft.raft_log.unstable_entries();
        unstable.iter().map(|entry| entry.data.len())
    }

    pub(crate) fn is_leader(&self) -> bool {
        self.raft.raft.state == StateRole::Leader
    }

    /// Whether this node is the leader and has applied everything that earlier leaders committed.
    pub(crate) fn leads_with_all_applied(&self) -> bool {
        self.is_leader() && self.raft.raft.apply_to_current_term()
    }

    /// Whether this leader may act on its state: it is current, and is not being upgraded.
    pub(crate) fn is_ready_leader(&self, node: &NodeState) -> bool {
        self.leads_with_all_applied() && !node.applied.is_upgrading()
    }

    pub(crate) fn term(&self) -> u64 {
        self.raft.raft.term
    }

    /// Returns the error that redirects a request to the leader.
    pub(crate) fn not_leader_error(&self, node: &NodeState) -> Refusal {
        match self.raft.raft.leader_id {
            leader if leader != 0 && leader != node.config.id.0 => Refusal::new(
                ErrorCode::NotLeader,
                format!(
                    "this node is not the leader. Send the request \
                    to node {leader}"
                ),
            ),
            _ => Refusal::new(ErrorCode::NoLeader, "no leader is available; try again"),
        }
    }

    /// Whether a node has responded to the leader recently. Its first health report may still be a
    /// second away.
    pub(crate) fn is_active(&self, id: NodeId) -> bool {
        let progress = self.progress(id);
        progress
            .is_some_and(|progress| progress.recent_active || self.active_at_check.contains(&id))
    }

    pub(crate) fn log(&self) -> &RaftLog {
        self.raft.store()
    }

    /// Returns the log entries that are not applied yet.
    pub(crate) fn unapplied(&self, node: &NodeState) -> impl Iterator<Item = &Meta> + use<'_> {
        let log = self.log();
        (node.applied.index.next().0..=log.last().0).filter_map(|index| log.meta(Index(index)))
    }

    /// Returns the metadata of an unapplied entry. If the entry is not in a segment yet, only the
    /// length of its span is valid.
    pub(crate) fn unapplied_meta(&self, node: &NodeState, index: Index) -> Meta {
        let unstable = &self.raft.raft.raft_log.unstable;
        let Some(at) = index.0.checked_sub(unstable.offset) else {
            let meta = self.log().meta(index);
            return meta.expect("unapplied entries stay in memory").clone();
        };
        let entry = &unstable.entries[at as usize];
        let span = Span {
            segment: SegmentId(0),
            offset: 0,
            len: entry.data.len() as u32,
        };
        Meta::of(entry, span, node.config.supported_version)
            .expect("an entry is checked before Raft sees it")
    }

    /// Whether Raft's last entry, written or not, has been applied.
    pub(crate) fn is_all_applied(&self, node: &NodeState) -> bool {
        node.applied.index == self.last_index()
    }

    /// Returns the leader, unless none is known or this node has withdrawn from the cluster.
    pub(crate) fn known_leader(&self, node: &NodeState) -> Option<u64> {
        self.leader()
            .filter(|_| node.disk.corrupt.is_none())
            .map(|id| id.0)
    }
}

/// Why a leader asks a quorum to confirm it.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Confirmation {
    /// To connect to the source, as requested at this tick.
    Connect(Tick),
    /// To let this failover task change a server.
    Task(u64),
}

impl Confirmation {
    const TASK_BIT: u64 = 1 << 63;

    fn encode(self) -> Vec<u8> {
        let value = match self {
            Confirmation::Connect(tick) => tick.0,
            Confirmation::Task(number) => number | Confirmation::TASK_BIT,
        };
        value.to_le_bytes().to_vec()
    }

    fn decode(context: &[u8]) -> Option<Confirmation> {
        Some(match u64::from_le_bytes(context.try_into().ok()?) {
            value if value < Confirmation::TASK_BIT => Confirmation::Connect(Tick(value)),
            value => Confirmation::Task(value - Confirmation::TASK_BIT),
        })
    }
}

/// Creates the Raft node from the recovered log.
fn raft_node(config: &Config, recovered: Recovered) -> RawNode<RaftLog> {
    let settings = raft::Config {
        id: config.id.0,
        election_tick: ELECTION_TICKS,
        heartbeat_tick: HEARTBEAT_TICKS,
        max_election_tick: ELECTION_TICKS + SPREAD_TICKS_MAX,
        applied: recovered.applied.index.0,
        max_size_per_msg: MESSAGE_BYTES_MAX,
        max_inflight_msgs: INFLIGHT_MESSAGES_MAX,
        check_quorum: true,
        pre_vote: true,
        // Followers determine the commit index themselves, or are notified explicitly.
        skip_bcast_commit: true,
        // Uncommitted payload is bounded by the credit of the source's session; Raft sees spans.
        max_uncommitted_size: u64::MAX,
        max_committed_size_per_ready: COMMITTED_BYTES_MAX,
        ..raft::Config::default()
    };
    let mut hard = RaftHardState::default();
    (hard.term, hard.vote, hard.commit) =
        (recovered.hard.term, recovered.hard.vote, recovered.commit.0);
    let members = if recovered.applied.members.is_empty() {
        &config.members
    } else {
        &recovered.applied.members
    };
    let base = recovered.applied.base.as_deref();
    let base = base.map(snapshot_of);
    let log = RaftLog::new(
        hard,
        members.conf_state(),
        recovered.terms,
        recovered.applied.index,
        recovered.metas,
        base,
    );
    RawNode::new(&settings, log, &debug_log::logger()).expect("the settings are valid")
}
