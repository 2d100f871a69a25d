//! Transfers leadership on request, or when the leader's disk stops responding. A leader applies
//! only what is on its own disk and acknowledges only slightly ahead of that, so a single full or
//! stuck disk would soon block the whole cluster.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{NodeId, Tick};
use serde::Serialize;

use crate::Node;
use crate::config::{DISK_STUCK_MS, LEADER_TRANSFER_MS_MAX};

/// A pending admin request to transfer leadership.
#[derive(Debug, Serialize)]
pub(crate) struct TransferLeadership {
    token: u64,
    deadline: Tick,
}

impl Node {
    pub(crate) fn transfer_leadership_asked(&mut self, token: u64) {
        if self.handover.is_some() {
            return self.refuse_request(
                token,
                ErrorCode::InProgress,
                "this node is handing over already",
            );
        }
        if !self.is_leader() {
            return self.answer(token, Some(self.who_leads()));
        }
        let own = self.config.id;
        if self.members().voters().all(|voter| voter == own) {
            return self.refuse_request(
                token,
                ErrorCode::Rejected,
                "this node is the only voter; nobody else can lead",
            );
        }
        let deadline = self.now.after_ms(LEADER_TRANSFER_MS_MAX);
        self.handover = Some(TransferLeadership { token, deadline });
        self.transfer_leadership();
    }

    /// Answers the request once this node knows of another leader, or when it times out.
    pub(crate) fn answer_transfer_leadership(&mut self) {
        let Some(asked) = &self.handover else { return };
        let (token, leads) = (asked.token, self.is_leader());
        if !leads && (self.raft.raft.leader_id != 0 || injected(Bug::HandedOverToNobody)) {
            self.handover = None;
            self.answer_done(token);
        } else if asked.deadline < self.now {
            self.handover = None;
            self.refuse_request(
                token,
                ErrorCode::Timeout,
                "no other voter took the lead in time; look at the status of the others",
            );
        }
    }

    /// Retries a requested transfer that has not succeeded.
    fn transfer_leadership_if_asked(&mut self) {
        if self.handover.is_some() && self.is_leader() {
            self.transfer_leadership();
        }
    }

    /// Returns the error that redirects a request to the leader.
    pub(crate) fn who_leads(&self) -> Refusal {
        match self.raft.raft.leader_id {
            leader if leader != 0 && leader != self.config.id.0 => {
                Refusal::new(ErrorCode::NotLeader, format!("node {leader} leads; ask it"))
            }
            _ => Refusal::new(ErrorCode::NoLeader, "no leader is ready now; try again"),
        }
    }

    /// Retries a requested transfer, and starts one if the disk is stuck.
    pub(crate) fn transfer_leadership_tick(&mut self) {
        self.transfer_leadership_if_asked();
        self.transfer_leadership_if_stuck();
    }

    fn is_disk_stuck(&self) -> bool {
        let since = self.pending.front().map(|oldest| oldest.since);
        let since = since.or(self.stall.as_ref().map(|stall| stall.since));
        since.is_some_and(|since| since.after_ms(DISK_STUCK_MS) < self.now)
    }

    /// Whether new entries must be held back, even between two transfer attempts. A follower takes
    /// over only once it has every entry, and over a busy link it would never catch up.
    pub(crate) fn is_handing_over(&self) -> bool {
        self.handover.is_some() || self.is_disk_stuck()
    }

    /// Transfers leadership if the disk or the index is stuck or the disk is short of space, and
    /// retries until that succeeds.
    fn transfer_leadership_if_stuck(&mut self) {
        let stuck = self.is_disk_stuck() || self.waits_for_index();
        let stuck = stuck && !injected(Bug::StuckLeaderStays);
        if self.is_leader() && (stuck || self.leaves_for_space()) {
            self.transfer_leadership();
        }
    }

    /// Transfers leadership to the most up-to-date follower, unless a transfer is already in
    /// progress.
    pub(crate) fn transfer_leadership(&mut self) {
        self.transfer_leadership_to(|_, _| true);
    }

    /// Transfers leadership to the best follower that satisfies `is_fit`. Returns whether a
    /// transfer was started.
    pub(crate) fn transfer_leadership_to(&mut self, is_fit: fn(&Node, NodeId) -> bool) -> bool {
        if self.raft.raft.lead_transferee.is_some() {
            return false;
        }
        let follower = self.best_follower(is_fit);
        follower
            .inspect(|follower| self.raft.transfer_leader(follower.0))
            .is_some()
    }

    /// Chooses among the recently active followers that remain voters, preferring one with free
    /// disk space and then the longest log.
    fn best_follower(&self, is_fit: fn(&Node, NodeId) -> bool) -> Option<NodeId> {
        let own = self.config.id.0;
        let progress = self.raft.raft.prs().iter();
        let active = progress.filter(|(id, progress)| {
            let voter = self.members().is_voter(NodeId(**id));
            **id != own && voter && progress.recent_active && is_fit(self, NodeId(**id))
        });
        let best = active.max_by_key(|(id, progress)| {
            (!self.does_without(NodeId(**id)), progress.matched, **id)
        });
        best.map(|(id, _)| NodeId(*id))
    }
}
