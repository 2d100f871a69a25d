//! Decides what a drill proves about its backup.

use std::sync::Arc;

use super::{Backup, Backups, Drill, DrillResult};

/// Version 1.2 recorded a drill of some tables as `equal`, with this in its detail.
const PARTIAL_IN_1_2: &str = ", with only the tables ";

/// How far a drill got.
#[derive(Clone, Copy, Debug)]
pub enum DrillOutcome {
    RestoreFailed,
    /// The backup was restored, but the comparison could not start.
    NotCompared,
    Compared {
        has_difference: bool,
        /// Whether every selected table was compared to its end.
        is_finished: bool,
        /// Whether the operator selected tables.
        is_filtered: bool,
    },
}

/// What a drill proves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DrillVerdict {
    /// All tables are equal. No other verdict certifies a backup.
    Passed,
    /// The selected tables are equal, which says nothing about the others.
    Partial,
    /// No difference was found, but the comparison did not finish.
    Unfinished,
    RestoreFailed,
    Different,
}

impl DrillVerdict {
    pub fn of(outcome: DrillOutcome) -> DrillVerdict {
        match outcome {
            DrillOutcome::RestoreFailed => DrillVerdict::RestoreFailed,
            DrillOutcome::NotCompared => DrillVerdict::Unfinished,
            DrillOutcome::Compared {
                has_difference,
                is_finished,
                is_filtered,
            } => {
                if has_difference {
                    DrillVerdict::Different
                } else if !is_finished {
                    DrillVerdict::Unfinished
                } else if is_filtered {
                    DrillVerdict::Partial
                } else {
                    DrillVerdict::Passed
                }
            }
        }
    }

    /// Returns the result for the tables that were selected.
    pub fn result(self) -> DrillResult {
        match self {
            DrillVerdict::Passed | DrillVerdict::Partial => DrillResult::Equal,
            DrillVerdict::Unfinished | DrillVerdict::RestoreFailed => DrillResult::NotChecked,
            DrillVerdict::Different => DrillResult::Different,
        }
    }

    /// Whether this verdict takes the place of the one that has decided about the backup so far.
    fn replaces(self, earlier: Option<DrillVerdict>) -> bool {
        match self {
            DrillVerdict::Passed | DrillVerdict::Different => true,
            DrillVerdict::RestoreFailed => earlier != Some(DrillVerdict::Different),
            DrillVerdict::Partial | DrillVerdict::Unfinished => false,
        }
    }
}

impl Drill {
    pub fn verdict(&self) -> DrillVerdict {
        match self.result {
            DrillResult::Equal if self.detail.contains(PARTIAL_IN_1_2) => DrillVerdict::Partial,
            DrillResult::Equal => DrillVerdict::Passed,
            DrillResult::Different => DrillVerdict::Different,
            DrillResult::NotChecked if self.restore_s.is_some() => DrillVerdict::Unfinished,
            DrillResult::NotChecked => DrillVerdict::RestoreFailed,
        }
    }
}

impl Backups {
    /// Whether a new drill of this backup may be stored. A 1.2 leader trusts a backup's last record alone,
    /// so a drill is left out if that would make the backup look better than it is.
    pub fn may_record(&self, backup: &Backup, verdict: DrillVerdict) -> bool {
        let earlier = self.deciding_drill(backup).map(|drill| drill.verdict());
        match verdict {
            DrillVerdict::Partial => false,
            DrillVerdict::Unfinished => earlier.is_none_or(|one| one == DrillVerdict::Passed),
            DrillVerdict::Passed | DrillVerdict::RestoreFailed | DrillVerdict::Different => {
                verdict.replaces(earlier)
            }
        }
    }

    pub fn last_drill(&self) -> Option<&Arc<Drill>> {
        self.counted_drills().next_back()
    }

    pub fn last_drill_of(&self, backup: &Backup) -> Option<&Arc<Drill>> {
        self.counted_drills().rfind(|one| one.backup == backup.name)
    }

    pub(super) fn last_passed_drill(&self) -> Option<&Arc<Drill>> {
        self.counted_drills()
            .rfind(|drill| drill.verdict() == DrillVerdict::Passed)
    }

    /// Returns the drill that has certified this backup, or that speaks against it.
    pub(super) fn deciding_drill(&self, backup: &Backup) -> Option<&Arc<Drill>> {
        let mut deciding: Option<&Arc<Drill>> = None;
        for drill in self.drills.iter().filter(|one| one.backup == backup.name) {
            if drill.verdict().replaces(deciding.map(|one| one.verdict())) {
                deciding = Some(drill);
            }
        }
        deciding
    }

    /// A partial drill neither raises nor clears an alert.
    fn counted_drills(&self) -> impl DoubleEndedIterator<Item = &Arc<Drill>> {
        let all = self.drills.iter();
        all.filter(|drill| drill.verdict() != DrillVerdict::Partial)
    }
}
