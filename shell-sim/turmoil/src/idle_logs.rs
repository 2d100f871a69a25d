//! Checks that no Raft log grows once the cluster has converged and the sources are quiet.

use super::world::World;

/// All logs must be idle for one such period. It is longer than a sink waits for its lease.
const PERIOD_MS: u64 = 5_000;

/// The earlier periods are for work that ends, such as balancing the leaders.
const PERIODS_MAX: u64 = 4;

/// A sink needs its lease for each retry, and renews it at most once a second.
const SINK_ENTRIES_MAX: u64 = PERIOD_MS / 1_000 + 1;

/// More entries than this fail the run at once, because a busy loop is slow to simulate.
const BURST_ENTRIES_MAX: u64 = 100;

pub(crate) struct IdleLogs {
    converged_ms: u64,
    /// Each stream's last index at the start of the period.
    before: Vec<u64>,
}

impl IdleLogs {
    pub(crate) fn new(streams: &[World], converged_ms: u64) -> IdleLogs {
        IdleLogs {
            converged_ms,
            before: streams.iter().map(last_index).collect(),
        }
    }

    /// Returns whether an idle period has just ended. To be called every millisecond.
    pub(crate) fn check(&mut self, streams: &[World], now_ms: u64) -> bool {
        let elapsed_ms = now_ms - self.converged_ms;
        let mut logs = streams.iter().zip(&self.before);
        let is_burst = logs.any(|(stream, before)| last_index(stream) > before + BURST_ENTRIES_MAX);
        let is_last_period = is_burst || elapsed_ms >= PERIODS_MAX * PERIOD_MS;
        if !is_burst && !elapsed_ms.is_multiple_of(PERIOD_MS) {
            return false;
        }
        let mut is_idle = true;
        for (stream, before) in streams.iter().zip(&mut self.before) {
            let entries = last_index(stream).saturating_sub(*before);
            *before += entries;
            let state = &mut *stream.state();
            let statuses = state
                .placement
                .nodes
                .iter()
                .flat_map(|node| &state.nodes[node - 1]);
            let mut sinks = statuses.flat_map(|status| &status.sinks);
            let sink_error = sinks.find_map(|sink| sink.report.error.as_ref());
            let entries_max = sink_error.map_or(0, |_| SINK_ENTRIES_MAX);
            let text = format!("{entries} entries in an idle period, sink error: {sink_error:?}");
            is_idle &= entries <= entries_max;
            if entries > entries_max && is_last_period {
                state.fail("an_idle_log_does_not_grow", text);
            } else {
                state.note(text);
            }
        }
        is_idle
    }
}

fn last_index(stream: &World) -> u64 {
    let state = stream.state();
    let indexes = state.nodes.iter().flatten().map(|status| status.last);
    indexes.max().unwrap_or(0)
}
