//! Checks that alerts match the status. A node checks its health once a second and raises an alert
//! exactly for conditions seen in three consecutive checks (docs/internals/health.md).

use kingbus_api::alert::Kind;
use kingbus_api::states::{DiskState, NodeRole, SourceState};
use kingbus_api::status::Status;

use crate::oracles::Violation;

/// The number of consecutive failed checks that raises an alert.
const CONSECUTIVE_CHECKS: u32 = 3;

/// The state of one alert condition according to a status.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Condition {
    /// The condition is present, and the alert must contain this text.
    Wrong(String),
    Right,
    /// The status does not show whether the condition is present.
    Unknown,
}

/// The results of one node's recent health checks.
#[derive(Debug, Default)]
pub struct HealthChecks {
    /// The conditions immediately before the tick of a health check.
    before: Vec<(Kind, Condition)>,
    /// The second of the last health check.
    second: u64,
    /// For each alert kind, the number of consecutive failed checks and the number of checks since
    /// the last one that passed.
    counts: Vec<(u32, u32)>,
}

impl HealthChecks {
    /// Records the status before a health check.
    pub fn before(&mut self, status: &Status, is_unarchived: bool) {
        self.before = conditions(status, is_unarchived);
    }

    /// Checks the status after the health check at `second` seconds of uptime.
    pub fn after(
        &mut self,
        second: u64,
        status: &Status,
        is_unarchived: bool,
    ) -> Result<(), Violation> {
        self.counts.resize(Kind::ALL.len(), (0, 0));
        if std::mem::replace(&mut self.second, second) + 1 != second {
            self.counts.fill((0, CONSECUTIVE_CHECKS));
        }
        let now = conditions(status, is_unarchived);
        for (((kind, sign), (_, before)), counts) in
            now.iter().zip(&self.before).zip(&mut self.counts)
        {
            let sign = if sign == before {
                sign
            } else {
                &Condition::Unknown
            };
            *counts = match sign {
                Condition::Wrong(_) => (counts.0 + 1, counts.1 + 1),
                Condition::Right => (0, 0),
                Condition::Unknown => (0, counts.1 + 1),
            };
            let mut said = status.alerts.iter().filter(|one| one.name == kind.name());
            let is_true = match sign {
                Condition::Wrong(words) if counts.0 >= CONSECUTIVE_CHECKS => said.any(|one| {
                    one.node.is_none_or(|node| node == status.node) && one.text.contains(words)
                }),
                // Cluster-wide alerts may have come from another node.
                _ => {
                    counts.1 >= CONSECUTIVE_CHECKS || said.all(|one| one.node != Some(status.node))
                }
            };
            if !is_true {
                let text = format!("{kind:?} is {sign:?}, {counts:?} times, in {status:?}");
                return Err(Violation::new("alerts_match_the_status", text));
            }
        }
        Ok(())
    }
}

fn conditions(status: &Status, is_unarchived: bool) -> Vec<(Kind, Condition)> {
    let (disk, source) = (&status.disk, &status.source);
    let with = |words: Option<&str>| {
        words.map_or(Condition::Right, |words| Condition::Wrong(words.to_owned()))
    };
    let when = |is: bool| with(is.then_some(""));
    let takes_part = !matches!(status.role, NodeRole::Corrupt | NodeRole::Outside);
    let has_binlog = takes_part && status.leader.is_some() && source.version.is_some();
    // A new leader reports nothing about the source until it has applied an entry from its own
    // term.
    let of_leader =
        |is: bool| match status.role == NodeRole::Leader && status.applied == status.last {
            true => when(is),
            false => Condition::Unknown,
        };
    let corruption = |is_lost: bool| {
        let mut all = disk.corruption.iter().filter(|one| one.lost == is_lost);
        match (
            all.next().filter(|_| disk.state != DiskState::Corrupt),
            all.next(),
        ) {
            (Some(one), None) => with(Some(&format!("{:.100}", one.gtids.to_string()))),
            (first, _) => when(first.is_some()),
        }
    };
    let is_lost = matches!(source.state, SourceState::Failed | SourceState::Connecting);
    let is_paused = source.state == SourceState::Paused;
    // A cluster that has stood down reports that in place of its consequences.
    let reason = status.not_serving_because.as_deref().unwrap_or_default();
    let has_stood_down = reason.contains("stood down");
    let is_standing_down = has_stood_down && (is_lost || is_paused);
    let (is_lost, is_paused) = (is_lost && !has_stood_down, is_paused && !has_stood_down);
    vec![
        (Kind::DiskCorrupt, when(disk.state == DiskState::Corrupt)),
        (Kind::DiskFull, when(disk.state == DiskState::Full)),
        (
            Kind::DiskNearlyFull,
            when(disk.state == DiskState::NearlyFull),
        ),
        (Kind::DataCorrupt, corruption(false)),
        (Kind::DataLost, corruption(true)),
        (Kind::NotAMember, when(status.role == NodeRole::Outside)),
        (Kind::NoLeader, when(takes_part && status.leader.is_none())),
        (
            Kind::NotServing,
            with(
                status
                    .not_serving_because
                    .as_deref()
                    .filter(|_| has_binlog && !has_stood_down),
            ),
        ),
        (Kind::ClusterMismatch, with(status.stranger.as_deref())),
        (Kind::IdentityMismatch, with(status.impostor.as_deref())),
        (
            Kind::NoSource,
            of_leader(source.state == SourceState::Unconfigured),
        ),
        (Kind::SourcePaused, of_leader(is_paused)),
        (Kind::StoodDown, of_leader(is_standing_down)),
        (Kind::SourceRefused, of_leader(is_lost && source.refused)),
        (Kind::SourceLost, of_leader(is_lost && !source.refused)),
        (Kind::NotArchived, of_leader(is_unarchived)),
    ]
}
