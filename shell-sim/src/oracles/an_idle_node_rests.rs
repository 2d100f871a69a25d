//! When everything is everywhere and all time-outs have passed, a node leaves its disk alone and holds
//! nothing. Promise 7 needs that: what stays behind adds up.

use kingbus_core::api::status::Status;
use kingbus_core::base::types::Index;
use kingbus_core::log::Chore;
use kingbus_core::node::bounds::Bound;
use kingbus_core::node::port::DiskEffect;

use super::{Violation, number};

/// What a node keeps for as long as it has a log, members and clients. Other bounds are of work under way.
const KEPT: [&str; 8] = [
    "applied entries in memory",
    "terms",
    "reports of members",
    "members whose distance is known",
    "candidates and what they were told",
    "dumps",
    "header bytes of a dump",
    "bytes on their way to a replica",
];

/// An idle node wants something of its disk. Only the scrub and limits of retention are reasons for that.
pub fn uses_no_disk(node: usize, effect: &DiskEffect, has_limits: bool) -> Result<(), Violation> {
    let scrubs = matches!(effect, DiskEffect::Chore(given)
        if matches!(given.0, Chore::Check(..) | Chore::Note(_)));
    match has_limits || scrubs {
        true => Ok(()),
        false => wrong(format!(
            "node {} wants {:.200}",
            number(node),
            format!("{effect:?}")
        )),
    }
}

/// The least that an idle node's queues and buffers held.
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

/// An idle node says how it is, and has written that so much is `committed`. That tells its last entries from
/// a torn tail. Replicas that have everything keep no binlog from being purged.
pub fn has_settled(status: &Status, committed: Option<Index>) -> Result<(), Violation> {
    if let Some(committed) = committed.filter(|committed| committed.0 < status.applied) {
        return wrong(format!(
            "the log of node {} is committed up to {committed}",
            status.node
        ));
    }
    match &status.disk.error {
        Some(text) if text.contains("still reads it") => {
            wrong(format!("node {}: {text}", status.node))
        }
        Some(_) | None => Ok(()),
    }
}

fn wrong(text: String) -> Result<(), Violation> {
    Err(Violation::new("an_idle_node_rests", text))
}
