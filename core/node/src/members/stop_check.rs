//! Decides whether a stream keeps a caught-up quorum if a node stops now.
//!
//! The evidence is that node's own status, so the check also works against an older binary. A voter
//! counts only if it has reported since the check began, and has applied all that was committed then.

use kingbus_api::report::Report;
use kingbus_api::states::{DiskState, MemberRole, NodeRole};
use kingbus_api::status::{MemberStatus, Status};
use kingbus_api::streams::StreamOverview;
use kingbus_base::types::NodeId;
use kingbus_log::members::configured;

use crate::config::CONTACT_LOST_MS;

/// Healthy voters have confirmed a check within this time.
pub const CONFIRMATION_MS_MAX: u64 = 4_000;

/// A report may be this much older than it seems, because of the network and batched ticks.
const REPORT_DELAY_MS: u64 = 300;

/// Why a stream cannot spare the node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    pub text: String,
    /// Whether delaying the stop would not help: the stream has too few voters, or no quorum anyway.
    pub is_unavoidable: bool,
}

/// A check of one stream.
#[derive(Clone, Copy, Debug)]
pub struct StopCheck {
    commit: u64,
}

impl StopCheck {
    pub fn begin(status: &Status) -> StopCheck {
        let reports = status.nodes.iter().flat_map(|node| &node.report);
        StopCheck {
            commit: reports
                .map(|report| report.applied)
                .fold(status.commit, u64::max),
        }
    }

    /// Judges a status that was requested `elapsed_ms` after the check began.
    pub fn judge(self, status: &Status, elapsed_ms: u64) -> Result<(), Blocker> {
        // A node that is still joining has only a former membership, and no vote.
        let is_listed = status.members.iter().any(|one| one.node == status.node);
        if !is_listed || matches!(status.role, NodeRole::Corrupt | NodeRole::Outside) {
            return Ok(());
        }
        // A membership change needs a quorum of both the new and the old voters.
        let groups: [fn(&&MemberStatus) -> bool; 2] = [
            |member| member.role == MemberRole::Voter,
            |member| member.outgoing,
        ];
        for is_in_group in groups {
            let voters: Vec<_> = status
                .members
                .iter()
                .filter(is_in_group)
                .map(|member| member.node)
                .collect();
            if !voters.is_empty() {
                self.check_quorum(status, &voters, elapsed_ms)?;
            }
        }
        Ok(())
    }

    fn check_quorum(self, status: &Status, voters: &[u64], elapsed_ms: u64) -> Result<(), Blocker> {
        let quorum = voters.len() / 2 + 1;
        let others = || voters.iter().copied().filter(|id| *id != status.node);
        if others().count() < quorum {
            let text = "It has fewer than 3 voters, so it stops with this node.".to_owned();
            return Err(Blocker {
                text,
                is_unavoidable: true,
            });
        }
        let describe = |id| {
            let problem = self.problem(status, id, elapsed_ms)?;
            Some(format!("node {} {problem}", configured(NodeId(id))))
        };
        let problems: Vec<_> = others().filter_map(describe).collect();
        let left = others().count() - problems.len();
        if left >= quorum {
            return Ok(());
        }
        let up = voters.iter().filter(|id| !status.is_unreachable(**id));
        Err(Blocker {
            text: format!(
                "{left} of {} voters would be left: {}.",
                voters.len(),
                problems.join(", ")
            ),
            is_unavoidable: up.count() < quorum,
        })
    }

    /// Returns why another voter cannot be relied on.
    fn problem(self, status: &Status, id: u64, elapsed_ms: u64) -> Option<&'static str> {
        let Some(report) = report_since(status, id, elapsed_ms) else {
            return Some("is unreachable or not running this stream");
        };
        if report.disk == DiskState::Corrupt {
            Some("has a corrupt copy")
        } else if report.disk != DiskState::Ok {
            Some("is low on disk space")
        } else if !matches!(report.role, NodeRole::Leader | NodeRole::Follower)
            || report.term < status.term
        {
            Some("has no current leader")
        } else if report.applied < self.commit || report.behind_ms > CONTACT_LOST_MS {
            Some("is lagging")
        } else {
            None
        }
    }
}

/// Returns a node's report, if it is current and was sent in the `elapsed_ms` before the status.
pub(crate) fn report_since(status: &Status, id: u64, elapsed_ms: u64) -> Option<&Report> {
    let node = status.nodes.iter().find(|node| node.node == id)?;
    let age_ms_max = elapsed_ms.min(CONTACT_LOST_MS + REPORT_DELAY_MS);
    let is_fresh = id == status.node || node.silent_ms.saturating_add(REPORT_DELAY_MS) < age_ms_max;
    node.report.as_ref().filter(|_| is_fresh)
}

/// Judges a stream that is not running on `node`, but may be waiting for its copy there to open.
pub fn judge_absent(stream: &StreamOverview, node: u64) -> Result<(), Blocker> {
    let node = configured(NodeId(node)).0;
    if !stream.nodes.contains(&node) || stream.leader.is_some_and(|leader| leader != node) {
        return Ok(());
    }
    Err(Blocker {
        text: "It has no leader, and its copy on this node is not running.".to_owned(),
        is_unavoidable: true,
    })
}
