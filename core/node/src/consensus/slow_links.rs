//! Keeps slow and congested links from causing elections, and describes them for the alert.

use std::collections::BTreeMap;

use kingbus_base::types::{NodeId, TICK_MS, Tick};
use kingbus_log::members::configured;
use serde::Serialize;

use super::replication::ReplicationHandler;
use crate::config::ELECTION_TICKS;
use crate::links::{LINK_TICKS, LinkState};
use crate::state::NodeState;

/// A link's state is valid until the next one is overdue.
const VALID_MS: u64 = 2 * LINK_TICKS * TICK_MS;

/// A link is reported once it has been slow for this long.
const SLOW_MS_MIN: u64 = 3_000;

/// It counts as slow for this long after the last sign of that.
const SLOW_HOLD_MS: u64 = 5_000;

/// The links to the members that have recently been busy or congested.
#[derive(Debug, Default, Serialize)]
pub(crate) struct SlowLinks(BTreeMap<NodeId, Link>);

#[derive(Debug, Default, Serialize)]
struct Link {
    grace_ms: u64,
    reported: Tick,
    /// When a message that resets a Raft timeout last arrived.
    heard: Tick,
    /// Whether the timeout was held at the last tick.
    is_held: bool,
    slow: Option<Slow>,
}

#[derive(Debug, Serialize)]
struct Slow {
    first: Tick,
    last: Tick,
    symptom: Symptom,
}

#[derive(Clone, Copy, Debug, Serialize)]
enum Symptom {
    Receiving { bytes_s: u64 },
    Queueing { ms: u64 },
    AppendsDelayed,
}

impl Link {
    fn mark_slow(&mut self, now: Tick, symptom: Symptom) {
        let first = self.slow.as_ref().map_or(now, |slow| slow.first);
        self.slow = Some(Slow {
            first,
            last: now,
            symptom,
        });
    }
}

impl SlowLinks {
    /// Whether the link to this member is slow.
    pub(crate) fn is_slow(&self, peer: NodeId) -> bool {
        self.0.get(&peer).is_some_and(|link| link.slow.is_some())
    }

    /// Whether any link is slow or congested.
    pub(crate) fn is_any_saturated(&self) -> bool {
        self.0
            .values()
            .any(|link| link.slow.is_some() || link.grace_ms > 0)
    }

    /// Names the links that have been slow for a while.
    pub(crate) fn alert_text(&self, node: &NodeState) -> Option<String> {
        let own = node.config.id;
        let texts = self.0.iter().filter_map(|(id, link)| {
            let slow = link.slow.as_ref()?;
            if slow.last < slow.first.after_ms(SLOW_MS_MIN) {
                return None;
            }
            let peer = format!("node {id} ({})", node.members().get(*id)?.address);
            Some(match slow.symptom {
                Symptom::Receiving { bytes_s } => format!(
                    "The link from {peer} to node {own} is slow: binlog arrives at {} kbit/s",
                    bytes_s / 125
                ),
                Symptom::Queueing { ms } => format!(
                    "The link between node {own} and {peer} is congested: packets queue for up \
                     to {ms} ms"
                ),
                Symptom::AppendsDelayed => {
                    format!("The link from node {own} to {peer} is slow: binlog is queueing")
                }
            })
        });
        texts.reduce(|all, text| format!("{all}. {text}"))
    }

    pub(crate) fn tracked(&self) -> usize {
        self.0.len()
    }

    /// Returns by how much the timeouts for this member are extended.
    pub(super) fn grace_ms(&self, peer: NodeId) -> u64 {
        self.0.get(&peer).map_or(0, |link| link.grace_ms)
    }

    /// Records that a follower answers heartbeats much sooner than appends.
    pub(super) fn appends_delayed(&mut self, node: &NodeState, follower: NodeId) {
        self.link(follower, node.now)
            .mark_slow(node.now, Symptom::AppendsDelayed);
    }

    /// Records a message that resets a Raft timeout.
    pub(super) fn heard(&mut self, peer: NodeId, now: Tick) {
        if let Some(link) = self.0.get_mut(&peer) {
            link.heard = now;
        }
    }

    fn link(&mut self, peer: NodeId, now: Tick) -> &mut Link {
        self.0.entry(peer).or_insert(Link {
            heard: now,
            ..Link::default()
        })
    }
}

impl ReplicationHandler<'_> {
    /// Handles the shell's report on a link.
    pub(crate) fn link_reported(&mut self, state: LinkState) {
        let node = self.node;
        let members = node.members().iter().map(|member| member.id);
        for id in members.filter(|id| configured(*id) == state.peer) {
            let link = self.replication.links.link(id, node.now);
            link.reported = node.now;
            link.grace_ms = state.grace_ms;
            if let Some(bytes_s) = state.slow_bytes_s {
                link.mark_slow(node.now, Symptom::Receiving { bytes_s });
            } else if state.queueing_ms > 0 {
                link.mark_slow(
                    node.now,
                    Symptom::Queueing {
                        ms: state.queueing_ms,
                    },
                );
            }
        }
        // The idle streams on a busy connection have nothing to wait for.
        let may_be_waiting = state.slow_bytes_s.is_some()
            || self.replication.leader_durable() != self.consensus.last_index();
        if let Some(leader) = self.consensus.leader()
            && configured(leader) == state.peer
            && state.is_receiving
            && may_be_waiting
            && self.replication.is_term_durable(self.consensus)
        {
            self.send_envelope_only(leader);
        }
    }

    /// Holds Raft's timeouts while TCP may still be retransmitting on a congested link.
    pub(crate) fn extend_timeouts(&mut self) {
        if self.replication.links.0.is_empty() {
            return;
        }
        let node = self.node;
        self.replication.links.0.retain(|id, link| {
            let is_valid = node.ms_since(link.reported) <= VALID_MS;
            let was_held = link.is_held;
            if !is_valid {
                link.grace_ms = 0;
            }
            let silent_ms = node.ms_since(link.heard);
            link.is_held = silent_ms < link.grace_ms;
            if link.is_held && self.consensus.is_leader() {
                self.consensus.mark_active(*id);
            } else if (link.is_held || was_held) && self.consensus.leader() == Some(*id) {
                // If the grace period is cut short, the silence so far counts. The random part of
                // the timeout remains.
                let ticks = silent_ms.saturating_sub(link.grace_ms) / TICK_MS;
                self.consensus.raft.raft.election_elapsed = ELECTION_TICKS.min(ticks as usize);
            }
            link.slow
                .take_if(|slow| node.ms_since(slow.last) > SLOW_HOLD_MS);
            node.members().get(*id).is_some() && (is_valid || link.slow.is_some())
        });
    }
}
