//! Answers the plan's questions about the servers. Nothing here starts a task or changes an intent.

use kingbus_api::failover::Fence;
use kingbus_base::types::Tick;
use kingbus_binlog::gtid::GtidSet;
use kingbus_log::state::failover_state::Server;
use kingbus_log::state::intents::Operation;
use kingbus_mysql::{Observation, Privilege};
use serde::Serialize;

use crate::servers::Reach;
use crate::topology::Topology;
use crate::view::View;

/// An observation of another server is trusted for this long when the source is made writable.
const RECENT_MS: u64 = 1_000;

/// A step waits this long for a former source to become read-only before it relies on semi-sync alone.
const EVICTION_MS_MAX: u64 = 4_000;

/// A target is near if it applies within this time what the source had. The limit grows while the
/// switchover waits, so that a replica with a steady lag is accepted in the end.
const NEAR_MS: u64 = 250;

/// How a server could acknowledge writes beside a new source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WriteRisk {
    None,
    /// Only another observation can tell.
    Unknown,
    /// It is read-only, unless a change that kingbus has started is still running.
    LateChange,
    /// It needs a complete fence.
    Unfenced,
}

pub(crate) fn write_risk(topology: Topology<'_>, server: &Server, step_ms: u64) -> WriteRisk {
    let view = topology.view;
    let fence = view.intents.demoted(server).map(|demoted| demoted.fence);
    let Some(watch) = topology.servers.get(server) else {
        return WriteRisk::Unknown;
    };
    // A server that an operator is working on has no applications, unless they never had to leave it.
    let is_out_of_service = !topology.may_change(server);
    if is_out_of_service && !topology.awaits_fence(server) {
        return WriteRisk::None;
    }
    let Some(seen) = watch.current() else {
        return match watch.reach {
            Reach::Answered(_) if fence == Some(Fence::None) => WriteRisk::Unknown,
            // A former source has whatever fence its operation established.
            Reach::Answered(_) | Reach::Silent(_) => WriteRisk::None,
            Reach::Unknown | Reach::Observed => WriteRisk::Unknown,
        };
    };
    if seen.group.is_some() || is_out_of_service && !seen.is_writable() {
        return WriteRisk::None;
    }
    let can_evict =
        seen.can_go_offline() && seen.has(Privilege::Process) && watch.stalled_since().is_none();
    let tries_to_fence = seen.is_writable() && can_evict && step_ms < EVICTION_MS_MAX;
    let risk = match fence {
        Some(Fence::SemiSync) if seen.semi_sync_gap(0).is_none() && !tries_to_fence => {
            WriteRisk::None
        }
        Some(Fence::ReadOnly) | None if !seen.is_writable() => WriteRisk::LateChange,
        Some(_) | None => return WriteRisk::Unfenced,
    };
    // While a visit hangs, the server is as good as silent.
    let is_recent = view.ms_since(watch.finished_at) <= RECENT_MS || watch.running.is_some();
    if is_recent { risk } else { WriteRisk::Unknown }
}

/// What the target of a switchover needs before writes stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetNeed {
    /// It is a former source that has restarted writable.
    Fence,
    Rotation,
    Channel,
    Nothing,
}

pub(crate) fn target_need(
    topology: Topology<'_>,
    operation: &Operation,
    seen: &Observation,
    has_rotated: bool,
) -> TargetNeed {
    let was_promoted = topology.was_promoted(&operation.to, seen);
    let has_returned =
        topology.view.intents.demoted(&operation.to).is_some() && seen.group.is_none();
    if has_returned && seen.is_writable() && !was_promoted {
        return TargetNeed::Fence;
    }
    if !operation.promotes {
        return TargetNeed::Nothing;
    }
    if seen.has(Privilege::Reload) && !has_rotated {
        return TargetNeed::Rotation;
    }
    // A target that has everything needs no channel, unless the source is about to commit more.
    let source = topology.source_watch().and_then(|watch| watch.current());
    let will_lag = source.is_some_and(|source| source.is_writable())
        || !seen.executed.contains_set(&latest_gtids(topology));
    if will_lag && !was_promoted {
        TargetNeed::Channel
    } else {
        TargetNeed::Nothing
    }
}

/// Whether a planned switchover still has to learn if its target has the source's tables.
pub(crate) fn awaits_tables(topology: Topology<'_>, operation: &Operation) -> bool {
    let is_planned =
        operation.promotes && !operation.force && topology.view.intents.promotion.is_none();
    is_planned && topology.is_comparing_tables(&operation.to)
}

/// Returns all that the source is known to have committed.
pub(crate) fn latest_gtids(topology: Topology<'_>) -> GtidSet {
    let mut latest = topology.view.applied.executed.clone();
    if let Some(source) = topology.source_watch().and_then(|watch| watch.current()) {
        latest.union(&source.executed);
    }
    latest
}

/// Measures how closely the target of a switchover follows the source.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Pace {
    /// What the target has to reach next, and when that was the latest state.
    mark: Option<(GtidSet, Tick)>,
    /// When the target last reached a mark quickly.
    near_at: Option<Tick>,
}

impl Pace {
    pub(crate) fn record(
        &mut self,
        view: &View<'_>,
        executed: &GtidSet,
        latest: GtidSet,
        step_ms: u64,
    ) {
        let (mark, at) = self.mark.get_or_insert_with(|| (latest.clone(), view.now));
        if executed.contains_set(mark) && view.applied.executed.contains_set(mark) {
            self.near_at = (view.ms_since(*at) <= near_ms(step_ms)).then_some(view.now);
            self.mark = Some((latest, view.now));
        }
    }

    /// Whether the target would apply the rest in a moment.
    pub(crate) fn is_near(&self, view: &View<'_>, step_ms: u64) -> bool {
        self.near_at
            .is_some_and(|at| view.ms_since(at) <= near_ms(step_ms))
    }
}

fn near_ms(step_ms: u64) -> u64 {
    NEAR_MS + step_ms / 20
}
