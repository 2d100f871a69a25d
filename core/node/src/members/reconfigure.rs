//! Performs membership changes: validates requests and proposes them on the leader.
//!
//! The current leader proposes leaving a joint configuration, even if another leader entered it. A
//! leader that will not remain a voter transfers leadership first, so that the node that completes
//! the change is still there to notify the others.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{NodeId, Tick};
use kingbus_log::members::{MemberChange, Members, MembersError, Reconfiguration, same_conf};
use serde::Serialize;

use super::MembershipHandler;
use crate::config::{PROMOTION_LAG_ENTRIES_MAX, PROMOTION_LAG_SEGMENT_DIVISOR, REQUEST_MS_MAX};

/// An admin request for a membership change.
#[derive(Debug, Serialize)]
pub(super) struct PendingChange {
    token: u64,
    /// The membership once the change has completed.
    wanted: Members,
    deadline: Tick,
}

impl MembershipHandler<'_> {
    pub(crate) fn request_change(&mut self, token: u64, changes: &[MemberChange]) {
        match self
            .check_streams(changes)
            .and_then(|()| self.propose_change(changes))
        {
            Ok(wanted) => {
                self.update_expected_voters(&wanted);
                let deadline = self.node.now.after_ms(REQUEST_MS_MAX);
                self.membership.pending = Some(PendingChange {
                    token,
                    wanted,
                    deadline,
                });
            }
            Err(refusal) => self.request_handler().answer(token, Some(refusal)),
        }
    }

    /// Proposes a membership change and returns the final membership.
    pub(super) fn propose_change(&mut self, changes: &[MemberChange]) -> Result<Members, Refusal> {
        if self.membership.pending.is_some() {
            return Err(MembersError::Running.into());
        }
        if !self.consensus.is_ready_leader(self.node) {
            return Err(self.consensus.not_leader_error(self.node));
        }
        if self.node.applied.members.is_empty() || self.consensus.has_pending_conf_change() {
            return Err(MembersError::Running.into());
        }
        let adds = |change: &MemberChange| change.new_address().is_some();
        let lost = self
            .node
            .members()
            .iter()
            .find(|member| member.address.is_empty());
        if let (Some(lost), true) = (lost, changes.iter().any(adds)) {
            return Err(Refusal::new(
                ErrorCode::Rejected,
                format!(
                    "node {} was initialized without [cluster], so other nodes have no address for it. Add \
                     a [cluster] section that lists only this node, and restart it",
                    lost.id
                ),
            ));
        }
        let mut entry = self.node.members().change(changes)?;
        entry.members = self
            .peers
            .with_disk_ids(self.node, self.consensus, &entry.members);
        for change in changes {
            if let MemberChange::Promote(id) = change {
                self.check_caught_up(*id)?;
            }
        }
        self.check_quorums(&entry.members)?;
        if self.consensus.propose_members(self.node, &entry) {
            Ok(entry.members.after_change())
        } else {
            Err(Refusal::new(
                ErrorCode::NoLeader,
                "leadership is being transferred; try again",
            ))
        }
    }

    /// On the leader, promotes one learner that is marked for promotion, if any is ready.
    pub(crate) fn promote_caught_up(&mut self) {
        for id in self.node.members().future_voters().collect::<Vec<_>>() {
            // A refused promotion is retried with the next health report.
            if self.propose_change(&[MemberChange::Promote(id)]).is_ok() {
                return;
            }
        }
    }

    /// Checks that a quorum of both the old and the new voters is reachable. Otherwise the change
    /// could neither complete nor be rolled back.
    fn check_quorums(&self, members: &Members) -> Result<(), Refusal> {
        let voters = members.voters().chain(members.outgoing());
        let (reachable, mut unreachable): (Vec<NodeId>, Vec<NodeId>) = voters.partition(|id| {
            self.health.is_reachable(self.node, *id) || self.consensus.is_active(*id)
        });
        if members.is_quorum(&reachable) {
            return Ok(());
        }
        unreachable.sort_unstable();
        unreachable.dedup();
        let unreachable: Vec<String> = unreachable.iter().map(NodeId::to_string).collect();
        Err(Refusal::new(
            ErrorCode::WouldLoseQuorum,
            format!(
                "this would lose quorum, because node {} is unreachable. Start it, or remove it first",
                unreachable.join(", ")
            ),
        ))
    }

    /// Checks that a learner has caught up. As a voter, a lagging node would delay every commit.
    fn check_caught_up(&self, id: NodeId) -> Result<(), Refusal> {
        if let Some((_, text)) = self
            .peers
            .cluster_mismatch(self.node)
            .filter(|(other, _)| *other == id)
        {
            return Err(Refusal::new(ErrorCode::Rejected, text));
        }
        if self.peers.disk_id(self.node, self.consensus, id).is_none()
            || !self
                .peers
                .has_current_founder(self.node, self.consensus, id)
        {
            return Err(Refusal::new(
                ErrorCode::NotCaughtUp,
                format!(
                    "node {id} has not connected yet, or is still starting; promote it when it has caught up"
                ),
            ));
        }
        if self.health.report_of(id).is_some() && !self.health.is_reachable(self.node, id) {
            return Err(Refusal::new(
                ErrorCode::NotCaughtUp,
                format!("node {id} is unreachable; start it, and promote it when it has caught up"),
            ));
        }
        let progress = self.consensus.progress(id);
        let matched = progress.map_or(0, |progress| progress.matched.0);
        let lacks = self.consensus.log().last().0.saturating_sub(matched);
        let bytes_max = self.node.config.segment_bytes / PROMOTION_LAG_SEGMENT_DIVISOR;
        if lacks <= PROMOTION_LAG_ENTRIES_MAX
            && self.consensus.log().recent_bytes(lacks) <= bytes_max
        {
            return self.check_scrubbed(id);
        }
        Err(Refusal::new(
            ErrorCode::NotCaughtUp,
            format!(
                "node {id} lags by {lacks} Raft entries; promote it when it has caught up (to within \
                 {PROMOTION_LAG_ENTRIES_MAX} entries and {bytes_max} bytes)"
            ),
        ))
    }

    /// Checks that a learner has verified its data, since a new disk may not retain what is written
    /// to it.
    fn check_scrubbed(&self, id: NodeId) -> Result<(), Refusal> {
        let is_checked = self
            .health
            .report_of(id)
            .is_some_and(|report| report.checked);
        if is_checked {
            return Ok(());
        }
        Err(Refusal::new(
            ErrorCode::NotCaughtUp,
            format!(
                "node {id} is verifying the data that it received; promote it when it has caught up"
            ),
        ))
    }

    /// Performs the leader's next step in a membership change, and answers the admin request.
    pub(crate) fn advance(&mut self) {
        self.answer_request();
        let leads = self.consensus.is_ready_leader(self.node) && self.node.disk.corrupt.is_none();
        if !leads || self.consensus.has_pending_conf_change() {
            return;
        }
        if self.node.applied.members.is_empty() {
            let entry = self
                .peers
                .with_disk_ids(self.node, self.consensus, &self.node.config.members)
                .found();
            self.consensus.propose_members(self.node, &entry);
        } else if let Some(entry) = self.own_address_change() {
            self.consensus.propose_members(self.node, &entry);
        } else if self.node.applied.members.is_joint() {
            let stays = self.node.applied.members.is_voter(self.node.config.id);
            if stays {
                let entry = self.node.applied.members.leave();
                self.consensus.propose_members(self.node, &entry);
            } else {
                self.consensus.transfer_leadership(self.node);
            }
        }
    }

    /// Returns the entry that records this node's address, if it was bootstrapped without
    /// `[cluster]` and has that section now.
    fn own_address_change(&self) -> Option<Reconfiguration> {
        let own = self.node.config.id;
        let address = &self.node.config.members.get(own)?.address;
        let members = self.node.applied.members.with_address(own, address)?;
        Some(members.found())
    }

    /// Answers the request once a quorum of voters knows that the change is committed, because from
    /// then on they no longer need the removed nodes. A removed node may miss the final entry and
    /// be told that it is not a member instead.
    fn answer_request(&mut self) {
        let Some(pending) = &self.membership.pending else {
            return;
        };
        let token = pending.token;
        let outside = self.membership.removed && pending.wanted.get(self.node.config.id).is_none();
        let (is, wanted) = (
            self.node.members().conf_state(),
            pending.wanted.conf_state(),
        );
        let same_future = self
            .node
            .members()
            .future_voters()
            .eq(pending.wanted.future_voters());
        let same_addresses = pending.wanted.moved().all(|wanted| {
            let is = self.node.members().get(wanted.id);
            is.is_some_and(|is| is.has_moved && is.address == wanted.address)
        });
        let is_applied = same_conf(&is, &wanted) && same_future && same_addresses;
        if outside || (is_applied && self.is_commit_known_to_quorum()) {
            self.membership.pending = None;
            self.request_handler().answer_done(token);
        } else if pending.deadline < self.node.now {
            self.membership.pending = None;
            self.request_handler().refuse(
                token, ErrorCode::Timeout,
                "timed out waiting for a quorum. The change may still take effect; check `kingbus members`",
            );
        }
    }

    fn is_commit_known_to_quorum(&self) -> bool {
        if !self.consensus.is_leader() {
            // A leader that commits its own removal steps down, possibly before anybody else knows.
            let (leader, commit) = self.membership.leader_commit;
            return self.node.members().is_voter(leader) && commit >= self.membership.changed_at;
        }
        self.membership
            .is_change_known_to_quorum(self.node, self.consensus)
            && !self.replication.is_term_pending()
    }
}
