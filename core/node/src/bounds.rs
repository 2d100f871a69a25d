//! Reports the usage of a node's queues and buffers (promise 7: nothing in memory grows with a
//! transaction, the backlog or the log). Every collection that outlives an input is listed here
//! with its limit.

use kingbus_binlog::event::HEADER_LEN;
use kingbus_log::chunk::{BODY_BYTES_MAX, HEAD_LEN};
use kingbus_log::members::MEMBERS_MAX;
use kingbus_log::state::failover_state::CANDIDATES_MAX;
use kingbus_source::UNCOMMITTED_BYTES_MAX;
use raft::eraftpb::{Message, MessageType};

use super::Node;
use super::config::{
    AHEAD_BYTES_MAX, CURSOR_ROWS_MAX, DUMPS_MAX, EFFECTS_MAX, FETCHES_MAX, INFLIGHT_MESSAGES_MAX,
    PENDING_MAX, PURGE_READS_MAX, REPLICA_CREDIT_BYTES, REQUESTS_MAX, TERMS_MAX,
    UNAPPLIED_ENTRIES_MAX, UNINDEXED_BYTES_MAX,
};
use super::failover::ACTIONS_MAX;
use super::maintenance::{CORRUPT_RANGES_MAX, SUSPECTS_MAX};
use super::raft::peer::MESSAGE_ENTRIES_MAX;
use super::raft::raft_log::{FETCH_ROWS_MAX, MESSAGE_BYTES_MAX};

/// Maximum bytes a source session can have in flight. It stops reading once it exceeds its limit,
/// at which point one chunk may be partly filled and a single event may add another.
const INGEST_BYTES_MAX: usize = UNCOMMITTED_BYTES_MAX + 2 * BODY_BYTES_MAX;

/// The most that one input can add to a queue whose limit is checked before the input.
const SLACK: usize = 64;

/// The usage and the limit of a queue or buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    pub name: &'static str,
    pub used: usize,
    pub limit: usize,
}

impl Bound {
    /// Whether the limit is exceeded.
    pub fn is_exceeded(&self) -> bool {
        self.used > self.limit
    }
}

impl Node {
    /// Returns the usage of all queues and buffers. Call it right after an input, before polling
    /// the effects.
    pub fn bounds(&self) -> [Bound; 30] {
        let raft = &self.raft.raft;
        let log = self.log();
        let (applied, last) = (self.applied.index.0, log.last().0);
        let unstable = raft.raft_log.unstable_entries();
        let dumps = self.replicas.dumps();
        let held = self.replicas.held();
        let list: [(&'static str, usize, usize); 30] = [
            (
                "effects of one input",
                self.out.len(),
                EFFECTS_MAX + dumps * CURSOR_ROWS_MAX,
            ),
            (
                "states that wait for the disk",
                self.pending.len(),
                PENDING_MAX + SLACK,
            ),
            (
                "writes under way",
                self.writer.in_flight(),
                PENDING_MAX + SLACK,
            ),
            (
                "messages that Raft has ready",
                raft.msgs.len(),
                PENDING_MAX + SLACK,
            ),
            (
                "bytes that wait for a segment",
                unstable.iter().map(|entry| entry.data.len()).sum(),
                (INFLIGHT_MESSAGES_MAX + 1) * (MESSAGE_BYTES_MAX as usize + BODY_BYTES_MAX),
            ),
            (
                "applied entries in memory",
                (applied + 1).saturating_sub(log.first_in_memory().0) as usize,
                self.config.recent_rows_max,
            ),
            (
                "entries not applied",
                (last - applied.min(last)) as usize + unstable.len(),
                UNAPPLIED_ENTRIES_MAX + INFLIGHT_MESSAGES_MAX * MESSAGE_ENTRIES_MAX,
            ),
            ("terms", log.terms().len(), TERMS_MAX),
            ("rows fetched for Raft", log.fetched(), FETCH_ROWS_MAX),
            (
                "reads under way",
                self.reads.waiting(),
                FETCHES_MAX + PURGE_READS_MAX + 2 * REQUESTS_MAX + dumps,
            ),
            (
                "bytes of chunks not proposed",
                self.ingest.queued_bytes(),
                INGEST_BYTES_MAX,
            ),
            (
                "chunks proposed",
                self.ingest.proposed(),
                INGEST_BYTES_MAX / HEAD_LEN,
            ),
            (
                "bytes acknowledged ahead of the disk",
                self.ahead_bytes() as usize,
                AHEAD_BYTES_MAX as usize + BODY_BYTES_MAX,
            ),
            ("requests", self.requests.waiting(), REQUESTS_MAX),
            ("requests of others", self.forwarded.waiting(), REQUESTS_MAX),
            ("lists of files", self.listings.count(), REQUESTS_MAX),
            ("searches", self.searches.count(), REQUESTS_MAX),
            ("reports of members", self.reports_heard(), MEMBERS_MAX),
            (
                "members whose distance is known",
                self.health.timings.known(),
                MEMBERS_MAX,
            ),
            (
                "messages that learners wait for",
                self.pace.waiting(),
                MEMBERS_MAX * 2 * INFLIGHT_MESSAGES_MAX,
            ),
            (
                "candidates and what they were told",
                self.failover.known(),
                (CANDIDATES_MAX + 1) * (1 + ACTIONS_MAX),
            ),
            // Entries that are already in the log are still applied after the limit is reached.
            (
                "bytes that wait for the index",
                self.maintenance.unindexed,
                2 * UNINDEXED_BYTES_MAX,
            ),
            (
                "places to be checked",
                self.maintenance.suspects.len(),
                SUSPECTS_MAX,
            ),
            ("flaws", self.maintenance.flaws.count(), CORRUPT_RANGES_MAX),
            (
                "members that lack entries",
                self.maintenance.wants.len(),
                MEMBERS_MAX,
            ),
            ("dumps", dumps, DUMPS_MAX),
            ("rows of a dump", held.rows, CURSOR_ROWS_MAX),
            (
                "transactions of a dump",
                held.transactions,
                BODY_BYTES_MAX / HEADER_LEN,
            ),
            ("header bytes of a dump", held.header_bytes, BODY_BYTES_MAX),
            (
                "bytes on their way to a replica",
                held.unread_bytes,
                REPLICA_CREDIT_BYTES as usize + 2 * BODY_BYTES_MAX,
            ),
        ];
        list.map(|(name, used, limit)| Bound { name, used, limit })
    }

    /// Whether the disk backlog is so large that messages from other nodes are dropped, as if the
    /// network had lost them.
    pub(super) fn waits_for_disk(&self) -> bool {
        let waiting = self.pending.len().max(self.raft.raft.msgs.len());
        waiting >= PENDING_MAX
    }

    /// Whether the log rejects new entries until more of it is applied.
    pub(super) fn log_is_full(&self) -> bool {
        let written = (self.log().last().0 - self.applied.index.0) as usize;
        let unwritten = self.raft.raft.raft_log.unstable_entries().len();
        written + unwritten >= UNAPPLIED_ENTRIES_MAX || self.waits_for_index()
    }

    /// Whether the log rejects new entries until the index has caught up.
    pub(super) fn waits_for_index(&self) -> bool {
        self.maintenance.unindexed >= UNINDEXED_BYTES_MAX
    }

    /// Whether a message from another node must be dropped.
    pub(super) fn leaves_out(&self, message: &Message) -> bool {
        let proposal = message.msg_type == MessageType::MsgPropose;
        let stand = message.msg_type == MessageType::MsgTimeoutNow;
        let append = message.msg_type == MessageType::MsgAppend && !message.entries.is_empty();
        self.waits_for_disk()
            || (proposal && self.log_is_full())
            || (stand && self.is_restoring())
            || (append && (self.saves_space() || self.waits_for_index()))
    }
}
