//! Decides whether the cluster was current when the source vanished.
//!
//! It was if it had caught up with the source at the source's last sign of life, and some leader has
//! been watching ever since. A source that nobody watches may have committed anything.
//!
//! Under the semi-sync fence, the source acknowledges only what is stored, so lag does not matter. But an
//! operator whose commits hang will lift the fence, so it is trusted only for a while without the stream.

use kingbus_base::injected::{Bug, injected};
use kingbus_base::types::{TICK_MS, Tick};
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use serde::Serialize;

use crate::view::{Stream, View};

/// A sign of life this soon after the cluster was current belongs to the same disappearance: a server
/// that shuts down answers with errors for a moment.
const LAST_WORDS_MS: u64 = 1_000;

/// A transaction that was observed this recently may still be on its way.
const IN_FLIGHT_MS: u64 = 1_000;

/// The longest time without a watching leader, such as an election, that is tolerated.
pub const GAP_MS_MAX: u64 = 10_000;

/// The same for a source that cannot commit without kingbus, unless an operator intervenes.
pub const GAP_SEMI_SYNC_MS_MAX: u64 = 60_000;

/// A longer gap than an election gives an operator the time to turn semi-sync off.
const BRIEF_GAP_MS_MAX: u64 = 5_000;

/// After a suspension, the stream and the queued health reports describe the past for this long.
const DISTRUST_MS: u64 = 12_000;

/// The wall clock is read in whole seconds.
const CLOCK_RESOLUTION_MS: u64 = 1_000;

/// What this node knows about the life of one source. Followers keep it too, for when they lead.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Liveness {
    source: Option<Server>,
    /// The latest time at which the cluster had everything that the source had.
    current_at: Option<Tick>,
    /// Whether the source has had the semi-sync fence ever since.
    is_fenced: bool,
    /// Whether only trust in that fence has bridged a time without a watching leader.
    has_gap: bool,
    /// The oldest observed GTIDs of the source that the cluster still misses, and when they were observed.
    missing: Option<(GtidSet, Tick)>,
    /// The source's latest sign of life.
    alive_at: Tick,
    /// The latest time at which a leader is known to have been watching.
    watched_at: Tick,
    /// When this leader first saw that the source is refused.
    refused_at: Option<Tick>,
    /// The wall clock at the previous update.
    clock: Option<(u64, Tick)>,
    /// When this node last found that it had been suspended.
    resumed_at: Option<Tick>,
    /// The length of the recent suspensions that were each short enough to be tolerated. No tick has
    /// counted them, so they are added to a gap that follows.
    suspended_ms: u64,
    /// When the last of them ended.
    suspended_at: Tick,
}

impl Liveness {
    pub(crate) fn is_current(&self) -> bool {
        self.current_at
            .is_some_and(|at| at.after_ms(self.tolerance_ms()) >= self.alive_at)
            || injected(Bug::BlindStoreCurrent)
    }

    /// Whether a later leader, which has none of this one's observations, may take the cluster as current.
    pub(crate) fn is_current_for_followers(&self, view: &View<'_>) -> bool {
        let is_overdue = |(_, at): &(GtidSet, Tick)| view.ms_since(*at) > IN_FLIGHT_MS;
        self.is_current() && (self.is_fenced || !self.missing.as_ref().is_some_and(is_overdue))
    }

    pub(crate) fn has_gap(&self) -> bool {
        self.has_gap
    }

    pub(crate) fn alive_at(&self) -> Tick {
        self.alive_at
    }

    pub(crate) fn refused_at(&self) -> Option<Tick> {
        self.refused_at
    }

    /// Updates the state on the leader.
    pub(crate) fn watch(&mut self, view: &View<'_>) {
        self.follow(view);
        let gap_ms = view.ms_since(self.watched_at) + self.suspended_ms;
        if gap_ms > gap_ms_max(view) {
            self.current_at = None;
        }
        self.has_gap |= gap_ms > BRIEF_GAP_MS_MAX;
        self.watched_at = view.now;
        self.refused_at = view.is_refused.then(|| self.refused_at.unwrap_or(view.now));
        if let Some(at) = view.answered_at {
            self.answered(at);
        }
        let stays_current = self.is_fenced && view.semi_sync_since.is_some() && self.is_current();
        if (view.stream == Stream::CaughtUp || stays_current) && !self.is_distrusted(view) {
            self.set_current(view, view.now);
        }
    }

    /// Updates the state on any node.
    pub(crate) fn follow(&mut self, view: &View<'_>) {
        let source = view.applied.catalog.source.as_ref();
        let address = source.map(|source| (&source.host, source.port));
        if self.source.as_ref().map(|known| (&known.host, known.port)) != address {
            (self.source, self.current_at, self.alive_at) = (view.source(), None, Tick(0));
            self.missing = None;
        }
        self.missing
            .take_if(|(gtids, _)| view.applied.executed.contains_set(gtids));
        self.is_fenced &= view.intents.source.waits_forever;
        // A leader that resumes may have lost its quorum, so its first ticks do not end the gap.
        if self.watched_at > self.suspended_at.after_ms(DISTRUST_MS) {
            self.suspended_ms = 0;
        }
        let clock = view.unix_s.map(|unix_s| (unix_s, view.now));
        if let (Some((before_s, at)), Some((now_s, _))) = (self.clock, clock) {
            let ticked_ms = (view.now.0 - at.0) * TICK_MS;
            let elapsed_ms = now_s.saturating_sub(before_s).saturating_mul(1_000);
            let missed_ms = elapsed_ms.saturating_sub(ticked_ms);
            if missed_ms > gap_ms_max(view) {
                (self.current_at, self.resumed_at) = (None, Some(view.now));
            } else if missed_ms > CLOCK_RESOLUTION_MS {
                self.suspended_at = view.now;
                self.suspended_ms += missed_ms - CLOCK_RESOLUTION_MS;
            }
        }
        self.clock = clock;
    }

    /// Adopts the judgement in the leader's health report about `source`.
    pub(crate) fn reported(
        &mut self,
        view: &View<'_>,
        source: &Server,
        is_current: bool,
        is_streaming: bool,
    ) {
        self.follow(view);
        if self.source.as_ref() != Some(source) || self.is_distrusted(view) {
            return;
        }
        self.watched_at = view.now;
        self.alive_at = view.now;
        match self.current_at {
            _ if !is_current => self.current_at = None,
            // A change of leader must not extend the trust in the fence.
            Some(at) if self.is_fenced && !is_streaming => self.alive_at = at,
            Some(_) | None => self.set_current(view, view.now),
        }
    }

    /// Records a sign of life.
    pub(crate) fn answered(&mut self, at: Tick) {
        self.alive_at = self.alive_at.max(at);
    }

    /// Records an observation of the source with GTIDs that the cluster does not have.
    pub(crate) fn lags(&mut self, executed: &GtidSet, at: Tick) {
        self.missing.get_or_insert_with(|| (executed.clone(), at));
    }

    /// Records that the cluster has everything that the source had in an observation requested at
    /// `asked_at` and received at `at`.
    pub(crate) fn proven(&mut self, view: &View<'_>, asked_at: Tick, at: Tick) {
        self.missing = None;
        if self.suspended_at < asked_at {
            self.suspended_ms = 0;
        }
        if self.resumed_at < Some(asked_at) {
            self.set_current(view, at);
        }
    }

    fn set_current(&mut self, view: &View<'_>, at: Tick) {
        self.current_at = self.current_at.max(Some(at));
        self.has_gap = false;
        self.is_fenced = view.intents.source.waits_forever;
    }

    /// Returns for how long the source may have lived on after the cluster was last current.
    fn tolerance_ms(&self) -> u64 {
        if self.is_fenced {
            GAP_SEMI_SYNC_MS_MAX
        } else {
            LAST_WORDS_MS
        }
    }

    fn is_distrusted(&self, view: &View<'_>) -> bool {
        self.resumed_at
            .is_some_and(|at| view.ms_since(at) < DISTRUST_MS)
    }
}

fn gap_ms_max(view: &View<'_>) -> u64 {
    match view.intents.source.waits_forever {
        true => GAP_SEMI_SYNC_MS_MAX,
        false => GAP_MS_MAX,
    }
}
