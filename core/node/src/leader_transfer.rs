//! Transfers leadership on request, or when the leader's disk stops responding. A leader applies
//! only what is on its own disk and acknowledges only slightly ahead of that, so a single full or
//! stuck disk would soon block the whole cluster.

use kingbus_api::refusal::ErrorCode;
use kingbus_base::types::Tick;
use serde::Serialize;

use crate::admin::{RequestHandler, Requests};
use crate::config::LEADER_TRANSFER_MS_MAX;
use crate::consensus::{Consensus, Replication};
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// The leadership transfer that an operator has requested, if any.
#[derive(Debug, Default, Serialize)]
pub(crate) struct LeaderTransfer {
    pending: Option<PendingTransfer>,
}

#[derive(Debug, Serialize)]
struct PendingTransfer {
    token: u64,
    deadline: Tick,
}

impl LeaderTransfer {
    /// Whether new entries must be held back, even between two transfer attempts. A follower takes
    /// over only once it has every entry, and over a busy link it would never catch up.
    pub(crate) fn blocks_proposals(&self, node: &NodeState, replication: &Replication) -> bool {
        self.pending.is_some() || replication.is_disk_stuck(node)
    }
}

/// Starts, retries and answers leadership transfers.
pub(crate) struct TransferHandler<'a> {
    pub(crate) transfer: &'a mut LeaderTransfer,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) replication: &'a Replication,
    pub(crate) peers: &'a Peers,
    pub(crate) requests: &'a mut Requests,
    pub(crate) out: &'a mut Effects,
}

impl TransferHandler<'_> {
    pub(crate) fn request(&mut self, token: u64) {
        if self.transfer.pending.is_some() {
            return self.request_handler().refuse(
                token,
                ErrorCode::InProgress,
                "this node is handing over already",
            );
        }
        if !self.consensus.is_leader() {
            let refusal = self.consensus.not_leader_error(self.node);
            return self.request_handler().answer(token, Some(refusal));
        }
        let own = self.node.config.id;
        if self.node.members().voters().all(|voter| voter == own) {
            return self.request_handler().refuse(
                token,
                ErrorCode::Rejected,
                "this node is the only voter; nobody else can lead",
            );
        }
        let deadline = self.node.now.after_ms(LEADER_TRANSFER_MS_MAX);
        self.transfer.pending = Some(PendingTransfer { token, deadline });
        self.consensus.transfer_leadership(self.node);
    }

    /// Answers the request once this node knows of another leader, or when it times out.
    pub(crate) fn answer(&mut self) {
        let Some(pending) = &self.transfer.pending else {
            return;
        };
        let (token, leads) = (pending.token, self.consensus.is_leader());
        if !leads && self.consensus.leader().is_some() {
            self.transfer.pending = None;
            self.request_handler().answer_done(token);
        } else if pending.deadline < self.node.now {
            self.transfer.pending = None;
            self.request_handler().refuse(
                token,
                ErrorCode::Timeout,
                "no other voter took the lead in time; look at the status of the others",
            );
        }
    }

    /// Retries a requested transfer, and starts one if the disk is stuck.
    pub(crate) fn tick(&mut self) {
        self.retry_requested();
        self.transfer_if_stuck();
    }

    /// Retries a requested transfer that has not succeeded.
    fn retry_requested(&mut self) {
        if self.transfer.pending.is_some() && self.consensus.is_leader() {
            self.consensus.transfer_leadership(self.node);
        }
    }

    /// Transfers leadership if the disk or the index is stuck or the disk is short of space, and
    /// retries until that succeeds.
    fn transfer_if_stuck(&mut self) {
        let stuck = self.replication.is_disk_stuck(self.node) || self.node.is_index_backlogged();
        if self.consensus.is_leader() && (stuck || self.is_out_of_space()) {
            self.consensus.transfer_leadership(self.node);
        }
    }

    fn is_out_of_space(&self) -> bool {
        let active = self
            .consensus
            .all_progress()
            .filter(|(_, progress)| progress.recent_active);
        self.node.must_step_down_for_space(active.map(|(id, _)| id))
    }

    fn request_handler(&mut self) -> RequestHandler<'_> {
        RequestHandler {
            requests: self.requests,
            node: self.node,
            consensus: self.consensus,
            peers: self.peers,
            out: self.out,
        }
    }
}
