//! The milestones of a run, from which the oracles compute their deadlines.

use std::collections::BTreeMap;

use crate::models::network::Ends;

/// When the notable things in a run last happened, in any stream.
#[derive(Default)]
pub struct Timeline {
    /// A node received new transactions.
    pub advanced_us: u64,
    /// A fault started.
    pub struck_us: u64,
    /// Whether a fault has struck something that the streams share.
    pub has_shared_fault: bool,
    /// A fault started or ended, or a node started or stopped.
    pub disturbed_us: u64,
    /// Until this time, a node's reports may not reach the leader or may be ignored.
    pub unreliable_us: u64,
    /// The same for causes that affect all links.
    all_links_unreliable_us: u64,
    /// The same for each link between two machines.
    link_unreliable_us: BTreeMap<Ends, u64>,
    /// All faults ended. The convergence deadline runs from here.
    pub healed_us: Option<u64>,
    /// Nothing has been pending since this time.
    pub converged_us: Option<u64>,
}

impl Timeline {
    pub fn mark_unreliable(&mut self, until_us: u64) {
        self.unreliable_us = self.unreliable_us.max(until_us);
        self.all_links_unreliable_us = self.all_links_unreliable_us.max(until_us);
    }

    /// Marks both directions, because a follower reports only when it answers.
    pub fn mark_link_unreliable(&mut self, (from, to): Ends, until_us: u64) {
        self.unreliable_us = self.unreliable_us.max(until_us);
        for ends in [(from, to), (to, from)] {
            let known_us = self.link_unreliable_us.entry(ends).or_default();
            *known_us = until_us.max(*known_us);
        }
    }

    pub fn is_link_reliable(&self, ends: Ends, since_us: u64) -> bool {
        self.all_links_unreliable_us < since_us
            && self.link_unreliable_us.get(&ends) < Some(&since_us)
    }

    pub fn is_healed(&self) -> bool {
        self.healed_us.is_some()
    }
}
