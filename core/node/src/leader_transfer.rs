//! Transfers leadership on request, or when the leader's disk stops responding. A leader applies
//! only what is on its own disk and acknowledges only slightly ahead of that, so a single full or
//! stuck disk would soon block the whole cluster.

use kingbus_api::refusal::{ErrorCode, Refusal};
use kingbus_base::types::{NodeId, Tick};
use serde::Serialize;
use tracing::debug;

use crate::admin::{RequestHandler, Requests};
use crate::config::{LEADER_TRANSFER_MS_MAX, PROMOTION_LAG_ENTRIES_MAX};
use crate::consensus::{Consensus, Replication};
use crate::health::Health;
use crate::peers::Peers;
use crate::peers::control_message::ControlMessage;
use crate::state::{Effects, NodeState};

/// A target has this long to log in to the source.
const LOGIN_MS_MAX: u64 = 5_000;

/// The leadership transfer that an operator has requested, if any.
#[derive(Debug, Default, Serialize)]
pub(crate) struct LeaderTransfer {
    pending: Option<PendingTransfer>,
}

#[derive(Debug, Serialize)]
struct PendingTransfer {
    token: u64,
    /// `None` stands for the most up-to-date voter.
    to: Option<NodeId>,
    /// The voters that have logged in to the source since the request, if that is required.
    logged_in: Option<Vec<NodeId>>,
    /// Those that have, but could not take over yet. After an election, a health report may still be missing.
    unready: Vec<NodeId>,
    deadline: Tick,
}

impl PendingTransfer {
    fn awaits_login(&self) -> bool {
        self.logged_in.as_ref().is_some_and(Vec::is_empty)
    }

    fn is_eligible(&self, id: NodeId) -> bool {
        self.to.is_none_or(|to| to == id)
            && self.logged_in.as_ref().is_none_or(|all| all.contains(&id))
    }
}

impl LeaderTransfer {
    /// Whether new entries must be held back, even between two transfer attempts. A follower takes
    /// over only once it has every entry, and over a busy link it would never catch up.
    pub(crate) fn blocks_proposals(&self, node: &NodeState, replication: &Replication) -> bool {
        self.pending.as_ref().is_some_and(|one| !one.awaits_login())
            || replication.is_disk_stuck(node)
    }
}

/// Starts, retries and answers leadership transfers.
pub(crate) struct TransferHandler<'a> {
    pub(crate) transfer: &'a mut LeaderTransfer,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a mut Consensus,
    pub(crate) replication: &'a Replication,
    pub(crate) peers: &'a Peers,
    pub(crate) health: &'a Health,
    pub(crate) requests: &'a mut Requests,
    pub(crate) out: &'a mut Effects,
}

impl TransferHandler<'_> {
    /// Starts a transfer to the voter `to`, or else to the most up-to-date one. With `needs_login`, the
    /// target first has to log in to the source.
    pub(crate) fn request(&mut self, token: u64, to: Option<NodeId>, needs_login: bool) {
        if let Err(refusal) = self.check(to) {
            return self.request_handler().answer(token, Some(refusal));
        }
        if to == Some(self.node.config.id) {
            return self.request_handler().answer_done(token);
        }
        let mut deadline = self.node.now.after_ms(LEADER_TRANSFER_MS_MAX);
        if needs_login {
            deadline = self.node.now.after_ms(LOGIN_MS_MAX);
            let voters = self.node.other_voters();
            let targets = voters.filter(|id| to.is_none_or(|to| to == *id));
            let message = ControlMessage::Measure;
            self.peers
                .send_control(self.node, self.consensus, self.out, &message, targets);
        }
        self.transfer.pending = Some(PendingTransfer {
            token,
            to,
            logged_in: needs_login.then(Vec::new),
            unready: Vec::new(),
            deadline,
        });
        self.retry_requested();
    }

    /// Handles a voter's report that it has logged in to the source.
    pub(crate) fn voter_logged_in(&mut self, voter: NodeId) {
        let is_ready = self.check_target(voter).is_ok();
        if let Some(pending) = &mut self.transfer.pending
            && !is_ready
            && !pending.unready.contains(&voter)
        {
            pending.unready.push(voter);
        }
        if let Some(pending) = &mut self.transfer.pending
            && pending.to.map_or(is_ready, |to| to == voter)
            && let Some(logged_in) = &mut pending.logged_in
            && !logged_in.contains(&voter)
        {
            if logged_in.is_empty() {
                pending.deadline = self.node.now.after_ms(LEADER_TRANSFER_MS_MAX);
            }
            logged_in.push(voter);
            self.retry_requested();
        }
    }

    /// Makes one attempt to transfer leadership, unless that would interrupt a failover or a large
    /// transaction.
    pub(crate) fn rebalance(&mut self, to: NodeId) {
        let applied = &self.node.applied;
        let intents = &applied.catalog.failover_state.intents;
        let is_busy =
            intents.operation.is_some() || intents.promotion.is_some() || applied.open.is_some();
        if !is_busy && self.check(Some(to)).is_ok() && self.health.is_intact(self.node, to) {
            debug!(%to, "transferring leadership to balance the streams");
            self.consensus.transfer_leader(to);
        }
    }

    fn check(&self, to: Option<NodeId>) -> Result<(), Refusal> {
        if self.transfer.pending.is_some() {
            let text = "a leadership transfer is already in progress";
            return Err(Refusal::new(ErrorCode::InProgress, text));
        }
        if !self.consensus.is_leader() {
            return Err(self.consensus.not_leader_error(self.node));
        }
        let own = self.node.config.id;
        match to {
            Some(to) if to != own => self.check_target(to),
            None if self.node.members().voters().all(|voter| voter == own) => Err(
                Refusal::rejected("this node is the only voter, so it cannot transfer leadership"),
            ),
            Some(_) | None => Ok(()),
        }
    }

    /// Refuses a target that cannot take over at once, because commits wait during the attempt.
    fn check_target(&self, to: NodeId) -> Result<(), Refusal> {
        let matched = self
            .consensus
            .progress(to)
            .map_or(0, |progress| progress.matched.0);
        let lag = self.consensus.log().last().0.saturating_sub(matched);
        let (code, problem) = if self.node.members().get(to).is_none() {
            (ErrorCode::NotFound, "is not a member")
        } else if !self.node.members().is_voter(to) {
            (ErrorCode::Rejected, "is not a voter")
        } else if !self.health.is_reachable(self.node, to) {
            (ErrorCode::Rejected, "is unreachable")
        } else if self.node.is_excluded_for_space(to) {
            (ErrorCode::Rejected, "is low on disk space")
        } else if lag > PROMOTION_LAG_ENTRIES_MAX {
            (ErrorCode::NotCaughtUp, "is lagging")
        } else {
            return Ok(());
        };
        let text = format!(
            "cannot transfer leadership to node {to}, which {problem}; see `kingbus members`"
        );
        Err(Refusal::new(code, text))
    }

    /// Answers the request once this node knows of another leader, or when it times out.
    pub(crate) fn answer(&mut self) {
        let Some(pending) = &self.transfer.pending else {
            return;
        };
        let PendingTransfer {
            token,
            to,
            deadline,
            ..
        } = *pending;
        let leader = self.consensus.leader();
        let refusal = if !self.consensus.is_leader() && leader.is_some() {
            let other = leader.zip(to).filter(|(leader, to)| leader != to);
            other.map(|(leader, to)| {
                Refusal::rejected(format!("node {leader} was elected instead of node {to}"))
            })
        } else if deadline < self.node.now && pending.awaits_login() {
            let problem = to.map_or_else(
                || "no other voter is up to date and can log in".to_owned(),
                |to| format!("node {to} cannot log in"),
            );
            Some(Refusal::rejected(format!(
                "leadership was not transferred, because {problem} to the source. Run `kingbus doctor` \
                 there"
            )))
        } else if deadline < self.node.now {
            let text =
                "the leadership transfer timed out. Check the other nodes with `kingbus status`";
            Some(Refusal::new(ErrorCode::Timeout, text))
        } else {
            return;
        };
        self.transfer.pending = None;
        self.request_handler().answer(token, refusal);
    }

    /// Retries a requested transfer, and starts one if the disk is stuck.
    pub(crate) fn tick(&mut self) {
        if let Some(pending) = &mut self.transfer.pending {
            for voter in std::mem::take(&mut pending.unready) {
                self.voter_logged_in(voter);
            }
        }
        self.retry_requested();
        self.transfer_if_stuck();
    }

    /// Retries a requested transfer that has not succeeded.
    fn retry_requested(&mut self) {
        if let Some(pending) = &self.transfer.pending
            && self.consensus.is_leader()
        {
            self.consensus
                .transfer_leadership_to(self.node, |id| pending.is_eligible(id));
        }
    }

    /// Transfers leadership if the disk or the index is stuck or the disk is short of space, and
    /// retries until that succeeds.
    fn transfer_if_stuck(&mut self) {
        let stuck = self.replication.is_disk_stuck(self.node) || self.node.is_index_backlogged();
        if !self.consensus.is_leader() || !(stuck || self.is_out_of_space()) {
            return;
        }
        let has_started = self.consensus.transfer_leadership_to(self.node, |_| true);
        if has_started {
            debug!(
                is_disk_stuck = self.replication.is_disk_stuck(self.node),
                is_index_backlogged = self.node.is_index_backlogged(),
                is_out_of_space = self.is_out_of_space(),
                "transferring leadership because of the disk"
            );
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
