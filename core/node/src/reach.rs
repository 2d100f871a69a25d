//! Who leads is who reaches the source.
//!
//! ```text
//! leader   gets no connection to the source for a while   ──TryReach──> the other voters
//! voter    asks the source what it says of itself         ──Reached───> leader
//! leader   tries once more, and hands over to that voter if this fails, too
//! ```
//!
//! While nobody reaches the source, as when it is being started again, the lead stays where it is.
//!
//! A leader that is far from the source asks the others how long the source takes to answer them, and hands
//! over to one that is much nearer: every commit that is to be acknowledged takes that way.

use kingbus_base::planted::{Bug, planted};
use kingbus_base::types::{Epoch, NodeId, TICK_MS, Tick};
use kingbus_base::version::Version;
use serde::Serialize;

use super::Node;
use super::port::{Effect, SourceEffect};
use super::words::Word;

/// The others are asked when there was no connection for so long, and again after the same time.
const LOST_MS: u64 = 1_000;

/// A voter that reaches the source has said so in this time.
const ANSWER_MS: u64 = 500;

/// A voter that reached the source so lately is about to lead.
const REACHED_MS: u64 = 3_000;

/// A source that takes so long to log in and answer a few questions is far.
const FAR_MS: u64 = 60;

/// So often one after the other it must be far, and then the others are asked no more often than that.
const FAR_TIMES: u32 = 3;
const FAR_AGAIN_MS: u64 = 60_000;

/// Whoever needs so many times less is much nearer.
const NEARER: u64 = 3;

/// No connection of a leader has this number.
pub(super) const PROBE: Epoch = Epoch(0);

/// What is known of the ways to the source.
#[derive(Debug, Default, Serialize)]
pub(super) struct Reach {
    /// When this node, which leads and gets no connection, asked the others first.
    asked_first: Option<Tick>,
    /// When it asked them last.
    asked: Tick,
    /// When a voter said last that it reaches the source.
    reached: Option<Tick>,
    /// A voter that reaches the source.
    elsewhere: Option<NodeId>,
    /// The leader that asked this node, whether it wants to know how far the source is, and when.
    asked_by: Option<(NodeId, bool, Tick)>,
    /// How long the source took to answer this leader, and how often that was long.
    own_ms: u64,
    far_times: u32,
    /// When the others were asked how far it is.
    far_asked: Option<Tick>,
}

impl Node {
    /// A connection to the source came to be, or none is wanted.
    pub(super) fn source_reached(&mut self) {
        self.ingest.away = None;
        self.reach.asked_first = None;
        self.reach.elsewhere = None;
    }

    /// No connection came to be.
    pub(super) fn source_not_reached(&mut self) {
        if let Some(elsewhere) = self.reach.elsewhere.take()
            && self.raft.raft.lead_transferee.is_none()
            && !planted(Bug::UnreachedSourceKept)
        {
            self.raft.transfer_leader(elsewhere.0);
        }
    }

    /// Asks the other voters whether they reach the source.
    pub(super) fn seek_way_to_source(&mut self) {
        let due = |at: Tick| at.after_ms(LOST_MS) <= self.now;
        let is_lost = self.ingest.away.is_some_and(due);
        if !is_lost || !due(self.reach.asked) || self.applied.speaks < Version::SECOND {
            return;
        }
        self.reach.asked = self.now;
        self.reach.asked_first.get_or_insert(self.now);
        let own = self.config.id;
        let voters = self.members().voters().filter(|id| *id != own);
        let voters: Vec<NodeId> = voters.collect();
        self.say(&Word::TryReach, voters);
    }

    /// Whether no voter gets a connection to the source, as far as they have said so.
    pub(super) fn is_reached_by_nobody(&self) -> bool {
        let had_time = |asked: Tick| asked.after_ms(ANSWER_MS) <= self.now;
        let reached = self.reach.reached;
        self.reach.asked_first.is_some_and(had_time)
            && reached.is_none_or(|at| at.after_ms(REACHED_MS) <= self.now)
    }

    /// The source took so long to answer this leader.
    pub(super) fn source_answered_in(&mut self, ms: u64) {
        let reach = &mut self.reach;
        let is_far = ms >= FAR_MS;
        reach.own_ms = ms;
        reach.far_times = if is_far { reach.far_times + 1 } else { 0 };
        let asked_lately = |at: Tick| at.after_ms(FAR_AGAIN_MS) > self.now;
        if reach.far_times < FAR_TIMES || reach.far_asked.is_some_and(asked_lately) {
            return;
        }
        reach.far_asked = Some(self.now);
        let own = self.config.id;
        let voters = self.members().voters().filter(|id| *id != own);
        let voters: Vec<NodeId> = voters.collect();
        self.say(&Word::Measure, voters);
    }

    /// The source took so long to answer another voter.
    pub(super) fn source_answered_voter(&mut self, voter: NodeId, ms: u64) {
        let is_nearer = ms * NEARER < self.reach.own_ms && self.reach.far_times >= FAR_TIMES;
        let is_free = self.raft.raft.lead_transferee.is_none() && !self.does_without(voter);
        if self.is_leader() && is_nearer && is_free && self.members().is_voter(voter) {
            self.raft.transfer_leader(voter.0);
        }
    }

    /// The leader gets no connection to the source, or wants to know how far it is from here.
    pub(super) fn try_reach(&mut self, leader: NodeId, measures: bool) {
        let source = self.applied.catalog.source.clone();
        if let Some(definition) = source.filter(|_| !self.is_leader()) {
            self.reach.asked_by = Some((leader, measures, self.now));
            let epoch = PROBE;
            let look = SourceEffect::Look { epoch, definition };
            self.out.push_back(Effect::Source(look));
        }
    }

    /// The source answers this node, which does not lead.
    pub(super) fn probe_answered(&mut self) {
        match self.reach.asked_by.take() {
            Some((leader, false, _)) => self.say(&Word::Reached, [leader]),
            Some((leader, true, asked)) => {
                let ms = (self.now.0 - asked.0) * TICK_MS;
                self.say(&Word::Measured(ms), [leader]);
            }
            None => {}
        }
    }

    /// A voter reaches the source. It may be there again for this node, too.
    pub(super) fn reached_by(&mut self, voter: NodeId) {
        if self.is_leader() && self.ingest.away.is_some() && self.members().is_voter(voter) {
            self.reach.reached = Some(self.now);
            self.reach.elsewhere = Some(voter);
            self.try_source_now();
        }
    }
}
