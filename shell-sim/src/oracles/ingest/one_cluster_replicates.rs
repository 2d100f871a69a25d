//! Checks the lease on the source (docs/internals/ingest.md). Of two clusters with one server UUID,
//! only one keeps replicating. A cluster stands down only for a rival, never for its own former
//! leader, and serves no replicas afterwards.

use crate::oracles::{Violation, number};

/// A challenger gives up after ten attempts of a second each.
const CONTEST_US_MAX: u64 = 13_000_000;

/// What the two clusters have done on the source.
#[derive(Debug, Default)]
pub struct Contest {
    /// When a rival that may win last held the lease.
    rival_held_us: Option<u64>,
    /// The connection that streams beside the rival's, and since when.
    overlap: Option<((usize, u64), u64)>,
}

impl Contest {
    /// Records that the lease is held by a rival that does not have to yield it.
    pub fn rival_holds(&mut self, now_us: u64) {
        self.rival_held_us = Some(now_us);
    }

    /// Checks a node that is told of a rival. It has been asking for the lease since `since_us`.
    pub fn rival_reported(&self, node: usize, since_us: u64) -> Result<(), Violation> {
        match self.rival_held_us.is_some_and(|us| us >= since_us) {
            true => Ok(()),
            false => wrong(node, "found a rival, but none has held the lease"),
        }
    }

    /// Checks the node and epoch of the connection, if any, that replicates while the rival does.
    pub fn both_replicate(
        &mut self,
        now_us: u64,
        link: Option<(usize, u64)>,
    ) -> Result<(), Violation> {
        let before = self.overlap.filter(|(known, _)| Some(*known) == link);
        self.overlap = before.or(link.map(|link| (link, now_us)));
        match self.overlap {
            Some(((node, _), since_us)) if since_us + CONTEST_US_MAX < now_us => {
                wrong(node, "and another cluster both keep replicating")
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Checks a node that has applied the decision to stand down.
    pub fn stood_down(&self, node: usize, serves: bool) -> Result<(), Violation> {
        match (self.rival_held_us, serves) {
            (None, _) => wrong(node, "stood down without a rival"),
            (Some(_), true) => wrong(node, "serves although its cluster stood down"),
            (Some(_), false) => Ok(()),
        }
    }
}

fn wrong(node: usize, what: &str) -> Result<(), Violation> {
    let text = format!("node {} {what}", number(node));
    Err(Violation::new("one_cluster_replicates", text))
}
