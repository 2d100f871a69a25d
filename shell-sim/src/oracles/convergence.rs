//! Checks that the cluster has converged after all faults have healed.

use kingbus_base::types::NodeId;
use kingbus_base::version::Version;
use kingbus_binlog::gtid::GtidSet;

use super::OneHistory;
use crate::models::operator::PendingMemberChanges;
use crate::models::replica::Replica;
use crate::models::source::{Source, Sources};
use crate::oracles::{Oracles, members_text};

/// The last status that a node reported.
#[derive(Clone, Copy)]
pub struct NodeReport<'a> {
    pub id: NodeId,
    /// Its executed GTID set.
    pub executed: &'a GtidSet,
    /// Its last applied entry.
    pub applied: u64,
    /// The server version and checksum algorithm that it reports to replicas.
    pub greeting: &'a Option<(String, String)>,
    /// Its disk was wiped and it no longer participates.
    pub given_up: bool,
    /// The cluster version.
    pub cluster_version: u8,
    /// Its active alerts.
    pub alerts: &'a [String],
}

/// Describes what the cluster has yet to store or acknowledge.
pub fn source_lag(sources: &Sources, oracles: &Oracles) -> Option<String> {
    if !oracles.has_applied_the_acknowledged() {
        return Some("an acknowledged transaction is missing from every node".to_owned());
    }
    let source = sources.primary();
    let history = &oracles.history;
    let missing = source.executed().minus(history.executed());
    if !missing.is_empty() {
        return Some(format!("{missing} of the source is not committed"));
    }
    let (all, semi_sync) = (source.transactions().len(), &source.semi_sync);
    if semi_sync.is_there() && semi_sync.acknowledged < all {
        let acknowledged = semi_sync.acknowledged;
        let text = format!("{acknowledged} of {all} transactions are acknowledged");
        return Some(text);
    }
    None
}

pub fn membership_lag(oracles: &Oracles, member_changes: &PendingMemberChanges) -> Option<String> {
    let members = oracles.members.last();
    if !member_changes.is_empty() || members.is_joint() || members.future_voters().next().is_some()
    {
        return Some(format!(
            "a membership change is in progress: {}",
            members_text(members)
        ));
    }
    None
}

/// Describes a member that differs from the others, or has an alert. `nodes` may include non-members.
/// If the source is gone for good, the nodes only have to agree on its version.
pub fn node_lag<'a>(
    source: Option<&Source>,
    oracles: &Oracles,
    nodes: impl Iterator<Item = NodeReport<'a>>,
) -> Option<String> {
    let members = oracles.members.last();
    let history = &oracles.history;

    let mut applied = Vec::new();
    let nodes: Vec<NodeReport<'a>> = nodes.collect();
    let greeting = match source.map(Source::version_and_checksum) {
        Some((version, checksum)) => Some((version, checksum.to_owned())),
        None => nodes
            .iter()
            .find(|report| members.is_voter(report.id))?
            .greeting
            .clone(),
    };
    // A wiped node reports nothing, so the others must assume that it may run an older binary.
    let all_are_there = !nodes.iter().any(|report| report.given_up);
    for report in nodes {
        let id = report.id;
        if members.get(id).is_none() || report.given_up {
            continue;
        }
        if report.executed != history.executed() {
            return Some(format!("node {id} has {}", report.executed));
        }
        if *report.greeting != greeting {
            let report = report.greeting;
            return Some(format!(
                "node {id} reports {report:?}, expected {greeting:?}"
            ));
        }
        if all_are_there && report.cluster_version != Version::LAST.0 {
            return Some(format!(
                "node {id} is at cluster version {}",
                report.cluster_version
            ));
        }
        if all_are_there && !report.alerts.is_empty() {
            return Some(format!(
                "node {id} has alerts: {}",
                report.alerts.join("; ")
            ));
        }
        applied.push(report.applied);
    }
    let differ = applied.windows(2).any(|pair| pair[0] != pair[1]);
    differ.then(|| format!("applied indexes are {applied:?}"))
}

pub fn replica_lag<'a>(
    history: &OneHistory,
    replicas: impl Iterator<Item = &'a mut Replica>,
) -> Option<String> {
    let all = history.transactions().len();
    for replica in replicas {
        let (number, next) = (replica.number, replica.have.next(history));
        if next < all {
            let text = format!("replica {number} is missing transaction {next} of {all}");
            return Some(text);
        }
    }
    None
}
