//! Formats the failover status for `kingbus candidates`, `failover`, `status` and `switchover --dry-run`.

use std::fmt::Write;

use kingbus_api::failover::{CandidateStatus, Check, CheckCode, FailoverStatus};
use kingbus_api::timeline::TimelineEvent;
use kingbus_log::state::failover_state::Server;

use crate::status::text::table;

pub(crate) fn address(candidate: &CandidateStatus) -> String {
    let (host, port) = (candidate.host.clone(), candidate.port);
    Server { host, port }.to_string()
}

/// Returns the table of candidates, followed by their blockers and warnings.
pub(crate) fn candidates(status: &FailoverStatus) -> String {
    if status.candidates.is_empty() {
        return "There is no candidate. Add one with `kingbus candidates add`.\n".to_owned();
    }
    let row = |one: &CandidateStatus| {
        let is_unreachable = has_blocker(one, CheckCode::Unreachable);
        let writes = one
            .read_only
            .filter(|_| !is_unreachable)
            .map_or(
                "?",
                |read_only| if read_only { "read-only" } else { "writable" },
            );
        let state = if one.blockers.is_empty() {
            &one.text
        } else if has_blocker(one, CheckCode::Maintenance) {
            "maintenance"
        } else {
            "blocked"
        };
        let priority = if one.priority == u32::MAX {
            "last".to_owned()
        } else {
            one.priority.to_string()
        };
        let version = one.version.as_deref().unwrap_or("?");
        [&address(one), &priority, version, writes, state].map(str::to_owned)
    };
    let mut sorted: Vec<_> = status.candidates.iter().collect();
    sorted.sort_by_key(|candidate| (candidate.priority, address(candidate)));
    let rows: Vec<_> = sorted.into_iter().map(row).collect();
    let mut text = table(["SERVER", "PRIORITY", "VERSION", "WRITES", "STATE"], &rows);
    checks(
        &mut text,
        "Source",
        &status.source_blockers,
        &status.source_warnings,
    );
    for one in &status.candidates {
        checks(&mut text, &address(one), &one.blockers, &one.warnings);
    }
    text
}

fn checks(text: &mut String, title: &str, blockers: &[Check], warnings: &[Check]) {
    if !blockers.is_empty() || !warnings.is_empty() {
        let _ = writeln!(text, "\n{title}");
    }
    for (label, checks) in [("blocker", blockers), ("warning", warnings)] {
        for check in checks {
            let _ = writeln!(text, "  {label}: {}", check.text);
        }
    }
}

pub(crate) fn policy(status: &FailoverStatus) -> String {
    let Some(ms) = status.after_ms else {
        return "off".to_owned();
    };
    let action = match (status.promotes, status.attaches_old_source) {
        (true, true) => "promotes the best candidate, and attaches the old source as a replica",
        (true, false) => "promotes the best candidate",
        (false, _) => "switches to a candidate that was promoted externally",
    };
    let mut text = format!("after {} s, {action}", ms as f64 / 1e3);
    if status.allows_data_loss {
        text += ", even without a fence";
    }
    text
}

fn has_blocker(candidate: &CandidateStatus, code: CheckCode) -> bool {
    candidate.blockers.iter().any(|check| check.code == code)
}

/// Returns the policy, the fences, what is in progress, and the summary of the `last` operation.
pub(crate) fn summary(status: &FailoverStatus, last: Option<&TimelineEvent>) -> String {
    let mut lines = vec![format!("Automatic failover: {}", policy(status))];
    if !status.candidates.is_empty() {
        let risk = status.fence_risk.as_deref().unwrap_or_default();
        let line = format!(
            "Fence if the source fails now: {}. {risk}",
            status.failover_fence.as_str()
        );
        lines.push(line.trim_end().to_owned());
    }
    lines.extend(
        status
            .fence
            .map(|fence| format!("Fence on the former source: {}.", fence.as_str())),
    );
    lines.extend(match &status.operation {
        Some(one) => Some(format!(
            "In progress: operation {}, to {}: {}",
            one.id, one.to, one.step
        )),
        None => status
            .switching_to
            .as_ref()
            .map(|to| format!("In progress: switch to {to}")),
    });
    lines.extend(status.hook.as_ref().map(|hook| match &hook.error {
        Some(error) => format!(
            "The `{}` hook of operation {} failed: {error}",
            hook.event, hook.operation
        ),
        None => format!(
            "The `{}` hook of operation {} is running.",
            hook.event, hook.operation
        ),
    }));
    if let Some(event) = last {
        lines.push(format!(
            "Last operation, at {:.19}Z: {}",
            event.time, event.text
        ));
    }
    // The summary of an abandoned operation ends with the failure.
    if let Some(failure) = &status.failed
        && !last.is_some_and(|event| event.text.ends_with(failure))
    {
        lines.push(format!("Failure during the latest operation: {failure}"));
    }
    lines.join("\n") + "\n"
}

/// Describes the steps of a switchover that the leader would accept.
pub(crate) fn plan(status: &FailoverStatus, to: Option<String>, attaches: bool) -> String {
    let to = to.or_else(|| status.next.clone());
    let to = to.unwrap_or_else(|| "The candidate with the fewest blockers".to_owned());
    let steps = [
        format!("{to} catches up while writes continue, and any `before` hook runs."),
        "The source becomes read-only, if it is running, and the rest of its binlog is stored."
            .to_owned(),
        format!("{to} applies the rest, and kingbus replicates from it."),
        format!(
            "{to} is made writable by kingbus, the `promote` hook or its group, and any `after` hook runs."
        ),
        "The old source is attached as a replica.".to_owned(),
    ];
    let steps = steps.iter().take(if attaches { 5 } else { 4 }).zip(1..);
    steps
        .map(|(step, number)| format!("{number}. {step}\n"))
        .collect()
}
