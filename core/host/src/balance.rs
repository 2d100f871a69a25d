//! Spreads leadership. A node offers one stream at a time to a voter that leads at least two fewer.

use std::collections::BTreeMap;

use kingbus_base::backoff::Backoff;
use kingbus_base::types::{NodeId, StreamId};
use kingbus_log::members::configured;

use crate::view::View;

/// A node gives and takes leadership only once it has been reachable for this long.
const WARM_UP_MS: u64 = 5_000;

/// The previous transfer is in everybody's reports by then.
const PAUSE_MS: u64 = 1_000;

/// The delay before a stream is offered again doubles between these limits. Leadership may have
/// stayed or come back for a reason, such as the distance to the source.
const BACKOFF: Backoff = Backoff::new(10_000, 3_600_000);

#[derive(Debug, Default)]
pub(crate) struct Balancer {
    offered_ms: u64,
    /// When each stream may be offered again, and the delay that led to that time.
    backoff: BTreeMap<StreamId, (u64, u64)>,
}

impl Balancer {
    /// Returns a stream that this node leads, and the member to offer it to.
    pub(crate) fn next(&mut self, view: &View) -> Option<(StreamId, NodeId)> {
        let (now_ms, registry) = (view.now_ms, view.registry());
        if now_ms < self.offered_ms + PAUSE_MS {
            return None;
        }
        self.backoff
            .retain(|_, (due_ms, _)| now_ms < *due_ms + BACKOFF.ms_max());
        let counts = view.leader_counts();
        let count = |node| counts.get(&node).copied().unwrap_or(0);
        let can_take = |id, node| {
            count(node) + 2 <= count(view.node)
                && !registry.drained.contains(&node)
                && view.recent(node).is_some_and(|last| {
                    last.since_ms + WARM_UP_MS <= now_ms && last.report.copies.contains_key(id)
                })
        };
        let due_ms = |id| self.backoff.get(&id).map_or(0, |(due_ms, _)| *due_ms);
        let own = registry.streams.iter().filter(|(id, stream)| {
            stream.is_in_place() && due_ms(**id) <= now_ms && view.leader(**id) == Some(view.node)
        });
        let offers = own.flat_map(|(id, stream)| {
            let voters = stream.placement.voters.keys();
            voters
                .filter(|to| can_take(id, configured(**to)))
                .map(|to| (*id, *to))
        });
        let (id, to) = offers.min_by_key(|(id, to)| (count(configured(*to)), due_ms(*id)))?;
        let (due_ms, delay_ms) = self.backoff.entry(id).or_default();
        *delay_ms = BACKOFF.next_ms(*delay_ms);
        (*due_ms, self.offered_ms) = (now_ms + *delay_ms, now_ms);
        Some((id, to))
    }
}
