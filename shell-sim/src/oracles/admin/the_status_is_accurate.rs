//! Checks that a node's status is consistent with its inputs, with its behavior, and with itself
//! (docs/internals/requests.md).

use kingbus_api::states::{DiskState, NodeRole, SourceState};
use kingbus_api::status::Status;
use kingbus_base::types::{Index, TICK_MS};

use crate::models::source::Link;
use crate::oracles::{Oracles, Violation};

/// The simulator's own observations of a node.
pub struct Observed<'a> {
    /// Whether the node has instructed its shell to serve.
    pub serves: bool,
    /// Whether the node was notified that its disk is full.
    pub is_full: bool,
    /// Whether any disk has been short of space.
    pub was_short_of_space: bool,
    /// Its connection to the source.
    pub link: Option<&'a Link>,
    /// The commit time of its last applied transaction, and the ticks since it was applied.
    pub last_commit: Option<(u64, u64)>,
}

/// Checks a node's status.
pub fn the_status_is_accurate(
    status: &Status,
    seen: &Observed<'_>,
    all: &Oracles,
) -> Result<(), Violation> {
    let parts = [
        ("its position in the log", log_is_true(status, all)),
        ("its source", source_is_true(status, seen, all)),
        ("the nodes", reports_are_true(status, all)),
        ("its disk and its service", node_is_true(status, seen)),
    ];
    match parts.iter().find(|(_, is_true)| !is_true) {
        Some((part, _)) => {
            let text = format!("node {} is wrong about {part}: {status:?}", status.node);
            Err(Violation::new("the_status_is_accurate", text))
        }
        None => Ok(()),
    }
}

fn log_is_true(status: &Status, all: &Oracles) -> bool {
    let leads = status.leader == Some(status.node);
    let elected = all
        .elections
        .last()
        .filter(|(term, _)| *term == status.term);
    let is_elected = |(leader, (_, node))| leader == crate::oracles::number(node);
    status.applied <= status.commit
        && status.commit <= status.last
        && status.leader.zip(elected).is_none_or(is_elected)
        && (status.role == NodeRole::Outside || leads == (status.role == NodeRole::Leader))
        && status.source.failover_state.is_some() == leads
        && status.members.iter().any(|member| member.lacks.is_some()) == leads
}

fn source_is_true(status: &Status, seen: &Observed<'_>, all: &Oracles) -> bool {
    let outgoing = all.commands.behind(Index(status.applied)).outgoing_source();
    let (source, leads) = (&status.source, status.leader == Some(status.node));
    let quiet = seen.last_commit.map(|(us, ticks)| (us, ticks * TICK_MS));
    let is_so = match seen.link {
        Some(link) if link.begun && outgoing.is_none() => {
            let semi_sync = link.facts.as_ref().map(|facts| facts.semi_sync);
            let must_stall =
                seen.is_full || all.commands.behind(Index(status.applied)).is_over_quota;
            let mut reports = status.nodes.iter().flat_map(|node| &node.report);
            let has_corrupt = reports.any(|report| report.disk == DiskState::Corrupt);
            let is_right = match source.state {
                SourceState::Streaming => !must_stall,
                SourceState::Stalled => must_stall || seen.was_short_of_space || has_corrupt,
                _ => false,
            };
            is_right && Some(source.semi_sync) == semi_sync
        }
        Some(_) => source.state == SourceState::Connecting,
        None => {
            let tells_of_one = source.semi_sync || source.encrypted || source.waits.is_some();
            !source.state.is_connected() && !tells_of_one && source.behind_ms.is_none()
        }
    };
    let is_own = match source.state {
        SourceState::OnLeader => !leads,
        SourceState::Failed | SourceState::Stalled => leads && source.error.is_some(),
        SourceState::Connecting | SourceState::Streaming => leads,
        _ => true,
    };
    is_so && is_own && status.last_commit_us.map(|us| (us, status.quiet_ms)) == quiet
}

fn reports_are_true(status: &Status, all: &Oracles) -> bool {
    let last = all.state.last().map_or(0, |(last, _)| last.0);
    let members = status.members.iter().map(|member| member.node);
    status.nodes.iter().map(|one| one.node).eq(members)
        && status.nodes.iter().all(|one| match &one.report {
            Some(own) if one.node == status.node => {
                (&own.role, own.term, own.applied) == (&status.role, status.term, status.applied)
                    && (own.serving, &own.disk) == (status.serving, &status.disk.state)
                    && own.transactions == status.executed.count()
                    && own.source.as_ref()
                        == status
                            .source
                            .failover_state
                            .as_ref()
                            .and(Some(&status.source))
                    && own.replicas.len() == status.replicas.len()
                    && one.silent_ms == 0
            }
            Some(other) => other.applied <= last && other.kept_bytes <= other.log_bytes,
            None => one.node != status.node,
        })
}

fn node_is_true(status: &Status, seen: &Observed<'_>) -> bool {
    let state = status.disk.state;
    status.serving == seen.serves
        && status.alerts.is_sorted_by_key(|alert| alert.severity)
        && status.not_serving_because.is_none() == seen.serves
        && (state == DiskState::Corrupt || (state == DiskState::Full) == seen.is_full)
        && (state == DiskState::Ok || status.disk.error.is_some())
}
