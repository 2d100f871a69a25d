//! The milestones of a run, from which the oracles compute their deadlines.

use std::collections::BTreeMap;

use kingbus_node::config::CONTACT_LOST_MS;

use super::watch::WATCH_US;
use crate::models::network::Ends;

/// A leader must remember a member's reports through an interruption of this length. The rest of its timeout
/// covers heartbeats, clock drift and the interval between polls.
const TOLERATED_US: u64 = CONTACT_LOST_MS * 1_000 * 6 / 10;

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
    interruptions: BTreeMap<Ends, Interruption>,
    /// All faults ended. The convergence deadline runs from here.
    pub healed_us: Option<u64>,
    /// Nothing has been pending since this time.
    pub converged_us: Option<u64>,
}

/// The latest period in which a link was cut, or one of its ends was paused.
#[derive(Clone, Copy, Default)]
struct Interruption {
    start_us: u64,
    end_us: u64,
    previous_end_us: u64,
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

    /// Must be called at every poll while the interruption lasts.
    pub fn mark_interrupted(&mut self, (from, to): Ends, now_us: u64) {
        for ends in [(from, to), (to, from)] {
            let last = self.interruptions.entry(ends).or_default();
            if last.end_us + WATCH_US < now_us {
                last.previous_end_us = last.end_us;
                last.start_us = now_us;
            }
            last.end_us = now_us;
        }
    }

    /// Returns the start of an uninterrupted window as long as `since_us..now_us`: that window itself, or the
    /// one before a short interruption.
    pub fn uninterrupted_window(&self, ends: Ends, since_us: u64, now_us: u64) -> Option<u64> {
        let last = self.interruptions.get(&ends).copied().unwrap_or_default();
        if last.end_us < since_us {
            return Some(since_us);
        }
        let start_us = last.start_us.checked_sub(now_us - since_us + 1)?;
        let is_short = last.end_us - last.start_us <= TOLERATED_US;
        (is_short && last.previous_end_us < start_us).then_some(start_us)
    }

    pub fn is_link_reliable(&self, ends: Ends, since_us: u64) -> bool {
        self.all_links_unreliable_us < since_us
            && self.link_unreliable_us.get(&ends) < Some(&since_us)
    }

    pub fn is_healed(&self) -> bool {
        self.healed_us.is_some()
    }
}
