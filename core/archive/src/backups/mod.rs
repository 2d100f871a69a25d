//! Lists the base backups in an archive.
//!
//! ```text
//! NAME.started ──> NAME.00000000.piece, NAME.00000001.piece, ... ──> NAME.backup
//! ```
//!
//! A backup exists once its manifest does. The first object keeps its binlog from expiring in the meantime,
//! and shows that the pieces are ours if it never finishes.
//!
//! Corruption that keeps a piece's size shows only when the piece is read. The reader then leaves a marker,
//! so that every listing shows it.

mod choice;
mod drills;
mod formats;
mod recovery;
#[cfg(test)]
mod tests;
mod warnings;

use std::sync::Arc;

use kingbus_binlog::gtid::GtidSet;

pub use self::choice::{ChoiceError, Eligible};
pub use self::drills::{DrillOutcome, DrillVerdict};
pub use self::formats::{Backup, Drill, DrillResult, Method};
pub use self::recovery::{BackupPolicy, BackupState, Recovery, Window};
pub use self::warnings::{BackupWarning, Caveat};
use crate::{Corruption, ManifestRead, ObjectKind, ObjectName, Objects};

/// The backups and drills of one listing, oldest first.
#[derive(Clone, Debug, Default)]
pub struct Backups {
    finished: Vec<ListedBackup>,
    unfinished: Vec<ListedBackup>,
    /// The manifests that cannot be read, each with the reason.
    unreadable: Vec<(ObjectName, String)>,
    drills: Vec<Arc<Drill>>,
}

#[derive(Clone, Debug)]
pub struct ListedBackup {
    pub backup: Arc<Backup>,
    /// When its last object was written, in Unix seconds by the storage's clock.
    pub written_s: u64,
    /// When the leader last read all of it, by the same clock.
    pub checked_s: Option<u64>,
    /// Its first piece that is missing, has the wrong size, or is marked as corrupt.
    pub corruption: Option<Corruption>,
}

impl Backups {
    pub(crate) fn add(&mut self, name: &ObjectName, read: &ManifestRead, objects: &Objects) {
        match read {
            ManifestRead::Backup(backup) => {
                let mut own = objects_of(&backup.name, objects);
                own.retain(|one| !matches!(one.kind, ObjectKind::Checked | ObjectKind::Corrupt(_)));
                let written_us = own.iter().map(|name| objects[name].written_us).max();
                let checked = objects.get(&backup.object(ObjectKind::Checked));
                let checked_us = checked
                    .map(|marker| marker.written_us)
                    .filter(|us| Some(*us) >= written_us);
                let listed = ListedBackup {
                    backup: backup.clone(),
                    written_s: written_us.unwrap_or(0) / 1_000_000,
                    checked_s: checked_us.map(|us| us / 1_000_000),
                    corruption: corruption_in(backup, objects),
                };
                if name.kind == ObjectKind::Backup {
                    self.finished.push(listed);
                } else {
                    self.unfinished.push(listed);
                }
            }
            ManifestRead::Drill(drill) => self.drills.push(drill.clone()),
            ManifestRead::Corrupt(reason)
            | ManifestRead::Inaccessible(reason)
            | ManifestRead::Cold(reason) => {
                // Any other is another program's, or only informs.
                let started = ObjectName::new(&name.file, ObjectKind::Started);
                if name.kind == ObjectKind::Backup && objects.contains_key(&started) {
                    self.unreadable.push((name.clone(), reason.clone()));
                }
            }
            ManifestRead::Valid(_) | ManifestRead::Foreign => {}
        }
    }

    pub(crate) fn sort(&mut self) {
        self.finished
            .sort_by_key(|listed| (listed.backup.gtids.count(), listed.written_s));
        self.drills.sort_by_key(|drill| drill.ended_s);
    }

    /// Returns the backups in the order of their GTIDs.
    pub fn finished(&self) -> &[ListedBackup] {
        &self.finished
    }

    /// Returns those that are running, or were interrupted.
    pub fn unfinished(&self) -> &[ListedBackup] {
        &self.unfinished
    }

    pub fn unreadable(&self) -> &[(ObjectName, String)] {
        &self.unreadable
    }

    pub fn get(&self, name: &str) -> Option<&ListedBackup> {
        self.finished.iter().find(|one| one.backup.name == name)
    }

    /// Returns the intact backups that have nothing after `target`, newest first.
    fn before(&self, target: &GtidSet) -> impl Iterator<Item = &Arc<Backup>> {
        let intact = self.finished.iter().filter(|one| one.corruption.is_none());
        let abandoned = target.emptied();
        intact
            .rev()
            .map(|listed| &listed.backup)
            .filter(|backup| target.contains_set(backup.latest_gtids()))
            .filter(move |backup| backup.latest_gtids().applied_of(&abandoned).is_empty())
    }
}

/// Lists a backup's objects in the order in which to delete them. Without its manifest, the rest does not
/// look whole.
pub(crate) fn objects_of(backup: &str, objects: &Objects) -> Vec<ObjectName> {
    let [first, last] =
        [ObjectKind::Backup, ObjectKind::Started].map(|kind| ObjectName::new(backup, kind));
    objects
        .range(first..=last)
        .map(|(name, _)| name.clone())
        .collect()
}

fn corruption_in(backup: &Backup, objects: &Objects) -> Option<Corruption> {
    backup.pieces.iter().find_map(|piece| {
        let object = backup.object(ObjectKind::Piece(piece.id));
        Corruption::of_size(objects, object.clone(), Some(piece.object_bytes)).or_else(|| {
            let is_marked = objects.contains_key(&backup.object(ObjectKind::Corrupt(piece.id)));
            is_marked.then(|| Corruption {
                object,
                reason: Some("checksum mismatch".to_owned()),
            })
        })
    })
}
