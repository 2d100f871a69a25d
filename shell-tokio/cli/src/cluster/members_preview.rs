//! Describes the effect of removing members, before it is confirmed.

use std::fmt::Write as _;

use anyhow::{Context as _, Result, anyhow, bail};
use kingbus_api::states::MemberRole;
use kingbus_api::status::Status;

/// Describes a change that removes the nodes `removed` and makes the nodes `promoted` voters. Fails if
/// the leader would refuse it.
pub(crate) fn removal(status: &Status, removed: &[u64], promoted: &[u64]) -> Result<String> {
    let mut text = String::new();
    for id in removed {
        let member = status.members.iter().find(|member| member.node == *id);
        let member =
            member.with_context(|| format!("node {id} is not a member: see `kingbus members`"))?;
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
        if !replicas.is_empty() && !status.is_unreachable(*id) {
            let _ = write!(
                text,
                " Its replicas are disconnected: {}.",
                replicas.join(", ")
            );
        }
        text.push('\n');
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
    match up.checked_sub(voters.len() / 2 + 1) {
        None => Err(anyhow!(
            "this would lose quorum. {state}. Start or remove the unreachable ones first"
        )),
        Some(0) => Ok(format!("{text}{state}. One more failure loses quorum.\n")),
        Some(spare) => Ok(format!(
            "{text}{state}. Further failures tolerated: {spare}.\n"
        )),
    }
}
