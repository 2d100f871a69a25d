//! Combines the stateful oracles and dispatches each event to those that need it.

use bytes::Bytes;
use kingbus_api::status::Status;
use kingbus_base::types::{Index, SegmentId};
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::members::Members;
use kingbus_log::state::base::Base;
use kingbus_log::state::catalog::Command;
use kingbus_log::state::index::{Content, IndexOp, Row};
use kingbus_log::{RecordHeader, Recovered};

use super::configurations::id;
use super::ingest::executed_is_a_function_of_the_log::Executed;
use super::ingest::no_acknowledged_transaction_is_lost::Acknowledged;
use super::raft::a_leader_has_a_quorum::a_leader_has_a_quorum;
use super::raft::a_leader_is_a_voter::a_leader_is_a_voter;
use super::raft::answers_are_durable::answers_are_durable;
use super::raft::committed_is_durable_on_a_quorum::Committed;
use super::raft::leader_completeness::leader_completeness;
use super::raft::log_has_no_gap::log_has_no_gap;
use super::raft::log_matching::LogMatching;
use super::raft::members_are_a_function_of_the_log::members_are_a_function_of_the_log;
use super::raft::snapshots_are_committed::snapshots_are_committed;
use super::raft::term_and_commit_never_go_back::{TermAndCommit, term_and_vote_stay};
use super::readers::honest_purge::{check_errant_refusal, honest_purge};
use super::readers::only_what_is_committed_is_served::only_what_is_committed_is_served;
use super::record::{Record, base_in};
use super::storage::recovery_keeps_what_was_durable::recovery_keeps_what_was_durable;
use super::{
    Commands, Configurations, ElectionSafety, Logs, OneClock, OneHistory, OneVoteATerm, Purges,
    SlowCommits, StateMachineSafety, Steady, Violation, one_dump_per_replica,
};
use crate::engine::{PerNode, node_index};
use crate::models::disk::Disk;
use crate::models::source::{Sources, Transaction};
use crate::schedule::CLUSTER;

/// All stateful oracles and the state that they share.
#[derive(Debug)]
pub struct Oracles {
    /// The nodes' logs.
    pub logs: Logs,
    /// The membership history.
    pub members: Configurations,
    /// At most one leader per term.
    pub elections: ElectionSafety,
    /// At most one vote per node and term.
    pub votes: OneVoteATerm,
    matching: LogMatching,
    committed: Committed,
    /// All nodes apply the same entries.
    pub state: StateMachineSafety,
    terms: TermAndCommit,
    clock: OneClock,
    /// The source's transactions.
    pub history: OneHistory,
    acknowledged: Acknowledged,
    executed: Executed,
    /// The purge history.
    pub purges: Purges,
    /// The settings that operators have made.
    pub commands: Commands,
    /// These two are enabled only in runs without faults.
    pub steady: Steady,
    /// The highest commit index that each node has ever known.
    pub known_commits: PerNode<Index>,
    pub slow_commits: SlowCommits,
    /// For each applied entry, the total size of the log up to it.
    log_bytes: Vec<u64>,
}

impl Oracles {
    /// Creates the oracles with `founders` as the initial members.
    pub fn new(founders: Members) -> Oracles {
        Oracles {
            logs: Logs::default(),
            members: Configurations::new(founders),
            elections: ElectionSafety::default(),
            votes: OneVoteATerm::default(),
            matching: LogMatching::default(),
            committed: Committed::default(),
            state: StateMachineSafety::new(),
            terms: TermAndCommit::default(),
            clock: OneClock::default(),
            history: OneHistory::default(),
            acknowledged: Acknowledged::default(),
            executed: Executed::default(),
            purges: Purges::new(),
            commands: Commands::default(),
            steady: Steady::default(),
            slow_commits: SlowCommits::default(),
            known_commits: PerNode::default(),
            log_bytes: vec![0],
        }
    }

    /// Checks a node's recovered state and the index batches that recovery produced.
    pub fn recovered(
        &mut self,
        node: usize,
        recovered: &Recovered,
        ops: &[Vec<IndexOp>],
        body: impl Fn(&Row) -> Bytes,
    ) -> Result<(), Violation> {
        let found = self.logs.found(recovered);
        recovery_keeps_what_was_durable(node, &found, &self.logs)?;
        self.matching.recovered(node, &found)?;
        self.logs.recovered(node, found);
        let applied = recovered.applied.index;
        self.state.recovered(node, applied)?;
        self.members.recovered(node, applied);
        self.purges.recovered(node, &recovered.applied)?;
        for op in ops.iter().flatten() {
            if let IndexOp::Row(row) = op {
                self.state.is_known(node, row, &body(row))?;
            }
        }
        Ok(())
    }

    /// Records that a node's disk was wiped.
    pub fn wiped(&mut self, node: usize) {
        self.votes.wiped(node);
        self.logs.wiped(node);
    }

    /// Whether a node is a member, and its disk has all that is committed.
    pub fn can_survive(&self, node: usize) -> bool {
        let is_member = self.members.have_begun() && self.members.last().get(id(node)).is_some();
        is_member && self.has_all_committed(node) && self.acknowledged.is_applied()
    }

    /// Whether a node's disk has the last entry that any node has applied.
    pub fn has_all_committed(&self, node: usize) -> bool {
        let has =
            |(index, term): (Index, u64)| self.logs.of(node).durable.term_at(index.0) == Some(term);
        self.state.last().is_some_and(has)
    }

    /// Whether all voters are in `term`, and have every entry that is durable on this node.
    pub fn is_log_on_all_voters(&self, node: usize, term: u64) -> bool {
        let own = &self.logs.of(node).durable.terms;
        self.members.last().voters().all(|voter| {
            let log = self.logs.of(node_index(voter));
            log.written.term == term && log.durable.terms.starts_with(own)
        })
    }

    /// Treats this node's whole log as committed, because it forces a new cluster without a quorum.
    pub fn forces_new_cluster(&mut self, node: usize) {
        self.committed.last = self.last_written(node);
    }

    /// Records what a cluster had committed before the run began.
    pub fn was_committed(&mut self, index: Index) {
        self.committed.last = index.0;
    }

    /// Returns the index of the last entry that a node has written.
    pub fn last_written(&self, node: usize) -> u64 {
        self.logs.of(node).written.terms.len() as u64
    }

    /// Returns the total size of the applied entries after `entry`.
    pub fn bytes_after(&self, entry: Index) -> u64 {
        let all = self.log_bytes[self.log_bytes.len() - 1];
        self.log_bytes
            .get(entry.0 as usize)
            .map_or(0, |before| all - before)
    }

    /// Whether a node ever belonged to the cluster.
    pub fn was_member(&self, node: usize) -> bool {
        self.members
            .all()
            .any(|members| members.get(id(node)).is_some())
    }

    /// Checks records that a node writes at `offset` of a segment. Returns the base if they are a
    /// snapshot that replaces its log.
    pub fn wrote(
        &mut self,
        node: usize,
        seq: u64,
        offset: u64,
        written: &[(RecordHeader, Bytes)],
    ) -> Result<Option<Base>, Violation> {
        let records = Record::parse_all(written);
        let begins = |record: &Record| matches!(record, Record::Begins { .. });
        let is_log_start = offset == 0 && records.iter().any(begins);
        let base = is_log_start.then(|| base_in(written)).flatten();
        if let Some(base) = &base {
            self.state.restored(node, base.applied.index);
            self.members.recovered(node, base.applied.index);
            let known = (&self.state, &self.history);
            self.purges.restored(node, base, known)?;
        }
        for record in &records {
            self.record(node, *record)?;
            self.logs.wrote(node, *record);
        }
        self.logs.not_durable(node, seq, records);
        Ok(base)
    }

    fn record(&mut self, node: usize, record: Record) -> Result<(), Violation> {
        match record {
            Record::Entry(entry) => {
                log_has_no_gap(node, entry, &self.logs)?;
                let alone = self.members.is_alone(node);
                self.matching.wrote(node, entry, alone, &self.logs)
            }
            Record::HardState { term, vote } => term_and_vote_stay(node, (term, vote), &self.logs),
            Record::Begins { index, term } => {
                snapshots_are_committed(node, (index, term), &self.logs)
            }
        }
    }

    /// Checks a node's append response to the leader of `term`, which acknowledges entries up to
    /// `index`.
    pub fn answers(&self, node: usize, index: Index, term: u64) -> Result<(), Violation> {
        answers_are_durable(
            node,
            index,
            (term, self.elections.leader_of(term)),
            &self.logs,
        )
    }

    /// Checks a message that a node sends as leader of `term`. Returns whether it is the first.
    pub fn leads(&mut self, node: usize, term: u64) -> Result<bool, Violation> {
        if !self.elections.leads(node, term)? {
            return Ok(false);
        }
        a_leader_is_a_voter(node, term, &self.members)?;
        a_leader_has_a_quorum(node, term, &self.members, &self.votes)?;
        if let Some(last) = self.state.last() {
            leader_completeness(node, term, last, &self.logs)?;
        }
        Ok(true)
    }

    /// Records the commit index that a node learns in this step. The node may announce or apply it
    /// in a later step.
    pub fn knows_committed(&mut self, node: usize, index: Index) {
        self.known_commits[node] = index.max(self.known_commits[node]);
        let known = (&self.logs, &self.members);
        self.committed.supported_version(node, index, known);
    }

    /// Checks a commit index to which a node has just advanced, if it is a follower. It applies only what is
    /// on its own disk, which would hide that it has counted that disk too early.
    pub fn follower_commits(&mut self, node: usize, index: Index) -> Result<(), Violation> {
        let term = self.logs.of(node).written.term;
        if self
            .elections
            .leader_of(term)
            .is_none_or(|leader| leader == node)
        {
            return Ok(());
        }
        self.leader_commits(node, index, term)
    }

    /// Checks a commit index that a leader announces.
    pub fn leader_commits(
        &mut self,
        node: usize,
        index: Index,
        term: u64,
    ) -> Result<(), Violation> {
        let known = (&self.logs, &self.members);
        self.committed.leader_commits(node, (index, term), known)
    }

    /// Checks an entry that a running node applies.
    pub fn applied(
        &mut self,
        node: usize,
        row: &Row,
        body: &[u8],
        sources: &Sources,
    ) -> Result<(), Violation> {
        if self.state.applied(node, row, body)? {
            self.history.applied(row, body, sources)?;
            self.logs.committed(row.term.0);
            self.log_bytes
                .push(self.bytes_after(Index(0)) + u64::from(row.span.len));
            if row.content == Content::Command {
                let command = Command::decode(body, Version::LAST);
                self.commands
                    .applied(row.index, command.expect("the history has read it"));
            }
            let entry = (row.index, row.term.0);
            let known = (&self.logs, &self.members);
            self.committed.first_applied(node, entry, known)?;
            self.acknowledged
                .applied(entry, &self.history, &self.members)?;
        }
        match row.content {
            Content::Command => self.command_applied(node, row.index, body),
            Content::Empty | Content::Members | Content::Chunk(_) => Ok(()),
        }
    }

    /// Checks that the base of a purge command matches the log.
    fn command_applied(&mut self, node: usize, entry: Index, body: &[u8]) -> Result<(), Violation> {
        let Ok(Command::Purge { base, .. }) = Command::decode(body, Version::LAST) else {
            return Ok(());
        };
        let known = (&self.state, &self.history);
        self.purges.applied(node, entry, &base, known)
    }

    /// Checks a node's request to delete the segments before `before`. Must be called before they
    /// are deleted.
    pub fn forgets(&self, node: usize, before: SegmentId, disk: &Disk) -> Result<(), Violation> {
        if disk.lies {
            return Ok(());
        }
        let first = self.purges.first(node);
        let rows = disk.index.rows(first, Index(u64::MAX), usize::MAX);
        let named = disk.first_segment(CLUSTER);
        self.purges.segments_forgotten(node, before, named, &rows)
    }

    /// Checks a node's refusal of a replica that has `executed`. Returns the GTIDs that the node no
    /// longer has.
    pub fn refuses(
        &self,
        node: usize,
        executed: &GtidSet,
        text: &str,
    ) -> Result<GtidSet, Violation> {
        let mut purged = self.history.executed_before(self.purges.first(node));
        purged.union(&self.history.skipped_before(self.state.next(node)));
        honest_purge(node, &purged.minus(executed), text)?;
        Ok(purged)
    }

    /// Checks a node's refusal of a replica with errant GTIDs.
    pub fn refuses_errant_gtids(
        &self,
        node: usize,
        executed: &GtidSet,
        text: &str,
    ) -> Result<(), Violation> {
        check_errant_refusal(node, executed, self.history.executed(), text)
    }

    /// Whether every transaction acknowledged to a source has been applied on some node.
    pub fn has_applied_the_acknowledged(&self) -> bool {
        self.acknowledged.is_applied()
    }

    /// Checks transactions that a source treats as acknowledged. `by_itself` means that the source
    /// acknowledged them implicitly: when MySQL skips transactions that a dump request already
    /// contains, it treats that as an acknowledgement of everything sent before them. Returns
    /// whether this covered transactions that the store does not have.
    pub fn source_acknowledges(
        &mut self,
        transactions: &[Transaction],
        by_itself: bool,
    ) -> Result<bool, Violation> {
        let mut to_itself = false;
        for transaction in transactions {
            let gtid = transaction.gtid();
            if by_itself && !self.history.executed().contains(&gtid) {
                to_itself = true;
            } else {
                let known = (&self.history, &self.logs, &self.members);
                self.acknowledged.acknowledge(&gtid, known)?;
            }
        }
        Ok(to_itself)
    }

    /// Checks a transaction that a replica received.
    pub fn replica_got(&self, replica: usize, transaction: usize) -> Result<(), Violation> {
        only_what_is_committed_is_served(replica, transaction, &self.history)
    }

    /// Checks a node's status. `life` is the node's incarnation.
    pub fn status(&mut self, node: usize, life: u64, status: &Status) -> Result<(), Violation> {
        self.executed.status(status)?;
        self.terms.status(life, status)?;
        self.clock.status(status, &self.history)?;
        members_are_a_function_of_the_log(node, status, &self.members)?;
        self.purges.status(node, status, &self.history)?;
        self.commands.status(status)?;
        one_dump_per_replica(status)
    }
}
