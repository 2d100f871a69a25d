//! Says whether kingbus would replace the source if it failed now.

use super::{Evidence, Level, StatusAnswer};
use crate::alert::Kind;
use crate::failover::{CandidateStatus, CheckCode, FailoverStatus, Fence};
use crate::states::SourceState;

pub(super) fn answer(evidence: &Evidence<'_>) -> StatusAnswer {
    if !evidence.has_leader {
        return StatusAnswer::new(Level::Critical, "Unavailable")
            .detail("A failover needs a leader.");
    }
    if evidence.address().is_none() {
        return StatusAnswer::new(Level::Notice, "No source");
    }
    let Some(state) = &evidence.source.failover_state else {
        return StatusAnswer::new(Level::Warning, "Unknown")
            .detail("The leader has not reported on it.");
    };
    if let Some(operation) = &state.operation {
        return StatusAnswer::new(Level::Active, "In progress")
            .detail(format!("The current step is {}.", operation.step))
            .with_alert(evidence.alert(&[Kind::FailoverBlocked, Kind::HookFailed]));
    }
    let answer = readiness(evidence, state);
    // The policy says what kingbus would do, which contradicts any obstacle.
    let has_obstacle = matches!(answer.level, Level::Warning | Level::Critical);
    answer
        .detail_if_any((!has_obstacle).then(|| policy(state)))
        .detail_if_any(maintenance(state))
        .with_alert(evidence.alert(&[Kind::HookFailed]))
}

fn readiness(evidence: &Evidence<'_>, state: &FailoverStatus) -> StatusAnswer {
    let warning = |summary, detail| StatusAnswer::new(Level::Warning, summary).detail(detail);
    let source = evidence.source;
    let is_automatic = state.after_ms.is_some();
    let is_external = is_automatic && !state.promotes;
    if evidence.alert(&[Kind::FailoverBlocked]).is_some() {
        return StatusAnswer::new(Level::Critical, "Blocked")
            .detail("The source cannot be replaced. See `kingbus candidates`.");
    }
    let candidates = Vec::from_iter(state.candidates.iter().filter(|one| !one.is_source));
    if candidates.is_empty() {
        let level = if is_automatic {
            Level::Warning
        } else {
            Level::Notice
        };
        let detail = is_automatic.then(|| "An automatic failover would fail.".to_owned());
        return StatusAnswer::new(level, "No candidate").detail_if_any(detail);
    }
    if is_automatic && source.state == SourceState::Paused {
        return warning("Suspended", "Replication is paused.");
    }
    let usable = Vec::from_iter(candidates.iter().filter(|one| is_usable(one, is_external)));
    if usable.is_empty() || evidence.alert(&[Kind::NoUsableCandidate]).is_some() {
        return warning("Blocked", "No candidate would replace the source now.");
    }
    let next = state
        .next
        .as_ref()
        .map(|next| format!("The next source is {next}."));
    if !is_automatic {
        return StatusAnswer::new(Level::Notice, "Manual").detail_if_any(next);
    }
    if source.state != SourceState::Streaming || source.refused || evidence.unconfirmed().is_some()
    {
        return warning("Waiting", "Nothing arrives from the source.");
    }
    if !state.had_all {
        return warning("Not ready", "kingbus is lagging behind the source.");
    }
    if is_external {
        return StatusAnswer::new(Level::Notice, "External");
    }
    if next.is_none() || !usable.iter().any(|one| one.ready) {
        return warning("Not ready", "No candidate has caught up.");
    }
    if state.awaits_fence() {
        return warning("No fence", "A failover would wait for an operator.").detail_if_any(next);
    }
    if state.failover_fence == Fence::None {
        return warning(
            "No fence",
            "A source that is cut off could keep taking writes.",
        )
        .detail_if_any(next);
    }
    StatusAnswer::new(Level::Ok, "Ready").detail_if_any(next)
}

/// The privileges to promote do not matter if another tool does that. An SRV name is listed like a server,
/// but has no version.
fn is_usable(candidate: &CandidateStatus, is_external: bool) -> bool {
    let mut blockers = candidate.blockers.iter();
    candidate.version.is_some()
        && blockers.all(|check| is_external && check.code == CheckCode::Privileges)
}

fn policy(state: &FailoverStatus) -> String {
    let Some(ms) = state.after_ms else {
        return "Automatic failover is off.".to_owned();
    };
    let action = if state.promotes {
        "promotes the best candidate"
    } else {
        "switches to an externally promoted candidate"
    };
    format!("After {} s, kingbus {action}.", ms as f64 / 1e3)
}

fn maintenance(state: &FailoverStatus) -> Option<String> {
    let paused = state.candidates.iter().filter(|candidate| {
        let mut blockers = candidate.blockers.iter();
        blockers.any(|check| check.code == CheckCode::Maintenance)
    });
    let names = Vec::from_iter(paused.map(|one| format!("{}:{}", one.host, one.port)));
    (!names.is_empty()).then(|| format!("In maintenance: {}.", names.join(", ")))
}
