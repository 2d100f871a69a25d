//! Relates the backups to the binlog: when a restore is possible, what expires, and what needs attention.

use std::sync::Arc;

use kingbus_api::alert::Kind;
use kingbus_api::answers::{ArchiveState, UsableBackups};
use kingbus_binlog::gtid::GtidSet;

use super::{Backup, BackupWarning, Backups, DrillVerdict, ListedBackup};
use crate::{Contents, Corruption, LogState, Manifest, ObjectKind, ObjectName};

/// An unfinished backup is deleted once nothing has been added to it for this long.
const ABANDONED_S: u64 = 86_400;

/// A backup replaces older ones only this long after the leader has read it.
const CHECK_VALID_S: u64 = 86_400;

/// The records of older drills are deleted, unless they decide about a backup.
const DRILLS_KEPT: usize = 100;

/// The backups of an archive, and the binlog that can be applied to them.
pub struct Recovery<'a> {
    contents: &'a Contents,
    backups: &'a Backups,
    /// Without a node, only the archive counts.
    log: Option<&'a LogState>,
    /// The transactions that a backup must have, because no binlog does.
    required: GtidSet,
    abandoned: GtidSet,
}

/// Whether a backup can be rolled forward to the end of the binlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupState<'a> {
    Usable,
    Corrupt(&'a Corruption),
    /// Neither it nor the binlog has these transactions.
    Gap(GtidSet),
    /// It has transactions that the cluster does not.
    Unrelated,
    /// It has the rows of these transactions, which the source does not.
    Abandoned(GtidSet),
}

/// The times to which a server can be restored from the archive, in Unix seconds. The nodes have the
/// binlog after it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    pub from_s: u64,
    pub to_s: u64,
}

/// It allows for a weekly backup that runs late.
const BACKUP_INTERVAL_S_DEFAULT: u64 = 8 * 86_400;

/// The configured times, in seconds.
#[derive(Clone, Copy, Debug, Default)]
pub struct BackupPolicy {
    pub keep_s: Option<u64>,
    /// `None` stands for eight days once there is a backup, and `u64::MAX` for never.
    pub backup_interval_s: Option<u64>,
    pub drill_interval_s: Option<u64>,
}

impl<'a> Recovery<'a> {
    pub fn new(contents: &'a Contents, log: Option<&'a LogState>) -> Recovery<'a> {
        let required = match (log, contents.recoverable()) {
            (Some(log), Some(range)) => log.start.purged.minus(&range.gtids),
            (Some(log), None) => log.start.purged.clone(),
            (None, Some(range)) => range.before.clone(),
            (None, None) => GtidSet::new(),
        };
        let abandoned = match (log, contents.recoverable()) {
            (Some(log), _) => log.abandoned.clone(),
            (None, Some(range)) => {
                let mut archived = range.before.clone();
                archived.union(&range.gtids);
                archived.emptied()
            }
            (None, None) => GtidSet::new(),
        };
        Recovery {
            abandoned,
            contents,
            backups: contents.backups(),
            log,
            required,
        }
    }

    pub fn state<'b>(&self, listed: &'b ListedBackup) -> BackupState<'b> {
        let gtids = &listed.backup.gtids;
        let missing = self.required.minus(gtids);
        let abandoned = listed.backup.latest_gtids().applied_of(&self.abandoned);
        if let Some(corruption) = &listed.corruption {
            BackupState::Corrupt(corruption)
        } else if !abandoned.is_empty() {
            BackupState::Abandoned(abandoned)
        } else if !missing.is_empty() {
            BackupState::Gap(missing)
        } else if self
            .log
            .is_some_and(|log| !log.executed.contains_set(listed.backup.latest_gtids()))
        {
            BackupState::Unrelated
        } else {
            BackupState::Usable
        }
    }

    /// Returns the usable backups, oldest first.
    pub fn usable(&self) -> impl DoubleEndedIterator<Item = &'a ListedBackup> {
        let all = self.backups.finished().iter();
        all.filter(|listed| self.state(listed) == BackupState::Usable)
    }

    /// Returns the backup that a node sends for a `CLONE` that names none.
    pub fn newest_good_clone(&self) -> Option<&'a Arc<Backup>> {
        let mut all = self.backups.finished().iter();
        let found =
            all.rfind(|listed| listed.backup.recorded_clone.is_some() && self.is_good(listed));
        found.map(|listed| &listed.backup)
    }

    /// Returns the archived file in which the roll-forward of a backup starts.
    pub fn first_needed_file(&self, backup: &Backup) -> Option<&'a str> {
        let files = self.contents.closed().files();
        let held = files.partition_point(|file| backup.gtids.contains_set(&file.before.to_set()));
        files
            .get(held.saturating_sub(1))
            .map(|file| file.first_name())
    }

    pub fn window(&self) -> Option<Window> {
        let from_s = self.usable().map(|listed| listed.backup.taken_s).min()?;
        let Some(range) = self.contents.recoverable() else {
            return Some(Window {
                from_s,
                to_s: from_s,
            });
        };
        let last_commit_s = range
            .commits_us
            .map_or(0, |(_, last_us)| last_us / 1_000_000);
        // A backup shows that nothing was committed for a while, unless it is ahead of the archive.
        let is_reached = |backup: &&Arc<Backup>| {
            backup
                .latest_gtids()
                .minus(&range.before)
                .minus(&range.gtids)
                .is_empty()
        };
        let reached = self
            .usable()
            .map(|listed| &listed.backup)
            .filter(is_reached);
        let to_s = reached
            .map(|backup| backup.taken_s)
            .fold(last_commit_s.max(from_s), u64::max);
        Some(Window { from_s, to_s })
    }

    /// Returns what the status says about a restore.
    pub fn archive_state(&self, unix_s: u64) -> ArchiveState {
        let (Some(window), Some(newest_s)) = (self.window(), self.last_backup_s()) else {
            return ArchiveState::NoUsableBackup;
        };
        ArchiveState::Usable(UsableBackups {
            count: self.usable().count(),
            oldest_s: window.from_s,
            oldest_age_s: unix_s.saturating_sub(window.from_s),
            newest_s,
            has_good: self.usable().any(|listed| self.is_good(listed)),
            last_drill_failed: self.failed_drill().is_some(),
            last_passed_drill_s: self.last_equal_drill_s(),
        })
    }

    /// Returns when the newest usable backup was taken.
    pub fn last_backup_s(&self) -> Option<u64> {
        self.usable().map(|listed| listed.backup.taken_s).max()
    }

    /// Returns when a drill last found all tables of a restored backup equal to the source.
    pub fn last_equal_drill_s(&self) -> Option<u64> {
        self.backups.last_passed_drill().map(|drill| drill.ended_s)
    }

    /// Returns the names of the backups to delete: those that are older than `keep_s`, and have a good
    /// successor. Until then, even a corrupt one is kept, since a copy may repair it.
    pub(crate) fn expired_backups(&self, keep_s: u64, unix_s: u64) -> Vec<&'a str> {
        let replaced = self
            .replacement(keep_s, unix_s)
            .into_iter()
            .flat_map(|(_, old)| old);
        replaced.map(|listed| &*listed.backup.name).collect()
    }

    /// Returns a successor, and the old backups that it replaces. An inexact one replaces only its like.
    fn replacement(
        &self,
        keep_s: u64,
        unix_s: u64,
    ) -> Option<(&'a ListedBackup, Vec<&'a ListedBackup>)> {
        let (all, now_s) = (self.backups.finished(), self.contents.time_s(unix_s));
        let replaced_by = |at: usize| {
            let is_exact = |listed: &ListedBackup| listed.backup.changed_values().is_none();
            let old = Vec::from_iter(all[..at].iter().filter(|listed| {
                listed.written_s.saturating_add(keep_s) < now_s
                    && (is_exact(&all[at]) || !is_exact(listed))
            }));
            (!old.is_empty()).then_some((&all[at], old))
        };
        let good = all.iter().rposition(|listed| self.is_good(listed));
        let sound = || all.iter().rposition(|listed| self.is_sound(listed));
        good.and_then(replaced_by)
            .or_else(|| sound().and_then(replaced_by))
    }

    /// Returns the backup that is about to replace others, unless the leader has read it since they became
    /// due. Nothing expires until it has.
    pub fn backup_to_check(&self, keep_s: u64, unix_s: u64) -> Option<&'a Arc<Backup>> {
        let (successor, replaced) = self.replacement(keep_s, unix_s)?;
        let due_s = replaced
            .iter()
            .map(|one| one.written_s.saturating_add(keep_s))
            .max()?;
        let now_s = self.contents.time_s(unix_s);
        let is_checked = successor
            .checked_s
            .is_some_and(|at_s| due_s <= at_s && now_s < at_s + CHECK_VALID_S);
        (!is_checked).then_some(&successor.backup)
    }

    /// Returns the binlog files to delete: those that are older than `keep_s`, up to the first that a
    /// remaining backup needs.
    pub(crate) fn expired_files(&self, keep_s: u64, unix_s: u64) -> &'a [Arc<Manifest>] {
        let old = self.old_files(keep_s, unix_s);
        let expired = self.expired_backups(keep_s, unix_s);
        let finished = self.backups.finished().iter();
        let kept: Vec<&ListedBackup> = finished
            .chain(self.backups.unfinished())
            .filter(|one| !expired.contains(&&*one.backup.name))
            .collect();
        let is_needed = |file: &Manifest| {
            let mut backups = kept.iter().map(|listed| &listed.backup);
            !self.backups.unreadable().is_empty()
                || backups.any(|backup| !backup.gtids.contains_set(&file.gtids))
        };
        &old[..old.iter().take_while(|file| !is_needed(file)).count()]
    }

    /// Returns the objects of abandoned backups, and the records of old drills.
    pub(crate) fn garbage(&self, keep_s: Option<u64>, unix_s: u64) -> Vec<ObjectName> {
        let idle_s_max = keep_s.map_or(ABANDONED_S, |keep_s| keep_s.min(ABANDONED_S));
        let now_s = self.contents.time_s(unix_s);
        let unfinished = self.backups.unfinished().iter();
        let abandoned = unfinished
            .filter(|listed| listed.written_s.saturating_add(idle_s_max) < now_s)
            .flat_map(|listed| self.contents.objects_of_backup(&listed.backup.name));
        let old = self.backups.drills.iter().rev().skip(DRILLS_KEPT);
        let drills = old.filter(|drill| {
            let listed = self.backups.get(&drill.backup);
            listed.and_then(|listed| self.backups.deciding_drill(&listed.backup)) != Some(*drill)
        });
        abandoned
            .chain(drills.map(|drill| ObjectName::new(&drill.name, ObjectKind::Drill)))
            .collect()
    }

    pub fn alerts(&self, policy: BackupPolicy, unix_s: u64) -> Vec<(Kind, String)> {
        let blocked = policy
            .keep_s
            .and_then(|keep_s| self.blocked_expiry(keep_s, unix_s));
        let overdue = |last_s: Option<u64>, interval_s: Option<u64>, subject: &str, key: &str| {
            let interval_s = interval_s?;
            match last_s.map(|last_s| unix_s.saturating_sub(last_s)) {
                None => Some(format!("There is no {subject}.")),
                Some(age_s) if age_s > interval_s => {
                    Some(format!("The last {subject} is older than archive.{key}."))
                }
                Some(_) => None,
            }
        };
        let backup_interval_s = match policy.backup_interval_s {
            None => self.last_backup_s().map(|_| BACKUP_INTERVAL_S_DEFAULT),
            Some(u64::MAX) => None,
            configured => configured,
        };
        let backup = overdue(
            self.last_backup_s(),
            backup_interval_s,
            "usable backup",
            "backup_interval",
        );
        let drill = overdue(
            self.last_equal_drill_s(),
            policy.drill_interval_s,
            "successful drill",
            "drill_interval",
        );
        let all = [
            (Kind::RecoveryGap, self.gap().or_else(|| self.upgrade())),
            (Kind::ExpiryBlocked, blocked),
            (Kind::BackupOverdue, backup),
            (Kind::DrillOverdue, drill),
            (Kind::DrillFailed, self.failed_drill()),
        ];
        all.into_iter()
            .filter_map(|(kind, text)| Some((kind, text?)))
            .collect()
    }

    /// Whether a backup may take the place of older ones.
    fn is_good(&self, listed: &ListedBackup) -> bool {
        self.is_sound(listed) && listed.backup.changed_values().is_none()
    }

    /// Whether nothing speaks against a backup, except that it may be inexact.
    fn is_sound(&self, listed: &ListedBackup) -> bool {
        let warnings = self.backups.warnings(&listed.backup);
        warnings
            .iter()
            .all(|one| matches!(one, BackupWarning::Inexact(_)))
            && self.state(listed) == BackupState::Usable
    }

    fn old_files(&self, keep_s: u64, unix_s: u64) -> &'a [Arc<Manifest>] {
        let files = self.contents.closed();
        self.log
            .map_or(&[], |log| files.expired(&log.start, unix_s, keep_s))
    }

    fn gap(&self) -> Option<String> {
        let newest = self.backups.finished().last()?;
        let name = &newest.backup.name;
        let reason = self.state(newest).problem()?;
        Some(format!(
            "The newest backup, {name}, cannot be rolled forward: {reason}."
        ))
    }

    /// Describes an upgrade of the source that every restore would have to repeat halfway.
    fn upgrade(&self) -> Option<String> {
        let source = self.log?.source_version.as_deref()?;
        let newest = &self.usable().next_back()?.backup;
        newest.version_before(source).map(|version| {
            format!(
                "The newest backup, {}, is from version {version}, and the source runs {source}. A restore \
                 needs both versions, and a drill is not possible.",
                newest.name
            )
        })
    }

    /// A backup within `keep_s` needs a little binlog from before it was finished, which is no problem.
    fn blocked_expiry(&self, keep_s: u64, unix_s: u64) -> Option<String> {
        let is_overdue = !self
            .expired_backups(keep_s.saturating_add(CHECK_VALID_S), unix_s)
            .is_empty();
        if let Some(backup) = self.backup_to_check(keep_s, unix_s).filter(|_| is_overdue) {
            return Some(format!(
                "Nothing expires until the leader has read {}. See its server log.",
                backup.name
            ));
        }
        let expired = self.expired_files(keep_s, unix_s).len();
        let first = self.old_files(keep_s, unix_s).get(expired)?;
        let cause = if let Some((object, reason)) = self.backups.unreadable().first() {
            format!("{object} cannot be read: {reason}")
        } else {
            let (replaced, now_s) = (
                self.expired_backups(keep_s, unix_s),
                self.contents.time_s(unix_s),
            );
            let outdated = self.backups.finished().iter().find(|listed| {
                listed.written_s.saturating_add(keep_s) < now_s
                    && !replaced.contains(&&*listed.backup.name)
                    && !listed.backup.gtids.contains_set(&first.gtids)
            })?;
            format!("no good backup has replaced {}", outdated.backup.name)
        };
        Some(format!(
            "The binlog from {} on is kept beyond archive.keep_for, because {cause}.",
            first.name
        ))
    }

    fn failed_drill(&self) -> Option<String> {
        let drill = self.backups.last_drill()?;
        (drill.verdict() != DrillVerdict::Passed).then(|| {
            format!(
                "The last drill, of {}, has the result '{}': {:.500}",
                drill.backup,
                drill.result,
                drill.detail.lines().next().unwrap_or_default()
            )
        })
    }
}

impl BackupState<'_> {
    /// Says why the backup is not usable.
    pub fn problem(&self) -> Option<String> {
        Some(match self {
            BackupState::Usable => return None,
            BackupState::Corrupt(corruption) => corruption.to_string(),
            BackupState::Gap(missing) => {
                format!(
                    "some or all of the binlog of {:.200} is missing",
                    missing.to_string()
                )
            }
            BackupState::Abandoned(gtids) => {
                format!(
                    "it has the abandoned transactions {:.200}",
                    gtids.to_string()
                )
            }
            BackupState::Unrelated => "it has transactions that this cluster does not".to_owned(),
        })
    }
}
