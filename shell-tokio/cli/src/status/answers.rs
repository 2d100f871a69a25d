//! Answers what a DBA asks first: who writes, whether commits are protected, whether failover is ready, and
//! how far back a restore reaches.

use kingbus_admin_api::binlog::ArchiveStatus;
use kingbus_admin_api::source::leaders_source;
use kingbus_api::alert::{AlertStatus, Kind};
use kingbus_api::failover::{CandidateStatus, CheckCode, FailoverStatus, Fence};
use kingbus_api::states::{Commits, SourceState};
use kingbus_api::status::{SourceStatus, Status};

use super::{archive, text};
use crate::source::failover_text;

/// `archive` is `None` if the node has not reported on it.
pub(super) fn lines(
    status: &Status,
    archive: Option<&ArchiveStatus>,
) -> [(&'static str, String); 4] {
    [
        ("source", text::source(status) + writer(status)),
        ("commits", commits(leaders_source(status)).to_owned()),
        ("failover", failover(status)),
        ("restore", archive::restore(archive)),
    ]
}

/// Says why applications cannot count on the source being the only writer.
fn writer(status: &Status) -> &'static str {
    let failover = leaders_source(status).failover_state.as_ref();
    if is_raised(&status.alerts, Kind::MultipleWritable) {
        "; another server is writable too"
    } else if failover.is_some_and(|failover| failover.operation.is_some()) {
        "; being replaced"
    } else if failover.is_some_and(|failover| failover.source_read_only) {
        "; read-only"
    } else {
        ""
    }
}

fn commits(source: &SourceStatus) -> &'static str {
    match source.commits {
        Commits::Unknown => "unknown, because kingbus is not connected to the source",
        Commits::Quorum => "protected: they wait until a quorum has them on disk",
        Commits::Asynchronous => "not protected: they do not wait for kingbus",
        Commits::OtherReplicas if source.semi_sync => {
            "not protected: they wait for either kingbus or another semi-sync replica, whichever \
             acknowledges first"
        }
        Commits::OtherReplicas => {
            "not protected: they wait for other semi-sync replicas, and not for kingbus"
        }
        Commits::Blocked => "blocked, waiting for a semi-sync acknowledgement",
        Commits::MayBeBlocked => "blocked if the source is running with semi-sync",
    }
}

fn failover(status: &Status) -> String {
    let source = leaders_source(status);
    if status.leader.is_none() {
        return "not possible without a leader".to_owned();
    }
    let state = source.failover_state.clone().unwrap_or_default();
    let readiness = readiness(&status.alerts, source, &state);
    match failover_text::overview(&state) {
        Some(policy) if state.after_ms.is_some() => format!("{readiness}; {policy}"),
        Some(policy) => format!("{readiness}; automatic failover is {policy}"),
        None => readiness,
    }
}

fn readiness(alerts: &[AlertStatus], source: &SourceStatus, state: &FailoverStatus) -> String {
    let is_automatic = state.after_ms.is_some();
    let is_external = is_automatic && !state.promotes;
    let candidates = Vec::from_iter(state.candidates.iter().filter(|one| !one.is_source));
    // The privileges to promote do not matter if another tool does that.
    let is_usable = |one: &&&CandidateStatus| {
        let mut blockers = one.blockers.iter();
        one.version.is_some()
            && blockers.all(|check| is_external && check.code == CheckCode::Privileges)
    };
    let usable = Vec::from_iter(candidates.iter().filter(is_usable));
    let is_blocked =
        is_raised(alerts, Kind::FailoverBlocked) || is_raised(alerts, Kind::NoUsableCandidate);
    let next = state
        .next
        .as_ref()
        .filter(|_| usable.iter().any(|one| one.ready));
    let text = match (&state.operation, next) {
        (Some(operation), _) => return format!("in progress, to {}", operation.to),
        _ if candidates.is_empty() => "no candidates",
        _ if is_blocked || usable.is_empty() => "blocked (see `kingbus candidates`)",
        _ if !is_automatic => "manual",
        _ if source.state != SourceState::Streaming => "not ready (kingbus is not replicating)",
        _ if !state.had_all => "not ready (kingbus lags behind the source)",
        _ if is_external => "left to another tool",
        (None, None) => "not ready (no candidate has caught up)",
        _ if state.failover_fence == Fence::None => "no fence (see `kingbus failover`)",
        (None, Some(next)) => return format!("ready, to {next}"),
    };
    text.to_owned()
}

fn is_raised(alerts: &[AlertStatus], kind: Kind) -> bool {
    alerts.iter().any(|alert| alert.name == kind.name())
}

#[cfg(test)]
mod tests {
    use kingbus_api::failover::Check;
    use serde_json::json;

    use super::*;

    fn answer(edit: impl FnOnce(&mut FailoverStatus)) -> String {
        let mut state = FailoverStatus {
            after_ms: Some(5_000),
            promotes: true,
            had_all: true,
            next: Some("db2:3306".to_owned()),
            failover_fence: Fence::SemiSync,
            candidates: vec![CandidateStatus {
                ready: true,
                version: Some("8.4.2".to_owned()),
                ..CandidateStatus::default()
            }],
            ..FailoverStatus::default()
        };
        edit(&mut state);
        let source = serde_json::from_value(json!({ "state": "streaming", "semi_sync": true }));
        readiness(&[], &source.expect("a status"), &state)
    }

    #[test]
    fn failover_is_ready_only_if_nothing_would_keep_it_from_happening() {
        let blocker = Check {
            code: CheckCode::Privileges,
            text: String::new(),
            forceable: false,
        };
        for (text, expected) in [
            (answer(|_| {}), "ready, to db2:3306"),
            (answer(|state| state.after_ms = None), "manual"),
            (
                answer(|state| state.promotes = false),
                "left to another tool",
            ),
            (answer(|state| state.had_all = false), "not ready"),
            (
                answer(|state| state.failover_fence = Fence::None),
                "no fence",
            ),
            (
                answer(|state| state.candidates[0].ready = false),
                "not ready",
            ),
            (
                answer(|state| state.candidates[0].version = None),
                "blocked",
            ),
            (
                answer(|state| state.candidates[0].blockers = vec![blocker]),
                "blocked",
            ),
            (
                answer(|state| state.candidates[0].is_source = true),
                "no candidates",
            ),
        ] {
            assert!(text.starts_with(expected), "{text}");
        }
    }
}
