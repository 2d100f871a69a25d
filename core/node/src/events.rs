//! Emits an [`Event`] whenever the node's role, source, disk or binlog files change, so that the
//! shell never has to poll the status.
//!
//! The node's state is compared with what was last reported. Inputs on the commit path compare only
//! [`Standing`], which is a few integers. All other inputs, and every second tick, compare the whole
//! [`Observation`]. Neither allocates unless the node has an error to report.

use std::collections::VecDeque;

use kingbus_api::states::{DiskState, NodeRole, SourceState};
use kingbus_api::status::CorruptionStatus;
use kingbus_api::timeline::TimelineMessage;
use kingbus_base::types::{Coordinate, Index, NodeId, TICK_MS, Tick};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::applied::Applied;
use kingbus_log::state::consumers::ARCHIVE;
use serde::Serialize;

use crate::io::{DiskInput, Effect, Input, PacedReaders, SourceInput};

/// Interval at which the whole state is compared, and the minimum interval of [`Event::Applied`].
const OBSERVE_TICKS: u64 = 20 / TICK_MS;

/// A follower is caught up once [`SAMPLES_MIN`] consecutive samples, taken at this interval, find
/// its whole log applied. One sample is not enough: a lagging follower also reaches the end of its
/// log between two appends.
const SAMPLE_TICKS: u64 = 240 / TICK_MS;
const SAMPLES_MIN: u32 = 4;

/// A change in the node's state. The initial state is reported as changes after the first input.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum Event {
    /// The node's role or its leader changed.
    RoleChanged {
        node: u64,
        role: NodeRole,
        term: u64,
        leader: Option<u64>,
    },
    /// The node has applied its whole log under the current leader. Emitted at most once after each
    /// `RoleChanged`.
    CaughtUp,
    /// Entries up to this index have been applied. Emitted at most every 20 ms.
    Applied(Index),
    /// The node started serving clients.
    Serving,
    /// The node does not serve clients, for this new reason.
    NotServing(String),
    /// A node of another cluster made contact. The text has advice for the operator.
    ClusterMismatch(String),
    /// A peer claimed to be a different node.
    IdentityMismatch(String),
    /// This is now the current binlog file. All earlier files are closed.
    FileStarted(String),
    /// A client has read past a part of a file that is not stored.
    GapAnnounced { client: String, end: Coordinate },
    /// The binlog before this file was purged.
    Purged(String),
    /// The archive's position in the Raft log changed, or was removed.
    ArchivePosition(Option<Scn>),
    /// The readers of a backlog that are slowed down, or `None` unless commits are delayed.
    ReadersPaced(Option<PacedReaders>),
    /// This node is the leader and should rewrite the schema history.
    SchemaHistoryDue,
    /// A command for the schema history was applied. Emitted before any later binlog is served.
    SchemaHistoryChanged,
    /// The query server, a snapshot request, a sink or the row index has changed.
    CdcChanged,
    /// An operator has configured a server, and may have fixed its account.
    ServerConfigured,
    /// The registry of streams, or this stream's placement, has changed.
    StreamsChanged,
    /// The state of replication from the source changed.
    SourceChanged {
        state: SourceState,
        /// `HOST:PORT`, if a source is configured.
        address: Option<String>,
        /// The source's version, if known.
        version: Option<String>,
        semi_sync: bool,
    },
    /// Replication fails for a new reason. Retries that fail in the same way are not reported.
    SourceError(String),
    /// The failover reconciler has done or found something.
    Failover { is_warning: bool, text: String },
    /// A failover or switchover has ended under this leader.
    FailoverSummary { is_warning: bool, text: String },
    /// The disk's state changed. A disk that is healthy at startup is not reported.
    DiskChanged {
        state: DiskState,
        /// The problem and how to fix it.
        error: Option<String>,
    },
    /// The disk holds more binlog than the retention limits allow, for this reason.
    PurgeBlocked(String),
    /// A corrupt range was found or has changed, for example because no copy of it is left.
    Corrupt(Box<CorruptionStatus>),
    /// A corrupt range was repaired.
    Repaired(Box<CorruptionStatus>),
    /// Another member has sent a message to this node's timeline.
    Timeline {
        from: NodeId,
        message: TimelineMessage,
    },
}

/// The state that an input may have changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// Time has passed.
    Tick,
    /// An input that occurs for every commit or read.
    Traffic,
    /// An infrequent input that may change any state.
    Control,
}

impl Cause {
    #[inline]
    pub(crate) fn of(input: &Input) -> Cause {
        match input {
            Input::Tick => Cause::Tick,
            Input::Peer(_)
            | Input::Replica(_)
            | Input::Source(SourceInput::Chunk { .. } | SourceInput::Waits { .. })
            | Input::Disk(
                DiskInput::Written { .. }
                | DiskInput::Rows { .. }
                | DiskInput::Checkpoint { .. }
                | DiskInput::File { .. }
                | DiskInput::Body { .. },
            ) => Cause::Traffic,
            Input::Source(_)
            | Input::Disk(_)
            | Input::Admin(_)
            | Input::Clock(_)
            | Input::Resumed => Cause::Control,
        }
    }
}

/// The state that is compared after every input, because it can change twice within a tick.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Standing {
    pub(crate) role: NodeRole,
    pub(crate) leader: Option<u64>,
    pub(crate) serving: bool,
}

/// All state from which events are derived.
pub(crate) struct Observation<'a> {
    pub(crate) now: Tick,
    pub(crate) node: u64,
    pub(crate) standing: Standing,
    pub(crate) term: u64,
    /// The last entry in the log.
    pub(crate) last: Index,
    pub(crate) applied: &'a Applied,
    pub(crate) not_serving_because: Option<&'a str>,
    pub(crate) cluster_mismatch: Option<String>,
    pub(crate) identity_mismatch: Option<String>,
    pub(crate) schema_history_due: bool,
    pub(crate) source_state: SourceState,
    pub(crate) source_error: Option<String>,
    pub(crate) semi_sync: bool,
    /// The disk's state and error, as in the status.
    pub(crate) disk: (DiskState, Option<String>),
    pub(crate) corruption: Vec<CorruptionStatus>,
    /// The number of repairs since startup, and the latest one.
    pub(crate) repaired: (u64, Option<&'a CorruptionStatus>),
}

/// The state that was last reported.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Events {
    standing: Option<Standing>,
    is_caught_up: bool,
    /// Consecutive samples that found the whole log applied.
    samples: u32,
    applied: Index,
    not_serving_because: Option<String>,
    has_cluster_mismatch: bool,
    identity_mismatch: Option<String>,
    file: Option<String>,
    first_file: Option<String>,
    archive_position: Option<Scn>,
    schema_history_due: bool,
    source_state: Option<SourceState>,
    source_error: Option<String>,
    disk_state: DiskState,
    has_disk_error: bool,
    corruption: Vec<CorruptionStatus>,
    repaired: u64,
}

impl Events {
    /// Whether [`observe`](Self::observe) must be called after this input.
    #[inline]
    pub(crate) fn is_due(&self, cause: Cause, now: Tick, standing: Standing) -> bool {
        self.standing != Some(standing)
            || match cause {
                Cause::Tick => now.0.is_multiple_of(OBSERVE_TICKS),
                Cause::Traffic => false,
                Cause::Control => true,
            }
    }

    /// Emits an event for each difference from the last observation.
    pub(crate) fn observe(
        &mut self,
        cause: Cause,
        now: &Observation<'_>,
        out: &mut VecDeque<Effect>,
    ) {
        let emit = &mut |event| out.push_back(Effect::Event(event));
        self.standing(now, emit);
        self.peers(now, emit);
        self.binlog(now, emit);
        self.source(now, emit);
        self.disk(now, emit);
        // Only on ticks: a subscriber that reacts with a request must not cause another event.
        if cause == Cause::Tick && now.now.0.is_multiple_of(OBSERVE_TICKS) {
            self.progress(now, emit);
        }
    }

    fn standing(&mut self, now: &Observation<'_>, emit: &mut impl FnMut(Event)) {
        let Standing {
            role,
            leader,
            serving,
        } = now.standing;
        let before = self.standing.replace(now.standing);
        if before.is_none_or(|before| (before.role, before.leader) != (role, leader)) {
            (self.is_caught_up, self.samples) = (false, 0);
            emit(Event::RoleChanged {
                node: now.node,
                role,
                term: now.term,
                leader,
            });
        }
        if let Some(text) = new_text(&mut self.not_serving_because, now.not_serving_because) {
            emit(Event::NotServing(text));
        }
        if serving && before.is_none_or(|before| !before.serving) {
            emit(Event::Serving);
        }
    }

    fn progress(&mut self, now: &Observation<'_>, emit: &mut impl FnMut(Event)) {
        if update(&mut self.applied, now.applied.index) {
            emit(Event::Applied(self.applied));
        }
        if self.is_caught_up {
            return;
        }
        let is_at_end = now.standing.leader.is_some() && now.applied.index == now.last;
        if now.now.0.is_multiple_of(SAMPLE_TICKS) {
            self.samples = if is_at_end { self.samples + 1 } else { 0 };
        }
        if is_at_end && (now.standing.role == NodeRole::Leader || self.samples >= SAMPLES_MIN) {
            self.is_caught_up = true;
            emit(Event::CaughtUp);
        }
    }

    fn peers(&mut self, now: &Observation<'_>, emit: &mut impl FnMut(Event)) {
        if update(
            &mut self.has_cluster_mismatch,
            now.cluster_mismatch.is_some(),
        ) && let Some(text) = &now.cluster_mismatch
        {
            emit(Event::ClusterMismatch(text.clone()));
        }
        if let Some(text) = new_text(
            &mut self.identity_mismatch,
            now.identity_mismatch.as_deref(),
        ) {
            emit(Event::IdentityMismatch(text));
        }
    }

    fn binlog(&mut self, now: &Observation<'_>, emit: &mut impl FnMut(Event)) {
        let applied = now.applied;
        if let Some(name) = new_text(
            &mut self.file,
            applied.file.as_ref().map(|file| &*file.name),
        ) {
            emit(Event::FileStarted(name));
        }
        let had_files = self.first_file.is_some();
        if let Some(name) = new_text(&mut self.first_file, applied.first_file.as_deref())
            && had_files
        {
            emit(Event::Purged(name));
        }
        let archive = applied.catalog.consumers.get(ARCHIVE);
        if update(
            &mut self.archive_position,
            archive.map(|archive| archive.scn),
        ) {
            emit(Event::ArchivePosition(self.archive_position));
        }
        if update(&mut self.schema_history_due, now.schema_history_due) && now.schema_history_due {
            emit(Event::SchemaHistoryDue);
        }
    }

    fn source(&mut self, now: &Observation<'_>, emit: &mut impl FnMut(Event)) {
        if let Some(text) = new_text(&mut self.source_error, now.source_error.as_deref()) {
            emit(Event::SourceError(text));
        }
        if update(&mut self.source_state, Some(now.source_state)) {
            let catalog = &now.applied.catalog;
            let source = catalog.source.as_ref();
            emit(Event::SourceChanged {
                state: now.source_state,
                address: source.map(|source| format!("{}:{}", source.host, source.port)),
                version: catalog
                    .identity
                    .as_ref()
                    .map(|identity| identity.version.clone()),
                semi_sync: now.semi_sync,
            });
        }
    }

    fn disk(&mut self, now: &Observation<'_>, emit: &mut impl FnMut(Event)) {
        if self.corruption != now.corruption {
            let new = now
                .corruption
                .iter()
                .filter(|range| !self.corruption.contains(range));
            new.for_each(|range| emit(Event::Corrupt(Box::new(range.clone()))));
            self.corruption.clone_from(&now.corruption);
        }
        let (repairs, latest) = now.repaired;
        if update(&mut self.repaired, repairs)
            && let Some(range) = latest
        {
            emit(Event::Repaired(Box::new(range.clone())));
        }
        let (state, error) = &now.disk;
        let is_error_new = update(&mut self.has_disk_error, error.is_some());
        if update(&mut self.disk_state, *state) {
            emit(Event::DiskChanged {
                state: *state,
                error: error.clone(),
            });
        } else if let (DiskState::Ok, Some(text), true) = (state, error, is_error_new) {
            emit(Event::PurgeBlocked(text.clone()));
        }
    }
}

/// Stores `now` and returns whether it differs from the stored value.
fn update<T: PartialEq>(stored: &mut T, now: T) -> bool {
    let differs = *stored != now;
    *stored = now;
    differs
}

/// Stores `now` and returns it if it is a different text. Allocates only then.
fn new_text(stored: &mut Option<String>, now: Option<&str>) -> Option<String> {
    if stored.as_deref() == now {
        return None;
    }
    *stored = now.map(str::to_owned);
    stored.clone()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A follower of node 1 that serves and has applied its whole log.
    fn follower(applied: &Applied) -> Observation<'_> {
        Observation {
            now: Tick(0),
            node: 2,
            standing: Standing {
                role: NodeRole::Follower,
                leader: Some(1),
                serving: true,
            },
            term: 3,
            last: applied.index,
            applied,
            not_serving_because: None,
            cluster_mismatch: None,
            identity_mismatch: None,
            schema_history_due: false,
            source_state: SourceState::OnLeader,
            source_error: None,
            semi_sync: false,
            disk: (DiskState::Ok, None),
            corruption: Vec::new(),
            repaired: (0, None),
        }
    }

    fn observe(events: &mut Events, cause: Cause, now: &Observation<'_>) -> Vec<Event> {
        let mut out = VecDeque::new();
        events.observe(cause, now, &mut out);
        let event = |effect| match effect {
            Effect::Event(event) => event,
            other => panic!("{other:?}"),
        };
        out.into_iter().map(event).collect()
    }

    fn started(now: &Observation<'_>) -> Events {
        let mut events = Events::default();
        observe(&mut events, Cause::Control, now);
        events
    }

    #[test]
    fn each_condition_is_reported_once() {
        let applied = Applied::default();
        let mut events = started(&follower(&applied));
        let range = CorruptionStatus {
            segment: 1,
            offset: 0,
            what: "bad checksum".to_owned(),
            first: 4,
            last: 4,
            gtids: Default::default(),
            lost: false,
        };
        let text = || "text".to_owned();
        let now = Observation {
            cluster_mismatch: Some(text()),
            identity_mismatch: Some(text()),
            schema_history_due: true,
            source_error: Some(text()),
            disk: (DiskState::Ok, Some(text())),
            corruption: vec![range.clone()],
            repaired: (1, Some(&range)),
            ..follower(&applied)
        };
        let expected = [
            Event::ClusterMismatch(text()),
            Event::IdentityMismatch(text()),
            Event::SchemaHistoryDue,
            Event::SourceError(text()),
            Event::Corrupt(Box::new(range.clone())),
            Event::Repaired(Box::new(range.clone())),
            Event::PurgeBlocked(text()),
        ];
        assert_eq!(observe(&mut events, Cause::Control, &now), expected);
        assert_eq!(observe(&mut events, Cause::Control, &now), []);
    }

    #[test]
    fn first_file_of_a_store_is_not_a_purge() {
        let mut applied = Applied::default();
        let mut events = started(&follower(&applied));
        applied.first_file = Some("binlog.000001".to_owned());
        assert_eq!(
            observe(&mut events, Cause::Control, &follower(&applied)),
            []
        );
        applied.first_file = Some("binlog.000003".to_owned());
        let purged = Event::Purged("binlog.000003".to_owned());
        assert_eq!(
            observe(&mut events, Cause::Control, &follower(&applied)),
            [purged]
        );
    }

    #[test]
    fn follower_is_caught_up_after_consecutive_samples() {
        let applied = Applied::default();
        let mut events = started(&follower(&applied));
        let lags = [0, 0, 0, 1, 0, 0, 0, 0, 0].into_iter().zip(1..);
        let caught_up = lags.filter(|(lag, sample)| {
            let now = Observation {
                now: Tick(sample * SAMPLE_TICKS),
                last: Index(*lag),
                ..follower(&applied)
            };
            observe(&mut events, Cause::Tick, &now) == [Event::CaughtUp]
        });
        assert_eq!(caught_up.map(|(_, sample)| sample).collect::<Vec<_>>(), [8]);
    }

    #[test]
    fn traffic_is_observed_only_if_the_standing_changes() {
        let applied = Applied::default();
        let now = follower(&applied);
        let events = started(&now);
        assert!(!events.is_due(Cause::Traffic, Tick(0), now.standing));
        let stale = Standing {
            serving: false,
            ..now.standing
        };
        assert!(events.is_due(Cause::Traffic, Tick(0), stale));
    }
}
