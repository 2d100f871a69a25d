//! Decides whether this node may serve replicas. It may only while its data is fresh, because a
//! replica never leaves a source that is stale but still connected.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{Index, Tick};
use kingbus_log::state::catalog::Identity;
use serde::Serialize;

use crate::Node;
use crate::config::{CONTACT_LOST_MS, LAG_MS_MAX};
use crate::port::{Effect, Serving};

/// Tracks how fresh this node's data is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct Freshness {
    /// When this node last heard from a leader, or was the leader.
    contact: Option<Tick>,
    /// The last known time at which this node was caught up with the leader.
    caught_up: Option<Tick>,
    /// A time and the leader's commit index at that time, which this node has not reached yet.
    behind: Option<(Tick, Index)>,
    /// The state last reported to the shell.
    told: Option<Serving>,
}

impl Freshness {
    /// Returns the reason for not serving that was last reported to the shell, if any.
    pub(crate) fn refusal(&self) -> Option<&str> {
        match &self.told {
            Some(Serving::No { text }) => Some(text),
            Some(Serving::Yes { .. }) | None => None,
        }
    }

    /// Returns the last known time at which this node was caught up with the leader.
    pub(crate) fn caught_up(&self) -> Option<Tick> {
        self.caught_up
    }

    /// Whether the shell has been told to serve.
    pub(crate) fn serves(&self) -> bool {
        matches!(self.told, Some(Serving::Yes { .. }))
    }

    /// Whether the shell has been told to serve with this source identity.
    fn serves_as(&self, identity: &Identity) -> bool {
        match &self.told {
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
}

impl Node {
    pub(crate) fn heard_from_leader(&mut self, commit: Index) {
        self.freshness.contact = Some(self.now);
        self.reconfiguring.gone = false;
        if self.freshness.behind.is_none() {
            self.freshness.behind = Some((self.now, commit));
        }
        self.caught_up_to(self.applied.index);
    }

    /// Marks the node as caught up if `applied` has reached the recorded commit index.
    pub(crate) fn caught_up_to(&mut self, applied: Index) {
        if let Some((at, commit)) = self.freshness.behind
            && commit <= applied
        {
            self.freshness.caught_up = Some(at);
            self.freshness.behind = None;
        }
    }

    /// Decides whether to serve, and notifies the shell if that has changed.
    pub(crate) fn judge_serving(&mut self) {
        if self.leads_with_all_applied() {
            self.freshness.contact = Some(self.now);
            self.freshness.caught_up = Some(self.now);
            self.freshness.behind = None;
        }
        let serving = match self.refusal() {
            Some(text) => Serving::No { text },
            None => {
                let identity = self.applied.catalog.identity.as_ref();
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
        if self.freshness.told.as_ref() != Some(&serving) {
            self.freshness.told = Some(serving.clone());
            self.out.push_back(Effect::Serving(serving));
        }
    }

    /// Returns the reason if this node must not serve its data at all.
    pub(crate) fn distrusted(&self) -> Option<&str> {
        let corrupt = self.disk.corrupt.as_deref();
        corrupt.filter(|_| !injected(Bug::CorruptNodeServes))
    }

    fn refusal(&self) -> Option<String> {
        if let Some(text) = self.distrusted() {
            return Some(format!("the disk of this node cannot be trusted: {text}"));
        }
        if let Some(text) = &self.versions.outdated {
            return Some(text.clone());
        }
        if let Some(text) = self.lacks_index() {
            return Some(text);
        }
        if self.reconfiguring.gone || self.members().get(self.config.id).is_none() {
            return Some("this node is not a member of the cluster".to_owned());
        }
        if self.raft.raft.leader_id == 0 && self.needs_all_votes() && !self.serves_alone() {
            return Some(
                "no leader is known; the first one of a cluster is elected when all its voters run"
                    .to_owned(),
            );
        }
        if self.applied.catalog.identity.is_none() || self.applied.file.is_none() {
            return Some("the store has no binlog yet: name a source, or wait for it".to_owned());
        }
        if self.applied.index < self.applied.first() {
            return Some("this node is being brought up: it has no binlog yet".to_owned());
        }
        if injected(Bug::StaleNodeServes) || self.serves_alone() {
            return None;
        }
        let misses = injected(Bug::ServesOnlyWithAll)
            && self.leads_with_all_applied()
            && self.members().voters().any(|id| !self.is_heard(id));
        if misses || self.older_than(self.freshness.contact, CONTACT_LOST_MS) {
            return Some("this node has no contact to a leader".to_owned());
        }
        if self.older_than(self.freshness.caught_up, LAG_MS_MAX) {
            return Some("this node is behind the leader".to_owned());
        }
        None
    }

    /// Whether there is no leader and the node is configured to serve anyway.
    fn serves_alone(&self) -> bool {
        self.config.options.serves_alone && self.raft.raft.leader_id == 0
    }

    fn older_than(&self, moment: Option<Tick>, ms: u64) -> bool {
        moment.is_none_or(|moment| moment.after_ms(ms) < self.now)
    }
}
