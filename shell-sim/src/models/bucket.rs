//! Models the archive's object store. A data object is represented by the transactions in it, which
//! come from the oracles' record of the log and not from the node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_archive::{
    Backup, Contents, Drill, DrillResult, Manifest, ManifestRead, Object, ObjectKind, ObjectName,
};
use kingbus_binlog::gtid::GtidSet;

use crate::rng::Rng;

/// The size of every intact object.
pub const OBJECT_BYTES: u64 = 100;

/// Another program's objects, which are named like those of kingbus.
const FOREIGN: [&str; 3] = ["backup.1.json", "backup.1.zst", "dump.sql.2.zst"];

/// What an object holds.
#[derive(Clone, Debug)]
pub enum Body {
    Data(GtidSet),
    Manifest(Arc<Manifest>),
    /// Any object of a backup.
    Backup(Arc<Backup>),
    Drill(Arc<Drill>),
    Foreign,
}

/// An object in the store.
#[derive(Clone, Debug)]
pub struct Stored {
    pub body: Body,
    pub listed: Object,
    /// Whether it can be read.
    pub is_sound: bool,
    /// Whether the leader has verified it. That result is cached, so later corruption that no listing
    /// shows cannot be detected.
    pub is_verified: bool,
}

/// The object store.
#[derive(Debug)]
pub struct Bucket {
    pub objects: BTreeMap<ObjectName, Stored>,
    /// The transactions of the files whose expiry has started.
    pub expired: GtidSet,
    /// The transactions of all closed files that have ever had a manifest.
    pub archived: GtidSet,
}

impl Default for Bucket {
    fn default() -> Bucket {
        let mut bucket = Bucket {
            objects: BTreeMap::new(),
            expired: GtidSet::new(),
            archived: GtidSet::new(),
        };
        for name in FOREIGN.into_iter().filter_map(ObjectName::parse) {
            bucket.put(name, Body::Foreign, true, 0);
        }
        bucket
    }
}

impl Bucket {
    /// Creates or replaces an object.
    pub fn put(&mut self, name: ObjectName, body: Body, is_sound: bool, unix_us: u64) {
        if let Body::Manifest(file) = &body
            && !file.is_partial()
        {
            self.archived.union(&file.gtids);
        }
        let stored = Stored {
            body,
            listed: Object {
                bytes: OBJECT_BYTES,
                written_us: unix_us,
                etag: 0,
            },
            is_sound,
            is_verified: false,
        };
        self.objects.insert(name, stored);
    }

    pub fn is_sound(&self, name: &ObjectName) -> bool {
        self.objects.get(name).is_some_and(|one| one.is_sound)
    }

    /// Whether a closed file can be downloaded.
    pub fn has_closed(&self, file: &str) -> bool {
        let kinds = [ObjectKind::Manifest, ObjectKind::Plain];
        kinds
            .iter()
            .all(|kind| self.is_sound(&ObjectName::new(file, *kind)))
    }

    /// Lists the store for a node whose downloads have failed on the `unreadable` objects.
    pub fn list(&self, unreadable: &BTreeMap<ObjectName, Object>) -> Contents {
        let objects: kingbus_archive::Objects = (self.objects.iter())
            .map(|(name, one)| (name.clone(), one.listed.clone()))
            .collect();
        let read = |stored: &Stored| match &stored.body {
            Body::Manifest(_) if !stored.is_sound => ManifestRead::Corrupt("EOF".to_owned()),
            Body::Manifest(file) => ManifestRead::Valid(Arc::new(Manifest {
                archived_s: stored.listed.written_us / 1_000_000,
                ..Manifest::clone(file)
            })),
            Body::Backup(backup) => ManifestRead::Backup(backup.clone()),
            Body::Drill(drill) => ManifestRead::Drill(drill.clone()),
            Body::Data(_) | Body::Foreign => ManifestRead::Foreign,
        };
        let manifests: BTreeMap<_, _> = (objects.keys())
            .filter(|name| Contents::must_read(name, &objects))
            .map(|name| (name.clone(), read(&self.objects[name])))
            .collect();
        let unreadable: BTreeSet<_> = (unreadable.iter())
            .filter(|(name, then)| objects.get(*name) == Some(*then))
            .map(|(name, _)| name.clone())
            .collect();
        Contents::new(objects, &manifests, &unreadable)
    }

    /// Returns the transactions in a manifest's objects, if all of them can be read.
    pub fn content_of(&self, file: &Manifest) -> Option<GtidSet> {
        let mut all = GtidSet::new();
        for (name, _) in file.objects() {
            match self.objects.get(&name).filter(|one| one.is_sound)?.body {
                Body::Data(ref gtids) => all.union(gtids),
                Body::Manifest(_) | Body::Backup(_) | Body::Drill(_) | Body::Foreign => {
                    return None;
                }
            }
        }
        Some(all)
    }

    /// Returns the transactions that can be restored from the store alone.
    pub fn restorable(&self) -> GtidSet {
        let mut all = GtidSet::new();
        for stored in self.objects.values().filter(|one| one.is_sound) {
            if let Body::Manifest(file) = &stored.body {
                all.union(&self.content_of(file).unwrap_or_default());
            }
        }
        all
    }

    /// Returns the backups that have their manifest and their data.
    pub fn backups(&self) -> impl Iterator<Item = &Backup> {
        self.objects
            .iter()
            .filter_map(|(name, stored)| match &stored.body {
                Body::Backup(backup) if name.kind == ObjectKind::Backup => self
                    .is_sound(&backup.object(ObjectKind::Piece(0)))
                    .then_some(&**backup),
                _ => None,
            })
    }

    /// Returns the result of a backup's only drill.
    pub fn drill_of(&self, backup: &Backup) -> Option<DrillResult> {
        match &self.objects.get(&drill_object(backup))?.body {
            Body::Drill(drill) => Some(drill.result),
            _ => None,
        }
    }

    /// Returns the transactions in the corrupt objects that look intact in a listing.
    pub fn silently_corrupt(&self) -> GtidSet {
        let mut all = GtidSet::new();
        for (name, stored) in &self.objects {
            let manifest = ObjectName::new(&name.file, ObjectKind::Manifest);
            let is_hidden =
                !stored.is_sound && stored.listed.bytes == OBJECT_BYTES && self.is_sound(&manifest);
            if let (true, Body::Data(gtids)) = (is_hidden, &stored.body) {
                all.union(gtids);
            }
        }
        all
    }

    /// Loses, truncates or silently corrupts an object of an eligible file. Returns the probe.
    pub fn harm(
        &mut self,
        rng: &mut Rng,
        is_eligible: impl Fn(&str) -> bool,
    ) -> Option<&'static str> {
        let names = self.objects.keys().filter(|name| is_eligible(&name.file));
        let names: Vec<_> = names.cloned().collect();
        let name = names.get(rng.below(names.len() as u64) as usize)?;
        let stored = self.objects.get_mut(name)?;
        // A part is read again only if a listing shows a change.
        match rng.below(3) {
            0 if name.kind == ObjectKind::Plain && !stored.is_verified => {
                stored.is_sound = false;
                Some("archive_object_corrupted")
            }
            1 => {
                (stored.is_sound, stored.listed.bytes) = (false, OBJECT_BYTES / 2);
                Some("archive_object_truncated")
            }
            _ => self.objects.remove(name).map(|_| "archive_object_lost"),
        }
    }
}

/// Returns the name of the record of a backup's drill.
pub fn drill_object(backup: &Backup) -> ObjectName {
    ObjectName::new(&format!("drill-{}", backup.name), ObjectKind::Drill)
}
