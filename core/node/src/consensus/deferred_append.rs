//! Batches the entries for the follower that the quorum does not need.
//!
//! With three voters, a commit waits for the leader and the faster follower. The other one gets its
//! entries once per tick, which saves a message in each direction and an `fdatasync` per commit.
//!
//! ```text
//! tick               |                       |
//! faster follower      1     2     3     4     5
//! slower follower      1                     2-4        1 is a race, which it has lost
//! ```
//!
//! To Raft this is a delay in the network, so it cannot affect safety. If the faster follower stalls, the
//! next batch completes the quorum, and the two change places. A follower with replicas never waits.

use kingbus_base::types::{Index, NodeId};
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};
use serde::Serialize;

use super::fingerprint;
use super::learner_throttle::payload_bytes;
use super::replication::ReplicationHandler;
use crate::config::{DEFERRED_BYTES_MAX, HEARTBEAT_TICKS, INFLIGHT_MESSAGES_MAX};

/// Raft counts each of them as in flight, and must be able to fill the next batch before this one is
/// acknowledged.
const APPENDS_MAX: usize = INFLIGHT_MESSAGES_MAX / 2;

/// The entries that a leader has not sent to its slower follower yet.
#[derive(Debug, Default, Serialize)]
pub(crate) struct DeferredAppend {
    /// `None` while all followers are sent each entry immediately.
    follower: Option<NodeId>,
    /// The follower is chosen again when this entry is committed.
    choose_at: Index,
    batch: Option<Batch>,
}

/// Consecutive appends, merged into one.
#[derive(Debug, Serialize)]
struct Batch {
    #[serde(serialize_with = "fingerprint::message")]
    append: Message,
    appends: usize,
    bytes: usize,
}

impl DeferredAppend {
    /// Returns the size of the payloads that are waiting.
    pub(super) fn bytes(&self) -> usize {
        self.batch.as_ref().map_or(0, |batch| batch.bytes)
    }

    /// Whether commits rely on this peer, because the other follower's entries are deferred.
    pub(super) fn relies_on(&self, peer: NodeId) -> bool {
        self.follower.is_some_and(|follower| follower != peer)
    }
}

impl Batch {
    fn is_continued_by(&self, next: &Message, bytes: usize) -> bool {
        next.term == self.append.term
            && next.index == self.append.index + self.append.entries.len() as u64
            && self.bytes + bytes <= DEFERRED_BYTES_MAX
    }

    fn extend(&mut self, mut next: Message, bytes: usize) {
        for entry in next.take_entries() {
            self.append.entries.push(entry);
        }
        self.append.commit = next.commit;
        self.appends += 1;
        self.bytes += bytes;
    }
}

impl ReplicationHandler<'_> {
    /// Defers the appends for the follower that the latest commit did not need, if there is one.
    pub(super) fn choose_deferred_follower(&mut self) {
        let commit = self.consensus.commit();
        if commit < self.replication.deferred.choose_at {
            return;
        }
        self.replication.deferred.choose_at = commit.next();
        let own = self.node.config.id;
        let unneeded = self.node.members().voters().find(|id| {
            let progress = self.consensus.progress(*id);
            *id != own && progress.is_some_and(|progress| progress.matched < commit)
        });
        let follower = unneeded.filter(|id| !self.peers.may_have_replicas(*id));
        if follower != self.replication.deferred.follower {
            self.send_deferred_append();
            self.replication.deferred.follower =
                follower.filter(|_| self.is_quorum_with_any_follower());
        }
    }

    /// Adds a message to the batch, or returns it if it must be sent now. The order is kept either way.
    pub(super) fn defer(&mut self, message: Message) -> Option<Message> {
        if self.replication.deferred.follower != Some(NodeId(message.to)) {
            return Some(message);
        }
        let bytes = payload_bytes(&message) as usize;
        if bytes > DEFERRED_BYTES_MAX || !self.can_wait(&message) {
            self.send_deferred_append();
            return Some(message);
        }
        match &mut self.replication.deferred.batch {
            Some(batch) if batch.is_continued_by(&message, bytes) => {
                batch.extend(message, bytes);
                if batch.appends == APPENDS_MAX {
                    self.send_deferred_append();
                }
            }
            Some(_) | None => {
                self.send_deferred_append();
                self.replication.deferred.batch = Some(Batch {
                    append: message,
                    appends: 1,
                    bytes,
                });
            }
        }
        None
    }

    /// Sends the batch at a tick. The next entry is a race after an idle tick, when batching gains
    /// nothing, and at regular intervals, since the slower follower may have become the faster one.
    pub(crate) fn tick_deferred_append(&mut self) {
        let is_idle = self.replication.deferred.batch.is_none();
        if is_idle || self.node.now.0.is_multiple_of(HEARTBEAT_TICKS as u64) {
            self.stop_deferring();
        } else {
            self.send_deferred_append();
        }
    }

    /// Sends all entries immediately, until the commit of the next one shows which follower is slower.
    pub(super) fn stop_deferring(&mut self) {
        self.send_deferred_append();
        if self.replication.deferred.follower.take().is_some() {
            self.replication.deferred.choose_at = self.consensus.last_index().next();
        }
    }

    /// Whether a message is an ordinary append to a follower that is keeping up.
    fn can_wait(&self, message: &Message) -> bool {
        let raft = &self.consensus.raft.raft;
        let progress = raft.prs().get(message.to);
        message.msg_type == MessageType::MsgAppend
            && !message.entries.is_empty()
            && progress.is_some_and(|progress| progress.state == ProgressState::Replicate)
            && !raft.has_pending_conf()
            && !self.consensus.is_transferring()
    }

    /// The envelope would describe this node as it is now. So the batch is dropped, as if the network had
    /// lost it, if the node has stopped leading that term or must not reveal its commit index.
    fn send_deferred_append(&mut self) {
        let Some(Batch { append, .. }) = self.replication.deferred.batch.take() else {
            return;
        };
        if self.consensus.is_leader()
            && self.consensus.term() == append.term
            && !self.node.is_withdrawn()
            && !self.replication.is_term_pending()
            && !self.commits_end_of_joint_change()
        {
            self.send_now(append);
        }
    }
}
