//! Replicates from the source. Only the leader does this, and only after it has applied everything
//! committed earlier. Chunks are proposed in order and acknowledged to the session when they are
//! committed.

mod commits;
mod connection;
mod empty_transactions;
mod endpoint;
mod lease;
mod lockout;
mod propose_and_ack;
mod slow_disk_ack;
mod source_lag;
mod source_reachability;
mod source_validation;
mod spares;
mod standby;
mod status;

use std::collections::VecDeque;

use bytes::Bytes;
use kingbus_api::facts::SourceFacts;
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Epoch, Index, TICK_MS, Term, Tick};
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_log::state::applied::Applied;
use kingbus_log::state::catalog::{Identity, Refusal};
use serde::Serialize;

use self::commits::SemiSyncWatch;
use self::endpoint::Endpoint;
use self::lockout::Attempts;
use self::source_reachability::{PROBE, SourceReachability};
use self::spares::Spares;
use crate::consensus::Consensus;
use crate::health::Health;
use crate::io::SourceInput;
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// The leader's state for the source connection.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Ingest {
    state: State,
    /// Confirmations of leadership that were requested before this do not count.
    confirming_since: Tick,
    /// Identifies the current or most recent connection.
    epoch: Epoch,
    /// Chunks not yet proposed, in order; bounded by the session's credit.
    queue: VecDeque<(u64, Bytes)>,
    /// Chunks proposed but not yet acknowledged: index, term and sequence number within the
    /// session.
    proposed: VecDeque<(Index, Term, u64)>,
    /// The state after the committed entries that are not on this node's disk yet.
    ahead: Option<Applied>,
    /// Delay before the next connection attempt.
    retry_ms: u64,
    /// Why the last connection ended. Cleared when a connection delivers a transaction or has
    /// streamed for a while.
    error: Option<String>,
    /// When the source last refused the login, while the next attempt is pending.
    login_refused_at: Option<Tick>,
    /// The latest term in which a replica with the same server UUID displaced the connection.
    displaced_in_term: Option<u64>,
    /// The source's server UUID.
    server_uuid: Option<Uuid>,
    server_id: u32,
    /// The source's `gtid_purged` at connection time.
    source_purged: GtidSet,
    /// The position of its executed GTIDs at that time.
    source_executed: GtidSet,
    /// When the source's state was last queried.
    probed_at: Tick,
    /// The cluster's executed GTIDs at the time of that query.
    executed_at_probe: GtidSet,
    /// GTIDs that the source reported as purged and the cluster was missing, and when.
    purged: Option<(Tick, GtidSet)>,
    /// Why the source is refused, until the refusal has been written to the log.
    refusal: Option<Refusal>,
    is_source_incomplete: bool,
    /// The transactions of its own that the source has, and when it was queried.
    source_gtids: Option<(GtidSet, Tick)>,
    /// Whether the connection uses semi-sync.
    semi_sync: bool,
    /// Whether the source requested an acknowledgement for its most recent transaction.
    waits: Option<bool>,
    /// The time and the result of a query for the source's executed GTIDs, as long as the cluster
    /// is missing some of them.
    lagging: Option<(Tick, GtidSet)>,
    /// Since when the cluster has been caught up with the source.
    caught_up_since: Option<Tick>,
    /// The cluster has everything that the source had at this time.
    confirmed_at: Option<Tick>,
    /// Since when the source has not been waiting for acknowledgements although the cluster is
    /// caught up.
    not_waiting_since: Option<Tick>,
    /// Whether the connection is encrypted.
    encrypted: bool,
    /// The source's commit timestamp of the latest transaction, in Unix microseconds, and when it
    /// arrived.
    last_commit: Option<(u64, Tick)>,
    /// Whether the source has started sending.
    is_sending: bool,
    /// The source could not resend the cluster's last transaction, so the next dump does not
    /// request it.
    last_is_unavailable: bool,
    /// The number of the file at which the previous connection ended for want of a link.
    unlinked_file: Option<u64>,
    /// Since when connection attempts have been failing.
    unreachable_since: Option<Tick>,
    /// Whether the source was read-only when last queried.
    read_only: bool,
    /// When the source last answered this node or another voter, other than by streaming.
    answered_at: Option<Tick>,
    /// Whether the most recent source supported semi-sync.
    was_semi_sync: Option<bool>,
    /// When a source that is to be checked for a semi-sync standby was first seen to have one.
    standby_since: Option<Tick>,
    /// Why the current connection has no lease on the source.
    lease_error: Option<String>,
    /// When a new source may next be checked for an empty transaction.
    empty_check_at: Tick,
    reachability: SourceReachability,
    endpoint: Endpoint,
    watch: SemiSyncWatch,
    attempts: Attempts,
    spares: Spares,
}

/// The state of the source connection.
#[derive(Debug, Default, Serialize)]
enum State {
    /// This node is not the leader, or no source is configured.
    #[default]
    None,
    /// The last connection failed; the next attempt is at this tick.
    Waiting(Tick),
    /// The source is refused until an operator configures a source again.
    Refused,
    /// Waiting, since this tick, for a quorum to confirm that this node is still the leader.
    Confirming(Tick),
    /// Leadership was confirmed at this tick. A node that was suspended reads stale responses
    /// before it learns what has happened since, so it waits a moment before connecting.
    Confirmed(Tick),
    /// The session is logging in.
    Connecting,
    /// Logged in, and waiting until the entries from earlier connections are applied. They may come
    /// from another source that has more transactions, and would otherwise be requested again.
    AwaitingApply(Box<SourceFacts>),
    /// The catalog is being updated to match the source's facts.
    UpdatingCatalog {
        /// The identity that the catalog must contain before the dump starts.
        identity: Identity,
    },
    /// Binlog has been streaming since this tick.
    Streaming(Tick),
}

impl Ingest {
    /// Returns the size in bytes of the chunks that have not been proposed yet.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queue.iter().map(|(_, body)| body.len()).sum()
    }

    /// Returns the number of chunks that are proposed but not yet acknowledged.
    pub(crate) fn proposed(&self) -> usize {
        self.proposed.len()
    }

    /// Whether the source has been asked for its binlog on the current connection.
    pub(crate) fn is_dumping(&self) -> bool {
        matches!(self.state, State::Streaming(_))
    }

    /// Whether the source has also started sending.
    pub(crate) fn is_streaming_now(&self) -> bool {
        self.is_dumping() && self.is_sending
    }

    /// Returns since when the source has been sending to this node as a semi-sync replica.
    pub(crate) fn semi_sync_since(&self) -> Option<Tick> {
        match self.state {
            State::Streaming(since) if self.semi_sync && self.is_sending => Some(since),
            _ => None,
        }
    }

    pub(crate) fn source_ids(&self) -> Option<(u32, Uuid)> {
        Some((self.server_id, self.server_uuid?))
    }

    pub(crate) fn login_refused_at(&self) -> Option<Tick> {
        self.login_refused_at
    }

    pub(crate) fn answered_at(&self) -> Option<Tick> {
        self.answered_at
    }

    /// Whether the connection uses semi-sync.
    pub(crate) fn semi_sync(&self) -> bool {
        self.semi_sync
    }

    /// Whether the source was read-only when last queried.
    pub(crate) fn read_only(&self) -> bool {
        self.read_only
    }

    /// Returns the commit timestamp of the latest transaction, in Unix microseconds, and when it
    /// arrived.
    pub(crate) fn last_commit(&self) -> Option<(u64, Tick)> {
        self.last_commit
    }

    /// Returns the transactions of its own that the source has, and when it was queried.
    pub(crate) fn source_gtids(&self) -> Option<(&GtidSet, Tick)> {
        self.source_gtids.as_ref().map(|(gtids, at)| (gtids, *at))
    }

    /// Drops a refusal that is not in the log, after a snapshot. An operator may have configured a
    /// source in the skipped entries. If not, the source is validated again.
    pub(crate) fn forget_refusal(&mut self) {
        self.refusal = None;
    }

    fn is_current(&self, epoch: Epoch) -> bool {
        let connected = match self.state {
            State::None
            | State::Waiting(_)
            | State::Refused
            | State::Confirming(_)
            | State::Confirmed(_) => false,
            State::Connecting
            | State::AwaitingApply(_)
            | State::UpdatingCatalog { .. }
            | State::Streaming(_) => true,
        };
        connected && (epoch == self.epoch || epoch != PROBE && injected(Bug::OldConnectionHeard))
    }

    /// Whether an input belongs to a connection other than the current one.
    pub(crate) fn is_stale(&self, input: &SourceInput) -> bool {
        match input {
            SourceInput::Established { epoch, .. }
            | SourceInput::Probed { epoch, .. }
            | SourceInput::Chunk { epoch, .. }
            | SourceInput::Waits { epoch, .. }
            | SourceInput::Begun { epoch }
            | SourceInput::Lease { epoch, .. }
            | SourceInput::CheckedEmpty { epoch, .. }
            | SourceInput::Failed { epoch, .. } => !self.is_current(*epoch),
            SourceInput::AwaitsPermit { .. }
            | SourceInput::TaskFinished { .. }
            | SourceInput::Spare { .. } => false,
        }
    }

    fn is_streaming(&self, epoch: Epoch) -> bool {
        matches!(self.state, State::Streaming(_)) && epoch == self.epoch
    }
}

/// Drives the source connection and proposes its chunks.
pub(crate) struct IngestHandler<'a> {
    pub(crate) ingest: &'a mut Ingest,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) peers: &'a Peers,
    pub(crate) health: &'a Health,
    pub(crate) out: &'a mut Effects,
}

impl IngestHandler<'_> {
    pub(crate) fn handle_input(&mut self, input: SourceInput) {
        match input {
            SourceInput::Established { epoch, facts } if self.ingest.is_current(epoch) => {
                self.ingest.state = State::AwaitingApply(Box::new(facts));
            }
            SourceInput::Probed { epoch, mut facts } if self.ingest.is_current(epoch) => {
                self.check_empty_if_due(&facts);
                self.resolve(&mut facts);
                let asked = self.ingest.probed_at;
                self.record_latency((self.node.now.0 - asked.0) * TICK_MS);
                self.probed(&facts);
            }
            SourceInput::Probed {
                epoch: PROBE,
                mut facts,
            } => {
                self.resolve(&mut facts);
                self.ingest.watch.probed(&facts);
                self.probe_answered();
            }
            SourceInput::Lease { epoch, report } if self.ingest.is_current(epoch) => {
                self.lease_reported(report);
            }
            SourceInput::Failed {
                epoch: PROBE,
                failure,
            } if failure.answered => self.probe_refused(),
            SourceInput::Begun { epoch } if self.ingest.is_current(epoch) => {
                (self.ingest.is_sending, self.ingest.unlinked_file) = (true, None);
            }
            SourceInput::Waits { epoch, waits } if self.ingest.is_current(epoch) => {
                self.ingest.waits = Some(waits);
                // The next probe would show this too, but seconds later.
                if waits {
                    self.ingest.watch.commit_waited();
                }
            }
            SourceInput::Chunk { epoch, seq, body } if self.ingest.is_current(epoch) => {
                self.ingest.queue.push_back((seq, body));
                self.ingest.check_source_waits(self.node);
            }
            SourceInput::Failed { epoch, failure } if self.ingest.is_current(epoch) => {
                if matches!(self.ingest.state, State::Connecting) {
                    self.ingest.attempts.failed(&failure);
                }
                self.source_failed(failure);
                self.check_spares_if_locked_out();
            }
            SourceInput::CheckedEmpty { epoch, empty } if self.ingest.is_current(epoch) => {
                self.checked_empty(empty);
            }
            SourceInput::Spare { id, report } => self.spare_reported(id, &report),

            SourceInput::Established { .. }
            | SourceInput::Probed { .. }
            | SourceInput::Begun { .. }
            | SourceInput::Lease { .. }
            | SourceInput::CheckedEmpty { .. }
            | SourceInput::Waits { .. }
            | SourceInput::Chunk { .. }
            | SourceInput::Failed { .. } => {}
            SourceInput::AwaitsPermit { .. } | SourceInput::TaskFinished { .. } => {
                unreachable!("the node routes it to failover")
            }
        }
    }
}
