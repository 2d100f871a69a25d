//! Checks that a stream without faults or changes of its own has no election and no stall, whatever
//! happens to the other streams (docs/internals/streams.md).

use kingbus_base::types::NodeId;

use crate::engine::node_id;
use crate::models::source::Source;
use crate::oracles::{Verdict, Violation};

/// A healthy stream acknowledges a commit within this time, even across a leadership transfer.
const STALL_US_MAX: u64 = 1_300_000;

pub(crate) struct Isolation {
    /// The latest term and its leader.
    leader: Option<(u64, usize)>,
    offered_to: Option<NodeId>,
    /// How many transactions were acknowledged at the last check, and whether that has ever grown.
    acknowledged: Option<usize>,
    has_begun: bool,
    progress_us: u64,
}

impl Isolation {
    pub(crate) fn new(now_us: u64) -> Isolation {
        Isolation {
            leader: None,
            offered_to: None,
            acknowledged: None,
            has_begun: false,
            progress_us: now_us,
        }
    }

    /// Records that the balancer moves the leadership.
    pub(crate) fn offered(&mut self, to: NodeId) {
        self.offered_to = Some(to);
    }

    pub(crate) fn check(
        &mut self,
        now_us: u64,
        leader: Option<(u64, usize)>,
        source: &Source,
    ) -> Verdict {
        let before = std::mem::replace(&mut self.leader, leader);
        if before.is_some()
            && before != leader
            && self.offered_to.take() != leader.map(|(_, node)| node_id(node))
        {
            return wrong("has an election");
        }
        let acknowledged = source.semi_sync.acknowledged;
        let has_advanced = self
            .acknowledged
            .replace(acknowledged)
            .is_some_and(|before| before < acknowledged);
        self.has_begun |= has_advanced;
        if has_advanced || !self.has_begun || acknowledged == source.transactions().len() {
            self.progress_us = now_us;
        }
        if self.progress_us + STALL_US_MAX < now_us {
            return wrong("has stalled");
        }
        Ok(())
    }
}

fn wrong(what: &str) -> Verdict {
    Err(Violation::new(
        "streams_are_isolated",
        format!("it is healthy, and {what}"),
    ))
}
