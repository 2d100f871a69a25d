//! Promise 7: checks that a node does no disk I/O and its queues are empty once the cluster has
//! converged and all timeouts have expired. Anything left over would accumulate.

use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_log::Job;
use kingbus_node::bounds::Bound;
use kingbus_node::io::DiskEffect;

use crate::oracles::{Violation, number};

/// The bounds that stay in use as long as a node has a log, members and clients. All other bounds
/// cover work in progress.
const KEPT: [&str; 10] = [
    "applied entries in memory",
    "terms",
    "reports of members",
    "members whose distance is known",
    "followers whose appends are tracked",
    "watched MySQL servers",
    "known replicas",
    "dumps",
    "header bytes of a dump",
    "bytes on their way to a replica",
];

/// Checks a disk request from an idle node. Only the scrub and retention limits justify one.
pub fn uses_no_disk(node: usize, effect: &DiskEffect, has_limits: bool) -> Result<(), Violation> {
    let scrubs = matches!(effect, DiskEffect::Job(given)
        if matches!(given.0, Job::Check(..) | Job::Note(_)));
    match has_limits || scrubs {
        true => Ok(()),
        false => wrong(format!(
            "node {} requests {:.200}",
            number(node),
            format!("{effect:?}")
        )),
    }
}

/// Checks the minimum usage of an idle node's queues and buffers.
pub fn holds_nothing(node: usize, least: &[Bound]) -> Result<(), Violation> {
    match least
        .iter()
        .find(|bound| bound.used > 0 && !KEPT.contains(&bound.name))
    {
        Some(Bound { name, used, .. }) => {
            wrong(format!("node {} holds {used} {name}", number(node)))
        }
        None => Ok(()),
    }
}

/// Checks an idle node's status. The commit index in its log, `committed`, must cover its last
/// entries, which distinguishes them from a torn tail. Replicas that are caught up must not block a
/// purge.
pub fn has_settled(status: &Status, committed: Option<Index>) -> Result<(), Violation> {
    if let Some(committed) = committed.filter(|committed| committed.0 < status.applied) {
        return wrong(format!(
            "the log of node {} is committed up to {committed}",
            status.node
        ));
    }
    match &status.disk.error {
        Some(text) if text.contains("still reading it") => {
            wrong(format!("node {}: {text}", status.node))
        }
        Some(_) | None => Ok(()),
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("an_idle_node_does_no_work", text))
}
