//! All oracles together: each is told what it must know of what happens.

use bytes::Bytes;
use kingbus_core::api::status::Status;
use kingbus_core::base::types::{Index, SegmentId};
use kingbus_core::base::version::Version;
use kingbus_core::binlog::gtid::GtidSet;
use kingbus_core::log::members::Members;
use kingbus_core::log::state::base::Base;
use kingbus_core::log::state::catalog::Command;
use kingbus_core::log::state::index::{Content, IndexOp, Row};
use kingbus_core::log::{RecordHeader, Recovered};

use super::a_leader_has_a_majority::a_leader_has_a_majority;
use super::a_leader_is_a_voter::a_leader_is_a_voter;
use super::answers_are_durable::answers_are_durable;
use super::committed_is_durable_on_a_majority::Committed;
use super::configurations::id;
use super::executed_is_a_function_of_the_log::Executed;
use super::honest_purge::{honest_purge, honestly_ahead};
use super::leader_completeness::leader_completeness;
use super::log_has_no_gap::log_has_no_gap;
use super::log_matching::LogMatching;
use super::members_are_a_function_of_the_log::members_are_a_function_of_the_log;
use super::no_acknowledged_transaction_is_lost::Acknowledged;
use super::only_what_is_committed_is_served::only_what_is_committed_is_served;
use super::record::{Record, base_in};
use super::recovery_keeps_what_was_durable::recovery_keeps_what_was_durable;
use super::snapshots_are_committed::snapshots_are_committed;
use super::term_and_commit_never_go_back::{TermAndCommit, term_and_vote_stay};
use super::{
    Commands, Configurations, ElectionSafety, Logs, OneClock, OneHistory, OneVoteATerm, Purges,
    StateMachineSafety, Violation, one_dump_a_replica,
};
use crate::disk::Disk;
use crate::schedule::CLUSTER;
use crate::source::{Sources, Transaction};

/// All that remember something, and what they go by.
#[derive(Debug)]
pub struct Oracles {
    /// The nodes' logs.
    pub logs: Logs,
    /// Who belongs to the cluster.
    pub members: Configurations,
    /// At most one leader a term.
    pub elections: ElectionSafety,
    /// At most one vote a term and node.
    pub votes: OneVoteATerm,
    matching: LogMatching,
    committed: Committed,
    /// The same entries everywhere.
    pub state: StateMachineSafety,
    terms: TermAndCommit,
    clock: OneClock,
    /// The source's transactions.
    pub history: OneHistory,
    acknowledged: Acknowledged,
    executed: Executed,
    /// What is gone.
    pub purges: Purges,
    /// What operators have set.
    pub commands: Commands,
    /// Bytes of all entries that were applied.
    pub log_bytes: u64,
}

impl Oracles {
    /// For so many nodes, of which these are members at the beginning.
    pub fn new(nodes: usize, founders: Members) -> Oracles {
        Oracles {
            logs: Logs::new(nodes),
            members: Configurations::new(nodes, founders),
            elections: ElectionSafety::default(),
            votes: OneVoteATerm::default(),
            matching: LogMatching::default(),
            committed: Committed::default(),
            state: StateMachineSafety::new(nodes),
            terms: TermAndCommit::default(),
            clock: OneClock::default(),
            history: OneHistory::default(),
            acknowledged: Acknowledged::default(),
            executed: Executed::default(),
            purges: Purges::new(nodes),
            commands: Commands::default(),
            log_bytes: 0,
        }
    }

    /// A node starts with what it recovered, and these batches went into its index.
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

    /// A node lost its disk: it remembers nothing.
    pub fn wiped(&mut self, node: usize) {
        self.votes.wiped(node);
        self.logs.wiped(node);
    }

    /// Whether a node is a member, and its disk has all that is committed.
    pub fn can_survive(&self, node: usize) -> bool {
        let is_member = self.members.have_begun() && self.members.last().get(id(node)).is_some();
        let has =
            |(index, term): (Index, u64)| self.logs.of(node).durable.term_at(index.0) == Some(term);
        is_member && self.state.last().is_some_and(has) && self.acknowledged.is_applied()
    }

    /// What is in the log of this node counts, without a majority.
    pub fn goes_on_alone(&mut self, node: usize) {
        self.committed.last = self.last_written(node);
    }

    /// The last entry that a node has written.
    pub fn last_written(&self, node: usize) -> u64 {
        self.logs.of(node).written.terms.len() as u64
    }

    /// Whether a node ever belonged to the cluster.
    pub fn was_member(&self, node: usize) -> bool {
        self.members
            .all()
            .any(|members| members.get(id(node)).is_some())
    }

    /// A node writes these records at `offset` of a segment. Some: they are a snapshot, and replace its log.
    pub fn wrote(
        &mut self,
        node: usize,
        seq: u64,
        offset: u64,
        written: &[(RecordHeader, Bytes)],
    ) -> Result<Option<Base>, Violation> {
        let records = Record::parse_all(written);
        let begins = |record: &Record| matches!(record, Record::Begins { .. });
        let anew = offset == 0 && records.iter().any(begins);
        let base = anew.then(|| base_in(written)).flatten();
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

    /// A node tells the leader of a term that it has everything up to an entry.
    pub fn answers(&self, node: usize, index: Index, term: u64) -> Result<(), Violation> {
        answers_are_durable(node, index, term, &self.logs)
    }

    /// A node speaks as the leader of a term. Whether it is the first time.
    pub fn leads(&mut self, node: usize, term: u64) -> Result<bool, Violation> {
        if !self.elections.leads(node, term)? {
            return Ok(false);
        }
        a_leader_is_a_voter(node, term, &self.members)?;
        a_leader_has_a_majority(node, term, &self.members, &self.votes)?;
        if let Some(last) = self.state.last() {
            leader_completeness(node, term, last, &self.logs)?;
        }
        Ok(true)
    }

    /// A node knows in this step what is committed; it may say so, or apply it, in a later one.
    pub fn knows_committed(&mut self, node: usize, index: Index) {
        let known = (&self.logs, &self.members);
        self.committed.knows(node, index, known);
    }

    /// A leader says what is committed.
    pub fn leader_commits(
        &mut self,
        node: usize,
        index: Index,
        term: u64,
    ) -> Result<(), Violation> {
        let known = (&self.logs, &self.members);
        self.committed.leader_commits(node, (index, term), known)
    }

    /// A running node applies an entry.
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
            self.log_bytes += u64::from(row.span.len);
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

    /// If it purges, the base must be what the log says.
    fn command_applied(&mut self, node: usize, entry: Index, body: &[u8]) -> Result<(), Violation> {
        let Ok(Command::Purge { base, .. }) = Command::decode(body, Version::LAST) else {
            return Ok(());
        };
        let known = (&self.state, &self.history);
        self.purges.applied(node, entry, &base, known)
    }

    /// A node deletes the segments before one; they are still there.
    pub fn forgets(&self, node: usize, before: SegmentId, disk: &Disk) -> Result<(), Violation> {
        if disk.lies {
            return Ok(());
        }
        let first = self.purges.first(node);
        let rows = disk.index.rows(first, Index(u64::MAX), usize::MAX);
        let named = disk.first_segment(CLUSTER);
        self.purges.segments_forgotten(node, before, named, &rows)
    }

    /// A node refuses a replica that has so much. What the node does not have any more.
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

    /// A node refuses a replica that has so much, since the source has less.
    pub fn refuses_what_is_ahead(
        &self,
        node: usize,
        executed: &GtidSet,
        text: &str,
    ) -> Result<(), Violation> {
        honestly_ahead(node, executed, self.history.executed(), text)
    }

    /// Whether some node has applied all that a source was told to be safe.
    pub fn has_applied_the_acknowledged(&self) -> bool {
        self.acknowledged.is_applied()
    }

    /// A source takes these to be safe. `by_itself`: because it passes over what a request names; MySQL
    /// takes a place behind all it has sent for an acknowledgement of it, when it passes over something
    /// there. Whether it told itself of some that the store does not have.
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

    /// A replica has a transaction.
    pub fn replica_got(&self, replica: usize, transaction: usize) -> Result<(), Violation> {
        only_what_is_committed_is_served(replica, transaction, &self.history)
    }

    /// A node says how it is; `life` counts its starts.
    pub fn status(&mut self, node: usize, life: u64, status: &Status) -> Result<(), Violation> {
        self.executed.status(status)?;
        self.terms.status(life, status)?;
        self.clock.status(status, &self.history)?;
        members_are_a_function_of_the_log(node, status, &self.members)?;
        self.purges.status(node, status, &self.history)?;
        self.commands.status(status)?;
        one_dump_a_replica(status)
    }
}
