//! Says whether commits survive the loss of the source.

use super::{Evidence, Level, StatusAnswer, current_report};
use crate::alert::Kind;
use crate::states::{Commits, DiskState, MemberRole};
use crate::status::{SourceStatus, Status};

const ALERTS: &[Kind] = &[
    Kind::CommitsBlocked,
    Kind::SourceDoesNotWait,
    Kind::SemiSyncLost,
    Kind::SourceMisconfigured,
];

pub(super) fn answer(evidence: &Evidence<'_>) -> StatusAnswer {
    let (up, voters) = voters_up(evidence.status);
    let quorum = voters / 2 + 1;
    let votes = format!(
        "{up} of {voters} voters {} up",
        if up == 1 { "is" } else { "are" }
    );
    let mut answer = of_source(evidence.source);
    if up < quorum || !evidence.has_leader {
        if answer.level != Level::Critical {
            answer = StatusAnswer::new(Level::Critical, "Unknown");
        }
        let missing = if up < quorum { "quorum" } else { "leader" };
        return answer.detail(format!("No {missing}: {votes}."));
    }
    if evidence.address().is_none() {
        return StatusAnswer::new(Level::Notice, "No source");
    }
    if answer.level == Level::Ok
        && let Some(text) = evidence.unconfirmed()
    {
        return StatusAnswer::new(Level::Warning, "Unknown").detail(text);
    }
    if up < voters && answer.level != Level::Critical {
        answer.level = Level::Warning;
    }
    if up < voters && up == quorum {
        answer = answer.detail(format!("{votes}; one more failure loses quorum."));
    } else if voters > 1 {
        answer = answer.detail(format!("{votes}."));
    }
    answer.with_alert(evidence.alert(ALERTS))
}

/// Returns the number of voters that can store binlog, and of all voters.
fn voters_up(status: &Status) -> (usize, usize) {
    let members = status.members.iter();
    let voters = members.filter(|member| member.role == MemberRole::Voter);
    let up = voters.clone().filter(|voter| {
        let node = status.nodes.iter().find(|node| node.node == voter.node);
        node.and_then(current_report)
            .is_some_and(|report| report.disk != DiskState::Corrupt)
    });
    (up.count(), voters.count())
}

fn of_source(source: &SourceStatus) -> StatusAnswer {
    let (level, summary, detail) = match source.commits {
        Commits::Quorum => (
            Level::Ok,
            "Protected",
            "They wait until a quorum has them on disk.",
        ),
        Commits::Asynchronous => (
            Level::Notice,
            "Not protected",
            "They do not wait for kingbus.",
        ),
        Commits::OtherReplicas if source.semi_sync => (
            Level::Warning,
            "Not guaranteed",
            "Another semi-sync replica can acknowledge them before kingbus does.",
        ),
        Commits::OtherReplicas => (
            Level::Warning,
            "Not protected",
            "They wait for other semi-sync replicas, and not for kingbus.",
        ),
        Commits::Blocked => (
            Level::Critical,
            "Blocked",
            "Commits are waiting for a semi-sync acknowledgement.",
        ),
        Commits::MayBeBlocked => (
            Level::Critical,
            "May be blocked",
            "If the source is running with semi-sync, nothing acknowledges them.",
        ),
        Commits::Unknown => (
            Level::Warning,
            "Unknown",
            "kingbus is not connected to the source.",
        ),
    };
    StatusAnswer::new(level, summary).detail(detail)
}
