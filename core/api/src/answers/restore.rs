//! Says how far back a restore reaches.

use super::{Evidence, Level, StatusAnswer};
use crate::alert::Kind;
use crate::input::duration::span;
use crate::input::zone::Zone;

const ALERTS: &[Kind] = &[
    Kind::DataLost,
    Kind::RecoveryGap,
    Kind::ArchiveCorrupt,
    Kind::ArchiveGap,
    Kind::NotArchived,
    Kind::DrillFailed,
    Kind::BackupOverdue,
    Kind::DrillOverdue,
];

/// What a node knows about the backups in its archive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ArchiveState {
    /// The node runs version 1.2, which computes no answers.
    Unreported,
    Unconfigured,
    Unlisted,
    NoUsableBackup,
    Usable(UsableBackups),
}

/// The backups that can be rolled forward to the last stored transaction. Times are Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UsableBackups {
    pub count: usize,
    pub oldest_s: u64,
    pub oldest_age_s: u64,
    pub newest_s: u64,
    /// Whether one of them has neither a caveat nor a failed drill.
    pub has_good: bool,
    pub last_drill_failed: bool,
    pub last_passed_drill_s: Option<u64>,
}

pub(super) fn answer(evidence: &Evidence<'_>, archive: &ArchiveState) -> StatusAnswer {
    let (level, summary, detail) = match archive {
        ArchiveState::Usable(backups) => return of_backups(evidence, backups),
        ArchiveState::Unreported => (
            Level::Warning,
            "Unknown",
            "This node is not upgraded yet. See `kingbus backups`.",
        ),
        ArchiveState::Unconfigured => (Level::Notice, "No archive", "Backups require an archive."),
        ArchiveState::Unlisted => (
            Level::Warning,
            "Unknown",
            "The archive has not been listed yet.",
        ),
        ArchiveState::NoUsableBackup => (
            Level::Warning,
            "No usable backup",
            "Take one with `kingbus backups create`.",
        ),
    };
    StatusAnswer::new(level, summary).detail(detail)
}

fn of_backups(evidence: &Evidence<'_>, backups: &UsableBackups) -> StatusAnswer {
    let time = |unix_s| Zone::UTC.format(unix_s);
    let (level, state) = if !evidence.has_leader {
        (
            Level::Warning,
            "This may be outdated without a leader.".to_owned(),
        )
    } else if backups.last_drill_failed {
        (Level::Warning, "The last drill has failed.".to_owned())
    } else if !backups.has_good {
        (
            Level::Warning,
            "Every backup has a warning or a failed drill.".to_owned(),
        )
    } else if let Some(ended_s) = backups.last_passed_drill_s {
        (
            Level::Ok,
            format!("A drill passed on {:.10}.", time(ended_s)),
        )
    } else {
        (Level::Ok, "No drill has passed yet.".to_owned())
    };
    let (oldest, newest) = (time(backups.oldest_s), time(backups.newest_s));
    let several = (backups.count > 1).then(|| {
        format!(
            "The newest of {} backups is from {newest} UTC.",
            backups.count
        )
    });
    StatusAnswer::new(level, format!("{} back", span(backups.oldest_age_s.max(1))))
        .detail(format!("From {oldest} UTC to the last stored transaction."))
        .detail_if_any(several)
        .detail(state)
        .with_alert(evidence.alert(ALERTS))
}
