//! Chooses the backup for a restore or a drill.

use std::sync::Arc;

use kingbus_api::input::zone::Zone;
use kingbus_binlog::gtid::GtidSet;

use super::{Backup, Backups, Method};
use crate::Corruption;

/// The backups that a command may use, newest first. There is at least one.
#[derive(Debug)]
pub struct Eligible<'a>(Vec<&'a Arc<Backup>>);

/// Why there is no backup to use.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChoiceError {
    #[error("There is no backup {0}. See `kingbus backups list`.")]
    Unknown(String),
    #[error("{name} cannot be restored: {corruption}.")]
    Corrupt {
        name: String,
        corruption: Corruption,
    },
    #[error(
        "The archive has no intact backup of this stream. Take one with `kingbus backups create`."
    )]
    NoneIntact,
    #[error(
        "The target is before {oldest}, which was taken {} UTC. `kingbus backups list` shows all backups.",
        Zone::UTC.format(*.taken_s)
    )]
    TargetTooEarly { oldest: String, taken_s: u64 },
}

impl Backups {
    /// Returns the backup with this name, if it can be read.
    pub fn named(&self, name: &str) -> Result<&Arc<Backup>, ChoiceError> {
        let Some(listed) = self.get(name) else {
            return Err(ChoiceError::Unknown(name.to_owned()));
        };
        if let Some(corruption) = &listed.corruption {
            return Err(ChoiceError::Corrupt {
                name: name.to_owned(),
                corruption: corruption.clone(),
            });
        }
        Ok(&listed.backup)
    }

    /// Returns the backup that the operator has named, or else the intact ones that have only `stored`
    /// transactions.
    pub fn eligible(
        &self,
        name: Option<&str>,
        stored: &GtidSet,
    ) -> Result<Eligible<'_>, ChoiceError> {
        let backups = match name {
            Some(name) => vec![self.named(name)?],
            None => self.before(stored).collect(),
        };
        if backups.is_empty() {
            return Err(ChoiceError::NoneIntact);
        }
        Ok(Eligible(backups))
    }
}

impl<'a> Eligible<'a> {
    pub fn newest(&self) -> &'a Arc<Backup> {
        self.0[0]
    }

    /// Returns the GTIDs from which a restore can start, newest first.
    pub fn starts(&self) -> Vec<&'a GtidSet> {
        self.0.iter().map(|backup| backup.latest_gtids()).collect()
    }

    /// Like [`before`](Self::before), but prefers an older backup to one with a warning, if it is restored in
    /// the same way and `has_binlog` up to the target.
    pub fn best_before(
        &self,
        backups: &Backups,
        target: &GtidSet,
        has_binlog: impl Fn(&Backup) -> bool,
    ) -> Result<&'a Arc<Backup>, ChoiceError> {
        let newest = self.before(target)?;
        if backups.warnings(newest).is_empty() {
            return Ok(newest);
        }
        let is_loaded = |backup: &Backup| matches!(backup.method, Method::Dump | Method::Clone);
        let best = self.0.iter().copied().find(|backup| {
            target.contains_set(backup.latest_gtids())
                && is_loaded(backup) == is_loaded(newest)
                && backups.warnings(backup).is_empty()
                && has_binlog(backup)
        });
        Ok(best.unwrap_or(newest))
    }

    /// Returns the newest one that has nothing after `target`.
    pub fn before(&self, target: &GtidSet) -> Result<&'a Arc<Backup>, ChoiceError> {
        let mut all = self.0.iter().copied();
        all.find(|backup| target.contains_set(backup.latest_gtids()))
            .ok_or_else(|| {
                let oldest = self.0.last().expect("there is at least one");
                ChoiceError::TargetTooEarly {
                    oldest: oldest.name.clone(),
                    taken_s: oldest.taken_s,
                }
            })
    }
}
