//! Describes the effect of removing, demoting or draining members beforehand.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_admin_api::cluster::{Change, NodeStatus};
use kingbus_admin_api::endpoints;
use kingbus_api::alert::Severity;
use kingbus_api::states::MemberRole;
use kingbus_api::streams::{DEFAULT, Overview, StreamOverview, StreamState};
use kingbus_base::types::NodeId;
use kingbus_log::members::configured;

use super::leader::TRANSFER_STALL;
use crate::client::Client;
use crate::status::fetch_status;

/// Maximum number of streams that are named for a node.
const NAMES_MAX: usize = 10;

/// Describes a change that removes the nodes `removed` and makes the nodes `promoted` voters. Fails if
/// the leader would refuse it.
pub(crate) fn removal(client: &Client, removed: &[u64], promoted: &[u64]) -> Result<String> {
    let now = fetch_status(client)?;
    let text = describe(&now, removed, promoted)?;
    if now.overview.is_none() {
        return Ok(text);
    }
    let changes = removed.iter().copied().map(Change::Remove).collect();
    client.call(&endpoints::CHECK_MEMBERS.body(&changes))?;
    Ok(text)
}

/// Like [`removal`], for a node that is drained first if it is running.
pub(crate) fn replacement(client: &Client, old: u64, promoted: &[u64]) -> Result<String> {
    let now = fetch_status(client)?;
    if now.status.is_unreachable(old) {
        return removal(client, &[old], promoted);
    }
    describe(&now, &[old], promoted)
}

/// Fails if one of these nodes is not a member, or if the other voters would have no quorum.
pub(crate) fn check_demotion(client: &Client, demoted: &[u64]) -> Result<()> {
    describe(&fetch_status(client)?, demoted, &[]).map(drop)
}

/// Describes the stall of moving the streams off a node.
pub(crate) fn drain_stall(client: &Client, id: u64) -> Result<Option<String>> {
    let members = fetch_status(client)?.status.members;
    if !members
        .iter()
        .any(|member| configured(NodeId(member.node)).0 == id)
    {
        bail!("node {id} is not a member; see `kingbus members`");
    }
    Ok(Some(format!(
        "The streams that node {id} leads get new leaders. {TRANSFER_STALL}"
    )))
}

fn describe(now: &NodeStatus, removed: &[u64], promoted: &[u64]) -> Result<String> {
    let status = &now.status;
    let mut text = String::new();
    for id in removed {
        let member = status.members.iter().find(|member| member.node == *id);
        let member =
            member.with_context(|| format!("node {id} is not a member; see `kingbus members`"))?;
        let role = if status.leader == Some(*id) {
            "leader"
        } else {
            member.role.as_str()
        };
        let _ = write!(text, "Removes node {id} ({role}, {}).", member.address);
        let reports = status.nodes.iter().filter(|node| node.node == *id);
        let replicas = reports
            .flat_map(|node| &node.report)
            .flat_map(|report| &report.replicas);
        let replicas: Vec<&str> = replicas.map(|replica| replica.client.as_str()).collect();
        if status.is_unreachable(*id) {
            text += " It is unreachable.";
        } else if !replicas.is_empty() {
            let _ = write!(
                text,
                " Its replicas are disconnected: {}.",
                replicas.join(", ")
            );
        }
        text.push('\n');
        if let Some(all) = &now.overview {
            text += &streams_on(all, configured(NodeId(*id)).0);
        }
    }
    let voters = status
        .members
        .iter()
        .filter(|member| member.role == MemberRole::Voter);
    let mut voters: Vec<u64> = voters
        .map(|member| member.node)
        .chain(promoted.iter().copied())
        .collect();
    voters.retain(|id| !removed.contains(id));
    voters.sort_unstable();
    voters.dedup();
    if voters.is_empty() {
        bail!("this would remove the last voter. Add another one first");
    }
    let up = voters
        .iter()
        .filter(|id| !status.is_unreachable(**id))
        .count();
    let ids: Vec<String> = voters.iter().map(u64::to_string).collect();
    let state = format!(
        "Voters afterwards: {}, with {up} of {} up",
        ids.join(", "),
        voters.len()
    );
    let leaderless = Vec::from_iter(now.overview.iter().flat_map(without_quorum));
    match up.checked_sub(voters.len() / 2 + 1) {
        None => Err(anyhow!(
            "this would lose quorum. {state}. Start or remove the unreachable ones first"
        )),
        // The margin of the default stream would be misleading.
        Some(_) if !leaderless.is_empty() => Ok(format!(
            "{text}{state}.\nStreams without quorum: {}. A removed node cannot help them regain it, so start \
             their nodes first if you can, and keep its data directory.\n",
            names(&leaderless)
        )),
        Some(0) => Ok(format!("{text}{state}. One more failure loses quorum.\n")),
        Some(spare) => Ok(format!(
            "{text}{state}. Further failures tolerated: {spare}.\n"
        )),
    }
}

/// Returns the streams without a leader, except those that are only starting or changing it.
pub(super) fn without_quorum(all: &Overview) -> Vec<&StreamOverview> {
    let is_any_down = all.nodes.iter().any(|node| !node.reachable);
    all.streams
        .iter()
        .filter(|stream| stream.leader.is_none() && stream.state != StreamState::Creating)
        .filter(|stream| is_any_down || stream.severity == Some(Severity::Critical))
        .collect()
}

fn streams_on(all: &Overview, id: u64) -> String {
    let streams = all
        .streams
        .iter()
        .filter(|stream| stream.name != DEFAULT && stream.nodes.contains(&id));
    let streams = Vec::from_iter(streams);
    if streams.is_empty() {
        return String::new();
    }
    let mut text = format!(
        "Streams that need a new copy on another node: {}.\n",
        names(&streams)
    );
    let node = all.nodes.iter().find(|node| node.node == id);
    if let Some(count @ 1..) = node.and_then(|node| node.replicas) {
        text += &format!(
            "Readers that are disconnected: {count}. See `kingbus replicas --all-streams`.\n"
        );
    }
    text
}

pub(super) fn names(streams: &[&StreamOverview]) -> String {
    let mut names: Vec<_> = streams.iter().map(|stream| stream.name.clone()).collect();
    if names.len() > NAMES_MAX {
        let more = names.split_off(NAMES_MAX).len();
        names.push(format!("and {more} more"));
    }
    names.join(", ")
}
