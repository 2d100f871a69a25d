//! Decides whether this node may serve replicas. It may only while its data is fresh, because a
//! replica never leaves a source that is stale but still connected.

use kingbus_base::types::{Index, Tick};
use kingbus_log::state::catalog::Identity;
use serde::Serialize;

use crate::config::{CONTACT_LOST_MS, LAG_MS_MAX};
use crate::consensus::{Consensus, Replication};
use crate::io::{Effect, Serving};
use crate::maintenance::Maintenance;
use crate::members::Membership;
use crate::peers::Peers;
use crate::state::{Effects, NodeState};

/// A shorter stall cannot be told from the rounding of the wall clock.
const SUSPENSION_S_MIN: u64 = 3;

/// Tracks how fresh this node's data is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Freshness {
    /// When this node last heard from a leader, or was the leader.
    contact: Option<Tick>,
    /// The last known time at which this node was caught up with the leader.
    caught_up: Option<Tick>,
    /// A time and the leader's commit index at that time, which this node has not reached yet.
    lagging: Option<(Tick, Index)>,
    /// When this node last had all of the leader's transactions, although its link was slow.
    complete: Option<Tick>,
    /// When the process last resumed after a stall, and after one that the wall clock showed to be long.
    resumed: Option<Tick>,
    suspended: Option<Tick>,
    /// The state last reported to the shell.
    published: Option<Serving>,
}

impl Freshness {
    /// Returns the reason for not serving that was last reported to the shell, if any.
    pub(crate) fn refusal(&self) -> Option<&str> {
        match &self.published {
            Some(Serving::No { text }) => Some(text),
            Some(Serving::Yes { .. }) | None => None,
        }
    }

    /// Returns the last known time at which this node was caught up with the leader.
    pub(crate) fn caught_up(&self) -> Option<Tick> {
        self.caught_up
    }

    /// Whether the node was caught up a moment ago. Its ticks do not count a suspension, after which its
    /// role and its queued messages describe the past for a while.
    pub(crate) fn is_recent(&self, node: &NodeState) -> bool {
        let trusted_from = self.suspended.map(|at| at.after_ms(CONTACT_LOST_MS));
        self.caught_up >= trusted_from
            && self
                .caught_up
                .is_some_and(|at| node.ms_since(at) <= CONTACT_LOST_MS)
    }

    pub(crate) fn record_stall(&mut self, node: &NodeState) {
        self.resumed = Some(node.now);
    }

    /// Measures a stall that has just ended. Call it before the node's clock is set.
    pub(crate) fn record_clock(&mut self, node: &NodeState, unix_s: u64) {
        let is_long = node
            .unix_s()
            .is_some_and(|expected| expected + SUSPENSION_S_MIN <= unix_s);
        if self.resumed.take() == Some(node.now) && is_long {
            self.suspended = Some(node.now);
        }
    }

    /// Whether the shell has been told to serve.
    pub(crate) fn serves(&self) -> bool {
        matches!(self.published, Some(Serving::Yes { .. }))
    }

    /// Whether the shell has been told to serve with this source identity.
    fn serves_as(&self, identity: &Identity) -> bool {
        match &self.published {
            Some(Serving::Yes {
                version,
                binlog_checksum,
                variables,
            }) => {
                *version == identity.version
                    && *binlog_checksum == identity.binlog_checksum
                    && *variables == identity.variables
            }
            Some(Serving::No { .. }) | None => false,
        }
    }

    /// Records contact with the leader, whose commit index is `commit`.
    pub(crate) fn record_leader_contact(&mut self, node: &NodeState, commit: Index) {
        self.contact = Some(node.now);

        if self.lagging.is_none() {
            self.lagging = Some((node.now, commit));
        }
        self.caught_up_to(node.applied.index);
    }

    /// Records how many transactions the leader has. A node that is missing only parts of an
    /// unfinished one has everything that its replicas could be sent.
    pub(crate) fn record_leader_transactions(&mut self, node: &NodeState, transactions: u64) {
        if transactions <= node.applied.executed.count() {
            self.complete = Some(node.now);
        }
    }

    /// Marks the node as caught up if `applied` has reached the recorded commit index.
    pub(crate) fn caught_up_to(&mut self, applied: Index) {
        if let Some((at, commit)) = self.lagging
            && commit <= applied
        {
            self.caught_up = Some(at);
            self.lagging = None;
        }
    }
}

/// Decides whether the node serves replicas.
pub(crate) struct ServingHandler<'a> {
    pub(crate) freshness: &'a mut Freshness,
    pub(crate) node: &'a NodeState,
    pub(crate) consensus: &'a Consensus,
    pub(crate) replication: &'a Replication,
    pub(crate) peers: &'a Peers,
    pub(crate) membership: &'a Membership,
    pub(crate) maintenance: &'a Maintenance,
    pub(crate) out: &'a mut Effects,
}

impl ServingHandler<'_> {
    /// Decides whether to serve, and notifies the shell if that has changed.
    pub(crate) fn update(&mut self) {
        if self.consensus.leads_with_all_applied() {
            self.freshness.contact = Some(self.node.now);
            self.freshness.caught_up = Some(self.node.now);
            self.freshness.lagging = None;
        }
        let serving = match self.not_serving_reason() {
            Some(text) => Serving::No { text },
            None => {
                let identity = self.node.applied.catalog.identity.as_ref();
                let identity = identity.expect("asked for first");
                // Fast path: this is the common case, and it runs after every step.
                if self.freshness.serves_as(identity) {
                    return;
                }
                Serving::Yes {
                    version: identity.version.clone(),
                    binlog_checksum: identity.binlog_checksum.clone(),
                    variables: identity.variables.clone(),
                }
            }
        };
        if self.freshness.published.as_ref() != Some(&serving) {
            self.freshness.published = Some(serving.clone());
            self.out.push_back(Effect::Serving(serving));
        }
    }

    fn not_serving_reason(&self) -> Option<String> {
        if let Some(text) = self.node.untrusted_reason() {
            return Some(format!("this node's data is corrupt: {text}"));
        }
        if let Some(reason) = self.node.applied.catalog.stood_down {
            return Some(format!("this cluster has stood down: {reason}"));
        }
        if let Some(text) = self.peers.outdated_reason() {
            return Some(text.to_owned());
        }
        if let Some(text) = self.maintenance.index_error(self.replication) {
            return Some(text);
        }
        if self.membership.is_joining(self.node) {
            return Some("this node is still joining the cluster".to_owned());
        }
        if self.membership.is_removed() || self.node.members().get(self.node.config.id).is_none() {
            return Some("this node is not a member of the cluster".to_owned());
        }
        if self.consensus.leader().is_none()
            && self.consensus.needs_unanimous_vote(self.node)
            && !self.serves_without_leader()
        {
            return Some(
                "no leader has been elected yet. A new cluster elects its first leader once all voters are \
                 running"
                    .to_owned(),
            );
        }
        if self.node.applied.catalog.identity.is_none() || self.node.applied.file.is_none() {
            return Some(
                "no binlog is stored yet. Configure a source, or wait for kingbus to connect to it"
                    .to_owned(),
            );
        }
        if self.node.applied.is_upgrading() {
            return Some(
                "its data is from a version before 1.2, and is upgraded once a quorum of the nodes runs 1.2 \
                 or later"
                    .to_owned(),
            );
        }
        if self.node.applied.index < self.node.applied.first() {
            return Some("this node is still joining the cluster and has no binlog yet".to_owned());
        }
        if self.serves_without_leader() {
            return None;
        }
        if self.older_than(self.freshness.contact, CONTACT_LOST_MS) {
            return Some("this node cannot reach a leader".to_owned());
        }
        if self.older_than(
            self.freshness.caught_up.max(self.freshness.complete),
            LAG_MS_MAX,
        ) {
            return Some("this node is lagging behind the leader".to_owned());
        }
        None
    }

    /// Whether there is no leader and the node is configured to serve anyway.
    fn serves_without_leader(&self) -> bool {
        self.node.config.options.serves_alone && self.consensus.leader().is_none()
    }

    fn older_than(&self, moment: Option<Tick>, ms: u64) -> bool {
        moment.is_none_or(|moment| moment.after_ms(ms) < self.node.now)
    }
}
