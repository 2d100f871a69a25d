//! Reports the usage of a node's queues and buffers (promise 7: nothing in memory grows with a
//! transaction, the backlog or the log). Every collection that outlives an input is listed here
//! with its limit.

use kingbus_binlog::event::HEADER_LEN;
use kingbus_failover::SERVERS_MAX;
use kingbus_log::chunk::{BODY_BYTES_MAX, HEAD_LEN};
use kingbus_log::members::MEMBERS_MAX;
use kingbus_source::UNCOMMITTED_BYTES_MAX;

use super::Node;
use crate::config::{
    AHEAD_BYTES_MAX, BARRIERS_MAX, CURSOR_ROWS_MAX, DEFERRED_BYTES_MAX, DUMPS_MAX, EFFECTS_MAX,
    FETCHES_MAX, INFLIGHT_MESSAGES_MAX, PENDING_MAX, PURGE_READS_MAX, REPLICA_CREDIT_BYTES,
    REQUESTS_MAX, TERMS_MAX, UNAPPLIED_ENTRIES_MAX, UNINDEXED_BYTES_MAX,
};
use crate::consensus::envelope::MESSAGE_ENTRIES_MAX;
use crate::consensus::{FETCH_ROWS_MAX, MESSAGE_BYTES_MAX};
use crate::health::replica_roster::ROSTER_MAX;
use crate::maintenance::{CORRUPT_RANGES_MAX, SUSPECTS_MAX};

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
    pub fn bounds(&self) -> [Bound; 35] {
        let log = self.consensus.log();
        let (applied, last) = (self.state.applied.index.0, log.last().0);

        let dumps = self.readers.replicas.dumps();
        let usage = self.readers.replicas.usage();
        let list: [(&'static str, usize, usize); 35] = [
            (
                "effects of one input",
                self.out.len(),
                EFFECTS_MAX + dumps * CURSOR_ROWS_MAX,
            ),
            (
                "states that wait for the disk",
                self.replication.pending_batches(),
                PENDING_MAX + SLACK,
            ),
            (
                "writes under way",
                self.replication.writer().in_flight(),
                PENDING_MAX + SLACK,
            ),
            (
                "messages that Raft has ready",
                self.consensus.queued_messages(),
                PENDING_MAX + SLACK,
            ),
            (
                "bytes that wait for a segment",
                self.consensus.unwritten_lens().sum(),
                (INFLIGHT_MESSAGES_MAX + 1) * (MESSAGE_BYTES_MAX as usize + BODY_BYTES_MAX),
            ),
            (
                "applied entries in memory",
                (applied + 1).saturating_sub(log.first_in_memory().0) as usize,
                self.state.config.recent_rows_max,
            ),
            (
                "entries not applied",
                (last - applied.min(last)) as usize + self.consensus.unwritten_lens().len(),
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
                self.ingest.early_acked_bytes(&self.state) as usize,
                AHEAD_BYTES_MAX as usize + BODY_BYTES_MAX,
            ),
            ("requests", self.requests.waiting(), REQUESTS_MAX),
            (
                "requests of others",
                self.requests.forwarded(),
                REQUESTS_MAX,
            ),
            (
                "lists of files",
                self.readers.listings.count(),
                REQUESTS_MAX,
            ),
            ("known replicas", self.health.roster.count(), ROSTER_MAX),
            ("read barriers", self.readers.barriers.count(), BARRIERS_MAX),
            ("searches", self.readers.searches.count(), REQUESTS_MAX),
            (
                "reports of members",
                self.health.reports_tracked(),
                MEMBERS_MAX,
            ),
            (
                "members whose distance is known",
                self.health.timings_tracked(),
                MEMBERS_MAX,
            ),
            (
                "busy links",
                self.replication.links().tracked(),
                MEMBERS_MAX,
            ),
            (
                "followers whose appends are tracked",
                self.replication.followers_tracked(),
                2 * MEMBERS_MAX,
            ),
            (
                "messages that learners wait for",
                self.replication.throttled_messages(),
                MEMBERS_MAX * 2 * INFLIGHT_MESSAGES_MAX,
            ),
            (
                "bytes deferred for the slower follower",
                self.replication.deferred_bytes(),
                DEFERRED_BYTES_MAX,
            ),
            (
                "watched MySQL servers",
                self.failover.watched(),
                SERVERS_MAX,
            ),
            // Entries that are already in the log are still applied after the limit is reached.
            (
                "bytes that wait for the index",
                self.state.disk.unindexed,
                2 * UNINDEXED_BYTES_MAX,
            ),
            (
                "places to be checked",
                self.maintenance.suspects(),
                SUSPECTS_MAX,
            ),
            (
                "flaws",
                self.maintenance.corrupt_ranges().count(),
                CORRUPT_RANGES_MAX,
            ),
            (
                "members that lack entries",
                self.maintenance.copy_requests(),
                MEMBERS_MAX,
            ),
            ("dumps", dumps, DUMPS_MAX),
            ("rows of a dump", usage.rows, CURSOR_ROWS_MAX),
            (
                "transactions of a dump",
                usage.transactions,
                BODY_BYTES_MAX / HEADER_LEN,
            ),
            ("header bytes of a dump", usage.header_bytes, BODY_BYTES_MAX),
            (
                "bytes on their way to a replica",
                usage.unread_bytes,
                REPLICA_CREDIT_BYTES as usize + 2 * BODY_BYTES_MAX,
            ),
        ];
        list.map(|(name, used, limit)| Bound { name, used, limit })
    }
}
