//! Performs membership changes: validates requests, proposes them on the leader, and applies them
//! on this node.
//!
//! The current leader proposes leaving a joint configuration, even if another leader entered it. A
//! leader that will not remain a voter transfers leadership first, so that the node that completes
//! the change is still there to notify the others.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, NodeId, Tick};
use kingbus_base::version::Version;
use kingbus_log::members::{MemberChange, Members, MembersError, Reconfiguration, same_conf};
use raft::StateRole;
use raft::eraftpb::{ConfChangeType, ConfChangeV2, Entry, EntryType, Message, MessageType};
use serde::Serialize;

use crate::Node;
use crate::config::{PROMOTION_LAG_ENTRIES_MAX, PROMOTION_LAG_SEGMENT_DIVISOR, REQUEST_MS_MAX};
use crate::port::Effect;
use crate::raft::peer::Envelope;

/// This node's state for membership changes.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Reconfiguring {
    /// Whether the shell still has to be notified of the membership.
    untold: bool,
    /// Index of the last applied membership change.
    since: Index,
    /// A leader reported that this node is not a member, and no leader has contacted it since.
    pub(crate) gone: bool,
    /// The request for the change in progress.
    asked: Option<PendingChange>,
}

/// An admin request for a membership change.
#[derive(Debug, Serialize)]
struct PendingChange {
    token: u64,
    /// The membership once the change has completed.
    wanted: Members,
    deadline: Tick,
}

impl Reconfiguring {
    pub(crate) fn new() -> Reconfiguring {
        Reconfiguring {
            untold: true,
            ..Reconfiguring::default()
        }
    }
}

impl Node {
    /// Returns the membership from the log, or from the configuration if the log has none yet.
    pub(crate) fn members(&self) -> &Members {
        if self.applied.members.is_empty() {
            &self.config.members
        } else {
            &self.applied.members
        }
    }

    /// Whether this node is the only voter in the applied membership.
    pub(crate) fn is_only_voter(&self) -> bool {
        let members = self.members();
        members.voters().eq([self.config.id]) && !members.is_joint()
    }

    pub(crate) fn change_members(&mut self, token: u64, changes: &[MemberChange]) {
        match self.propose_change(changes) {
            Ok(wanted) => {
                let deadline = self.now.after_ms(REQUEST_MS_MAX);
                self.reconfiguring.asked = Some(PendingChange {
                    token,
                    wanted,
                    deadline,
                });
            }
            Err(refusal) => self.answer(token, Some(refusal)),
        }
    }

    /// Proposes a membership change and returns the final membership.
    pub(super) fn propose_change(&mut self, changes: &[MemberChange]) -> Result<Members, Refusal> {
        if self.reconfiguring.asked.is_some() {
            return Err(MembersError::Running.into());
        }
        if !self.leads_with_all_applied() {
            return Err(self.who_leads());
        }
        if self.applied.members.is_empty() || self.raft.raft.has_pending_conf() {
            return Err(MembersError::Running.into());
        }
        let adds = |change: &MemberChange| change.new_address().is_some();
        let lost = self
            .members()
            .iter()
            .find(|member| member.address.is_empty());
        if let (Some(lost), true) = (lost, changes.iter().any(adds)) {
            return Err(Refusal::new(
                ErrorCode::Rejected,
                format!(
                    "node {} has no address in the log, as it began without [cluster]: no other node could reach \
                 it. Give its configuration a [cluster] with itself alone, and start it again",
                    lost.id
                ),
            ));
        }
        let mut entry = self.members().change(changes)?;
        let has_future = entry.members.future_voters().next().is_some();
        if has_future && self.applied.cluster_version < Version::SECOND {
            let text = "not all members run a program that promotes a learner by itself: add the node as a \
                        learner and promote it, or upgrade all nodes first";
            return Err(Refusal::new(ErrorCode::UpgradeRequired, text));
        }
        entry.members = self.with_disks(&entry.members);
        for change in changes {
            if let MemberChange::Promote(id) = change {
                self.is_caught_up(*id)?;
            }
        }
        self.keeps_quorums(&entry.members)?;
        if self.propose_members(&entry) {
            Ok(entry.members.after_change())
        } else {
            Err(Refusal::new(
                ErrorCode::NoLeader,
                "the leadership is being handed over; try again",
            ))
        }
    }

    /// On the leader, promotes one learner that is marked for promotion, if any is ready.
    pub(crate) fn promote_caught_up(&mut self) {
        if injected(Bug::NeverPromoted) {
            return;
        }
        for id in self.members().future_voters().collect::<Vec<_>>() {
            // A refused promotion is retried with the next health report.
            if self.propose_change(&[MemberChange::Promote(id)]).is_ok() {
                return;
            }
        }
    }

    /// Checks that a quorum of both the old and the new voters is reachable. Otherwise the change
    /// could neither complete nor be rolled back.
    fn keeps_quorums(&self, members: &Members) -> Result<(), Refusal> {
        // Nodes send no health reports in the first cluster version.
        if self.applied.cluster_version < Version::SECOND || injected(Bug::QuorumNotAsked) {
            return Ok(());
        }
        let voters = members.voters().chain(members.outgoing());
        let (heard, mut silent): (Vec<NodeId>, Vec<NodeId>) =
            voters.partition(|id| self.is_heard(*id) || self.answers(*id));
        if members.is_quorum(&heard) {
            return Ok(());
        }
        silent.sort_unstable();
        silent.dedup();
        let silent: Vec<String> = silent.iter().map(NodeId::to_string).collect();
        Err(Refusal::new(
            ErrorCode::WouldLoseQuorum,
            format!(
                "this would leave no majority of voters that answer: node {} is not heard of. Start it, or \
             remove it first",
                silent.join(", ")
            ),
        ))
    }

    /// Whether a node has responded to the leader recently. Its first health report may still be a
    /// second away.
    pub(super) fn answers(&self, id: NodeId) -> bool {
        let progress = self.raft.raft.prs().get(id.0);
        progress.is_some_and(|progress| progress.recent_active)
    }

    /// Checks that a learner has caught up. As a voter, a lagging node would delay every commit.
    fn is_caught_up(&self, id: NodeId) -> Result<(), Refusal> {
        if let Some((_, text)) = self.stranger().filter(|(stranger, _)| *stranger == id) {
            return Err(Refusal::new(ErrorCode::Rejected, text));
        }
        if self.disk_of(id).is_none() || !self.is_in_the_present(id) {
            return Err(Refusal::new(
                ErrorCode::NotCaughtUp,
                format!(
                    "node {id} was not heard of yet, or is only beginning; promote it when it has caught up"
                ),
            ));
        }
        if self.report_of(id).is_some() && !self.is_heard(id) {
            return Err(Refusal::new(
                ErrorCode::NotCaughtUp,
                format!(
                    "node {id} is not heard of any more; start it, and promote it when it has caught up"
                ),
            ));
        }
        let progress = self.raft.raft.prs().get(id.0);
        let matched = progress.map_or(0, |progress| progress.matched);
        let lacks = self.log().last().0.saturating_sub(matched);
        let bytes_max = self.config.segment_bytes / PROMOTION_LAG_SEGMENT_DIVISOR;
        if lacks <= PROMOTION_LAG_ENTRIES_MAX && self.log().recent_bytes(lacks) <= bytes_max {
            return self.has_checked(id);
        }
        Err(Refusal::new(
            ErrorCode::NotCaughtUp,
            format!(
                "node {id} lacks {lacks} entries of the log; promote it when it has caught up (at most \
             {PROMOTION_LAG_ENTRIES_MAX} entries and {bytes_max} bytes behind)"
            ),
        ))
    }

    /// Checks that a learner has verified its data, since a new disk may not retain what is written
    /// to it. Nodes send no health reports in the first cluster version.
    fn has_checked(&self, id: NodeId) -> Result<(), Refusal> {
        let is_checked = self.report_of(id).is_some_and(|report| report.checked);
        match is_checked
            || self.applied.cluster_version < Version::SECOND
            || injected(Bug::PromotedUnchecked)
        {
            true => Ok(()),
            false => Err(Refusal::new(
                ErrorCode::NotCaughtUp,
                format!(
                    "node {id} is checking what it was given; promote it when it has caught up"
                ),
            )),
        }
    }

    /// Proposes a configuration change entry. Returns false if the proposal cannot be accepted now.
    fn propose_members(&mut self, entry: &Reconfiguration) -> bool {
        let mut message = Message {
            msg_type: MessageType::MsgPropose,
            from: self.config.id.0,
            ..Message::default()
        };
        message.set_entries(
            vec![Entry {
                entry_type: EntryType::EntryConfChangeV2,
                data: entry.encode().into(),
                ..Entry::default()
            }]
            .into(),
        );
        self.raft.raft.step(message).is_ok()
    }

    /// Updates Raft after a membership entry has been applied.
    pub(crate) fn members_applied(&mut self, index: Index, entry: &Reconfiguration, rebuild: bool) {
        self.reconfiguring.untold = true;
        self.reconfiguring.since = index;
        let wanted = entry.members.conf_state();
        if rebuild || injected(Bug::OutgoingIgnored) {
            self.align(&wanted);
        } else {
            let applied = self.raft.apply_conf_change(&entry.change);
            let mut found = applied.expect("the leader proposes only what fits");
            if entry.members.get(self.config.id).is_none() {
                // See `restore_members`.
                found.learners.retain(|id| *id != self.config.id.0);
            }
            assert!(
                same_conf(&found, &wanted),
                "entry {index} says {wanted:?}, Raft makes of it {found:?}"
            );
        }
        let raft = &mut self.raft.raft;
        let stays = raft.promotable() || injected(Bug::LeavingLeaderStays);
        if !stays && raft.state != StateRole::Follower {
            let term = raft.term;
            raft.become_follower(term, 0);
            self.fix_election_timeout();
        }
    }

    /// Called after a snapshot has replaced the membership. A node that joined after the snapshot
    /// is listed in it only for Raft, which would otherwise reject the snapshot (see
    /// [`RaftLog`](crate::raft::raft_log::RaftLog)); in the log, it joins later.
    pub(crate) fn restore_members(&mut self) {
        self.reconfiguring.untold = true;
        self.reconfiguring.since = self.applied.index;
    }

    /// Changes Raft's configuration to `wanted`, one node at a time. `wanted` has no outgoing
    /// voters. A joining node does this with the first membership it receives.
    fn align(&mut self, wanted: &raft::eraftpb::ConfState) {
        let mut has = self.raft.raft.prs().conf().to_conf_state();
        if same_conf(&has, wanted) {
            return;
        }
        if !has.voters_outgoing.is_empty() {
            let left = self.raft.apply_conf_change(&ConfChangeV2::default());
            has = left.expect("a joint configuration can always be left");
        }
        let mut changes = Vec::new();
        for id in &wanted.voters {
            changes.push((*id, ConfChangeType::AddNode));
        }
        for id in &wanted.learners {
            changes.push((*id, ConfChangeType::AddLearnerNode));
        }
        for id in has.voters.iter().chain(&has.learners) {
            if !wanted.voters.contains(id) && !wanted.learners.contains(id) {
                changes.push((*id, ConfChangeType::RemoveNode));
            }
        }
        for (id, kind) in changes {
            let mut change = ConfChangeV2::default();
            let single = change.mut_changes().push_default();
            single.node_id = id;
            single.set_change_type(kind);
            let applied = self.raft.apply_conf_change(&change);
            applied.expect("one node at a time can always change while a voter is left");
        }
    }

    /// Tells a node that was removed while it was offline that it is no longer a member. Such a
    /// node keeps requesting votes, which Raft ignores, so the leader responds itself. Returns
    /// whether it did.
    pub(crate) fn tell_gone(&mut self, envelope: &Envelope) -> bool {
        let asks = envelope.message.msg_type == MessageType::MsgRequestPreVote;
        let outside = self.members().get(envelope.from).is_none();
        if !asks || !outside || !self.leads_with_all_applied() {
            return false;
        }
        let message = Message {
            msg_type: MessageType::MsgRequestPreVoteResponse,
            from: self.config.id.0,
            to: envelope.from.0,
            term: self.term(),
            reject: true,
            ..Message::default()
        };
        self.out.push_back(Effect::Peer(Envelope {
            gone: true,
            ..self.envelope(message)
        }));
        true
    }

    pub(crate) fn hear_gone(&mut self, envelope: &Envelope) {
        self.reconfiguring.gone |= envelope.gone && envelope.leader_commit >= self.applied.index;
    }

    /// Performs the leader's next step in a membership change, and answers the admin request.
    pub(crate) fn advance_members(&mut self) {
        if self.reconfiguring.untold {
            self.reconfiguring.untold = false;
            let members = self.members().clone();
            let stays = |id: &NodeId| *id == self.config.id || members.get(*id).is_some();
            self.disk.nearly_full.retain(stays);
            self.founders_heard.retain(|id, _| stays(id));
            self.out.push_back(Effect::Members(members));
        }
        self.answer_members();
        let leads = self.leads_with_all_applied() && self.disk.corrupt.is_none();
        if !leads || self.raft.raft.has_pending_conf() {
            return;
        }
        if self.applied.members.is_empty() {
            let entry = self.with_disks(&self.config.members).found();
            self.propose_members(&entry);
        } else if let Some(entry) = self.says_where() {
            self.propose_members(&entry);
        } else if self.applied.members.is_joint() && !injected(Bug::JointNeverLeft) {
            let stays = self.applied.members.is_voter(self.config.id);
            if stays || injected(Bug::LeavingLeaderStays) {
                let entry = self.applied.members.leave();
                self.propose_members(&entry);
            } else {
                self.transfer_leadership();
            }
        }
    }

    /// Returns the entry that records this node's address, if it was bootstrapped without
    /// `[cluster]` and has that section now.
    fn says_where(&self) -> Option<Reconfiguration> {
        let own = self.config.id;
        let address = &self.config.members.get(own)?.address;
        let members = self.applied.members.with_address(own, address)?;
        Some(members.found())
    }

    /// Answers the request once a quorum of voters knows that the change is committed, because from
    /// then on they no longer need the removed nodes. A removed node may miss the final entry and
    /// be told that it is not a member instead.
    fn answer_members(&mut self) {
        let Some(asked) = &self.reconfiguring.asked else {
            return;
        };
        let token = asked.token;
        let outside = self.reconfiguring.gone && asked.wanted.get(self.config.id).is_none();
        let (is, wanted) = (self.members().conf_state(), asked.wanted.conf_state());
        let same_future = self
            .members()
            .future_voters()
            .eq(asked.wanted.future_voters());
        if outside || (same_conf(&is, &wanted) && same_future && self.is_known()) {
            self.reconfiguring.asked = None;
            self.answer_done(token);
        } else if asked.deadline < self.now {
            self.reconfiguring.asked = None;
            self.refuse_request(
                token, ErrorCode::Timeout,
                "a majority did not confirm it in time; it may still take effect: look at the members",
            );
        }
    }

    fn is_known(&self) -> bool {
        if !self.is_leader() {
            return true;
        }
        let supported_version = |id: &NodeId| {
            let progress = self.raft.raft.prs().get(id.0);
            *id == self.config.id
                || progress.is_some_and(|p| p.committed_index >= self.reconfiguring.since.0)
        };
        let know: Vec<NodeId> = self
            .applied
            .members
            .voters()
            .filter(supported_version)
            .collect();
        self.applied.members.is_quorum(&know)
    }
}
