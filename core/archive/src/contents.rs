//! Compares an archive's manifests with the objects that the storage lists: what is lost or corrupt,
//! what can be recovered, and what is no longer needed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use kingbus_binlog::gtid::GtidSet;
use kingbus_source::number;

use super::backups::{self, Backup, Backups, Drill, Recovery};
use super::{
    Inventory, LogState, Manifest, Object, ObjectKind, ObjectName, Objects, RetainedStart,
    SettingsVersions,
};

/// Older partial manifests are deleted. The second newest stays for readers that are using it.
const PARTIALS_KEPT: usize = 2;

/// The result of reading an object that is named like a manifest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManifestRead {
    Valid(Arc<Manifest>),
    Backup(Arc<Backup>),
    Drill(Arc<Drill>),
    /// It is not JSON, or it is an invalid manifest. The text is the reason.
    Corrupt(String),
    /// It may be intact, but it has a newer format or the storage denies access to it.
    Inaccessible(String),
    /// It has to be restored from a cold storage class first.
    Cold(String),
    /// Another program wrote it.
    Foreign,
}

/// An object that is lost or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    pub object: ObjectName,
    /// The reason, if the object exists.
    pub reason: Option<String>,
}

impl Corruption {
    /// Checks that an object is listed, with this size if one is known.
    pub(crate) fn of_size(
        objects: &Objects,
        object: ObjectName,
        expected: Option<u64>,
    ) -> Option<Corruption> {
        let reason = match (objects.get(&object), expected) {
            (None, _) => None,
            (Some(Object { bytes, .. }), Some(expected)) if *bytes != expected => {
                Some(format!("it has {bytes} bytes instead of {expected}"))
            }
            (Some(_), _) => return None,
        };
        Some(Corruption { object, reason })
    }
}

impl fmt::Display for Corruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.reason {
            Some(reason) => write!(f, "{} is corrupt: {reason}", self.object),
            None => write!(f, "{} is missing", self.object),
        }
    }
}

/// The newest run of archived binlog that has no gap and no known corruption.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recoverable {
    pub first_file: String,
    pub last_file: String,
    /// The transactions before the run, which a backup must contain.
    pub before: GtidSet,
    pub gtids: GtidSet,
    /// The earliest and the latest commit, in Unix microseconds.
    pub commits_us: Option<(u64, u64)>,
}

/// The state of an archive at one listing.
#[derive(Clone, Debug, Default)]
pub struct Contents {
    objects: Objects,
    closed: Arc<Inventory>,
    all: Inventory,
    /// The partial manifests, the longest of each file last, and whether each is intact.
    partials: Vec<(Arc<Manifest>, bool)>,
    /// By binlog file.
    corruption: BTreeMap<String, Corruption>,
    inaccessible: Vec<String>,
    /// The files whose manifest is cold, and whose data exists.
    cold: BTreeSet<String>,
    /// The files with objects that their manifest does not name.
    untidy: Vec<Arc<Manifest>>,
    /// The files with an object that is newer than their manifest.
    modified: Vec<Arc<Manifest>>,
    recoverable: Option<Recoverable>,
    backups: Backups,
    /// When the newest object was written, in Unix seconds.
    written_s: u64,
}

impl Contents {
    /// Whether an object is a manifest that has to be read. Those of a file that has since been closed do
    /// not, and neither does the start of a backup that has finished.
    pub fn must_read(name: &ObjectName, objects: &Objects) -> bool {
        match name.kind {
            ObjectKind::PartialManifest(_) => {
                !objects.contains_key(&ObjectName::new(&name.file, ObjectKind::Manifest))
            }
            ObjectKind::Started => {
                !objects.contains_key(&ObjectName::new(&name.file, ObjectKind::Backup))
            }
            ObjectKind::Manifest | ObjectKind::Backup | ObjectKind::Drill => true,
            ObjectKind::Plain
            | ObjectKind::Encrypted
            | ObjectKind::Part(_)
            | ObjectKind::Schemas(_)
            | ObjectKind::Piece(_)
            | ObjectKind::Checked
            | ObjectKind::Corrupt(_)
            | ObjectKind::Settings(_)
            | ObjectKind::Summary(_)
            | ObjectKind::Manifests(_) => false,
        }
    }

    /// Evaluates a listing. `unreadable` are the objects in which a download has found corruption.
    pub fn new<'a>(
        objects: Objects,
        manifests: impl IntoIterator<Item = (&'a ObjectName, &'a ManifestRead)>,
        unreadable: &BTreeSet<ObjectName>,
    ) -> Contents {
        let written_us = objects.values().map(|object| object.written_us).max();
        let mut contents = Contents::default();
        contents.extend(objects, manifests, unreadable);
        contents.finish(written_us.unwrap_or(0))
    }

    /// Adds the manifests of backups, or of files that follow all the others.
    pub(super) fn extend<'a>(
        &mut self,
        objects: Objects,
        manifests: impl IntoIterator<Item = (&'a ObjectName, &'a ManifestRead)>,
        unreadable: &BTreeSet<ObjectName>,
    ) {
        self.objects = objects;
        let (mut closed, mut partials) = (Vec::new(), Vec::new());
        for (name, read) in manifests {
            match read {
                _ if !name.is_binlog() => self.backups.add(name, read, &self.objects),
                ManifestRead::Valid(file) if file.is_partial() => partials.push(file.clone()),
                ManifestRead::Valid(file) => {
                    let found = self.corruption_in(file, unreadable);
                    self.add_corruption(found);
                    closed.push(file.clone());
                }
                // Without its data, nothing shows that kingbus wrote it.
                ManifestRead::Corrupt(reason) if self.has_data_of(name) => {
                    self.add_corruption(Some(Corruption {
                        object: name.clone(),
                        reason: Some(reason.clone()),
                    }));
                }
                ManifestRead::Inaccessible(text) => self.inaccessible.push(text.clone()),
                ManifestRead::Cold(text) => {
                    self.inaccessible.push(text.clone());
                    let file = self.has_data_of(name).then(|| name.file.clone());
                    self.cold.extend(file);
                }
                ManifestRead::Backup(_)
                | ManifestRead::Drill(_)
                | ManifestRead::Corrupt(_)
                | ManifestRead::Foreign => {}
            }
        }
        Arc::make_mut(&mut self.closed).extend(closed.clone());
        closed.extend(self.select_partials(partials, unreadable));
        let known = self.all.files().len();
        self.all.extend(closed);
        for file in &self.all.files()[known..] {
            if self
                .uploads_of(&file.name)
                .any(|(name, _)| !file.refers_to(name))
            {
                self.untidy.push(file.clone());
            }
            let written_us = |name| self.objects.get(&name).map(|object| object.written_us);
            if file
                .objects()
                .any(|(name, _)| written_us(name) > written_us(file.object()))
            {
                self.modified.push(file.clone());
            }
        }
    }

    /// Completes the evaluation. `written_us` is the time of the newest object.
    pub(super) fn finish(mut self, written_us: u64) -> Contents {
        self.written_s = written_us / 1_000_000;
        self.backups.sort();
        self.find_lost_manifests();
        self.recoverable = self.find_recoverable();
        self
    }

    /// Returns the closed files, which the nodes serve to clients.
    pub fn closed(&self) -> &Arc<Inventory> {
        &self.closed
    }

    /// Returns the closed files and the archived part of the open file.
    pub fn all(&self) -> &Inventory {
        &self.all
    }

    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    pub fn settings(&self) -> SettingsVersions<'_> {
        SettingsVersions::among(&self.objects)
    }

    /// Lists a backup's objects in the order in which to delete them.
    pub fn objects_of_backup(&self, name: &str) -> Vec<ObjectName> {
        backups::objects_of(name, &self.objects)
    }

    /// Returns the time as far as the storage's clock confirms it, so that one wrong clock deletes nothing.
    pub(super) fn time_s(&self, unix_s: u64) -> u64 {
        unix_s.min(self.written_s)
    }

    /// Whether the storage has no binlog that kingbus wrote.
    pub fn is_empty(&self) -> bool {
        self.all.files().is_empty() && self.corruption.is_empty() && self.inaccessible.is_empty()
    }

    /// Returns the lost and corrupt objects, at most one per binlog file.
    pub fn corruption(&self) -> impl Iterator<Item = &Corruption> {
        self.corruption.values()
    }

    /// Returns the corruption that raises an alert on this node. That excludes files that are being
    /// deleted because they have expired. A follower's listing may be old, so it leaves missing
    /// objects to the leader.
    pub fn corruption_to_report(
        &self,
        log: &LogState,
        keep_s: Option<u64>,
        unix_s: u64,
    ) -> Vec<&Corruption> {
        let recovery = Recovery::new(self, Some(log));
        let expired = keep_s.and_then(|keep_s| recovery.expired_files(keep_s, unix_s).last());
        let is_reported = |one: &&Corruption| {
            (log.is_leader || one.reason.is_some())
                && expired.is_none_or(|last| number(&one.object.file) > number(&last.name))
        };
        self.corruption().filter(is_reported).collect()
    }

    /// Describes everything that is known to be wrong. `oldest` is where the nodes' binlog starts.
    pub fn problems(&self, oldest: Option<&RetainedStart>) -> Vec<String> {
        let corrupt = self
            .corruption()
            .map(|one| format!("In the archive, {one}"));
        let forks = self.all.forks().map(ToString::to_string);
        let gaps = self.all.gaps(oldest).into_iter().map(|gap| gap.to_string());
        let inaccessible = self.inaccessible.iter().cloned();
        inaccessible
            .chain(corrupt)
            .chain(forks)
            .chain(gaps)
            .collect()
    }

    pub fn is_corrupt(&self, file: &str) -> bool {
        self.corruption.contains_key(file)
    }

    /// Returns the error of a manifest that may be intact but cannot be read, if there is one.
    pub fn inaccessible(&self) -> Option<&String> {
        self.inaccessible.last()
    }

    pub fn recoverable(&self) -> Option<&Recoverable> {
        self.recoverable.as_ref()
    }

    /// Returns the manifest of a closed file, if all its objects are in place.
    pub fn intact(&self, file: &str) -> Option<&Arc<Manifest>> {
        self.closed.get(file).filter(|_| !self.is_corrupt(file))
    }

    /// Returns the intact closed files from this one up to the next gap, fork or corruption.
    pub(super) fn intact_from(&self, file: &str) -> &[Arc<Manifest>] {
        let Some(first) = self.closed.position(file) else {
            return &[];
        };
        let run = first..self.closed.run_at(first).0.end;
        let end = self.corrupt_among(&self.closed, &run).min();
        &self.closed.files()[first..end.unwrap_or(run.end)]
    }

    /// Returns the names of the files with an object that is newer than their manifest.
    pub(super) fn modified(&self) -> impl Iterator<Item = &str> {
        self.modified.iter().map(|file| &*file.name)
    }

    /// Returns the number of objects.
    pub(super) fn objects(&self) -> usize {
        self.objects.size() + self.closed.summarized_objects()
    }

    /// Returns the objects, without those that a summary stands for.
    pub(super) fn listed(&self) -> &Objects {
        &self.objects
    }

    pub(super) fn is_cold(&self, file: &str) -> bool {
        self.cold.contains(file)
    }

    /// Whether an object has the name of the file's manifest.
    pub(super) fn has_manifest(&self, file: &str) -> bool {
        let name = ObjectName::new(file, ObjectKind::Manifest);
        self.objects.contains_key(&name)
    }

    pub(super) fn object(&self, name: &ObjectName) -> Option<&Object> {
        self.objects.get(name)
    }

    /// Returns the objects to delete so that `last` and all earlier files expire, in order. The
    /// oldest file goes first, so that a failure leaves no gap, and its manifest goes last, so that
    /// nothing is ever deleted that no manifest names.
    pub(super) fn objects_through(&self, first: &Manifest, last: &Manifest) -> Vec<ObjectName> {
        let range = number(&first.name)..=number(&last.name);
        let files = self.all.files().iter();
        let mut names = Vec::new();
        for file in files.filter(|file| range.contains(&number(&file.name))) {
            let uploads = self.uploads_of(&file.name).map(|(name, _)| name.clone());
            names.extend(uploads.filter(|name| *name != file.object()));
            names.extend((!file.is_partial()).then(|| file.data_object()));
            names.extend([ObjectName::corruption_marker(&file.name), file.object()]);
        }
        names.retain(|name| self.objects.contains_key(name));
        names
    }

    /// Returns the superseded parts, partial manifests and schema histories, oldest first.
    pub(super) fn garbage(&self) -> Vec<ObjectName> {
        let mut garbage = Vec::new();
        for file in &self.untidy {
            if self.is_corrupt(&file.name) {
                continue;
            }
            let partials = self.partials.iter().rev();
            let kept = partials
                .filter(|(partial, is_intact)| *is_intact && partial.name == file.name)
                .map(|(partial, _)| partial)
                .take(PARTIALS_KEPT);
            let is_needed = |name: &ObjectName| {
                let mut manifests = kept.clone().chain([file]);
                manifests.any(|one| one.refers_to(name))
            };
            // A newer object may belong to an upload in progress.
            let written_us = self.objects.get(&file.object()).map(|one| one.written_us);
            garbage.extend(
                self.uploads_of(&file.name)
                    .filter(|(name, one)| Some(one.written_us) <= written_us && !is_needed(name)),
            );
        }
        // The same transactions were archived under another file name.
        for (partial, _) in self.partials.iter().filter(|(one, _)| self.is_covered(one)) {
            if self.all.get(&partial.name).is_none() {
                garbage.extend(self.uploads_of(&partial.name));
            }
        }
        garbage.sort_by_key(|(name, object)| (object.written_us, *name));
        garbage.dedup();
        garbage.into_iter().map(|(name, _)| name.clone()).collect()
    }

    /// Lists the objects of a file that have an ID.
    fn uploads_of(&self, file: &str) -> impl Iterator<Item = (&ObjectName, &Object)> {
        let first = ObjectName::new(file, ObjectKind::PartialManifest(0));
        self.objects
            .range(first..=ObjectName::new(file, ObjectKind::Schemas(u32::MAX)))
    }

    fn has_data_of(&self, manifest: &ObjectName) -> bool {
        let has = |kind| (self.objects).contains_key(&ObjectName::new(&manifest.file, kind));
        manifest.kind == ObjectKind::Manifest
            && (has(ObjectKind::Plain) || has(ObjectKind::Encrypted))
    }

    fn add_corruption(&mut self, found: Option<Corruption>) {
        if let Some(found) = found {
            self.corruption.insert(found.object.file.clone(), found);
        }
    }

    fn corruption_in(&self, file: &Manifest, bad: &BTreeSet<ObjectName>) -> Option<Corruption> {
        file.objects().find_map(|(object, expected)| {
            Corruption::of_size(&self.objects, object.clone(), expected).or_else(|| {
                let reason = Some("checksum mismatch".to_owned());
                bad.contains(&object)
                    .then_some(Corruption { object, reason })
            })
        })
    }

    fn is_covered(&self, partial: &Manifest) -> bool {
        self.closed.transactions().contains_set(&partial.gtids)
    }

    /// Returns the longest intact partial manifest of each file that is not closed.
    fn select_partials(
        &mut self,
        mut partials: Vec<Arc<Manifest>>,
        unreadable: &BTreeSet<ObjectName>,
    ) -> Vec<Arc<Manifest>> {
        partials.sort_by_cached_key(|one| {
            let written_us = self.objects.get(&one.object()).map(|one| one.written_us);
            (one.name.clone(), one.bytes, written_us)
        });
        let mut selected: BTreeMap<String, Arc<Manifest>> = BTreeMap::new();
        for partial in partials {
            let found = self.corruption_in(&partial, unreadable);
            self.partials.push((partial.clone(), found.is_none()));
            let longest = selected.get(&partial.name).map(|one| one.bytes);
            match found {
                _ if self.is_covered(&partial) => {}
                Some(_) if longest == Some(partial.bytes) => {}
                Some(_) => self.add_corruption(found),
                None => {
                    self.corruption.remove(&partial.name);
                    selected.insert(partial.name.clone(), partial);
                }
            }
        }
        selected.into_values().collect()
    }

    /// Finds the data objects that lie in a gap and have no manifest.
    fn find_lost_manifests(&mut self) {
        let mut lost = Vec::new();
        for (file, next) in self.all.breaks() {
            let (first, last) = (number(&file.name), number(next.first_name()));
            if first.map(|first| first + 1) == last || file.missing_before(next).is_empty() {
                continue;
            }
            let name = |file: &Manifest| ObjectName::new(&file.name, ObjectKind::Manifest);
            let (from, to) = (name(file), name(next));
            let between = self.objects.range(from.clone()..to.max(from));
            let manifests =
                between.map(|(one, _)| ObjectName::new(&one.file, ObjectKind::Manifest));
            lost.extend(manifests.filter(|manifest| {
                (first < number(&manifest.file) && number(&manifest.file) < last)
                    && self.has_data_of(manifest)
                    && !self.objects.contains_key(manifest)
            }));
        }
        for object in lost {
            let reason = None;
            self.add_corruption(Some(Corruption { object, reason }));
        }
    }

    /// Returns the indexes of the corrupt files in a range. A partial manifest is selected only if it is
    /// intact.
    fn corrupt_among(
        &self,
        files: &Inventory,
        range: &Range<usize>,
    ) -> impl Iterator<Item = usize> {
        let corrupt = self
            .corruption
            .keys()
            .filter_map(|name| files.position(name));
        corrupt.filter(|at| range.contains(at) && !files.files()[*at].is_partial())
    }

    fn find_recoverable(&self) -> Option<Recoverable> {
        let is_intact = |file: &Arc<Manifest>| file.is_partial() || !self.is_corrupt(&file.name);
        let end = self.all.files().len() - self.all.lineage().iter().rev().position(is_intact)?;
        let (run, of_run) = self.all.run_at(end - 1);
        let broken = self.corrupt_among(&self.all, &(run.start..end)).max();
        let files = &self.all.files()[broken.map_or(run.start, |at| at + 1)..end];
        let (first, last) = (files.first()?, files.last()?);
        let mut gtids = of_run.intersection(&last.before.to_set());
        gtids.subtract(&first.before.to_set());
        gtids.union(&last.gtids);
        let earliest = files.iter().find_map(|file| file.first_commit_us);
        Some(Recoverable {
            first_file: first.first_name().to_owned(),
            last_file: last.name.clone(),
            before: first.before.to_set(),
            gtids,
            commits_us: earliest.zip(files.iter().rev().find_map(|file| file.last_commit_us)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, gtids};

    fn texts(names: impl IntoIterator<Item = impl ToString>) -> Vec<String> {
        names.into_iter().map(|name| name.to_string()).collect()
    }

    #[test]
    fn lost_truncated_and_unreadable_objects_end_the_recoverable_range() {
        let mut storage = Storage::of(&[1, 2, 3, 4, 5, 6, 7]).with_partial(8, &[1, 2]);
        storage.remove("b.1.zst");
        storage.object("b.2.zst").bytes = 7;
        storage.unreadable.insert(Storage::name("b.3.zst"));
        storage.remove("b.4.json");
        storage.put("b.5.json", Some(ManifestRead::Corrupt("EOF".to_owned())));
        let contents = storage.contents();
        assert_eq!(
            texts(contents.corruption()),
            [
                "b.1.zst is missing",
                "b.2.zst is corrupt: it has 7 bytes instead of 100",
                "b.3.zst is corrupt: checksum mismatch",
                "b.4.json is missing",
                "b.5.json is corrupt: EOF"
            ]
        );
        let range = contents.recoverable().expect("a range");
        assert_eq!(
            (&range.before, &range.gtids),
            (&gtids(1, 50), &gtids(51, 72))
        );
    }

    #[test]
    fn foreign_objects_are_neither_reported_nor_deleted() {
        let mut storage = Storage::of(&[1, 2, 3]);
        storage.put("backup.2.json", Some(ManifestRead::Foreign));
        storage.put("notes.1.json", Some(ManifestRead::Corrupt(String::new())));
        for name in ["shop.sql.1.zst", "backup.2.zst", "video.0000abcd.part"] {
            storage.put(name, None);
        }
        let contents = storage.contents();
        assert_eq!(contents.corruption().count(), 0);
        assert_eq!(contents.garbage(), []);
        let files = contents.closed().files();
        assert_eq!(
            texts(contents.objects_through(&files[0], &files[1])),
            ["b.1.zst", "b.1.json", "b.2.zst", "b.2.json"]
        );
    }

    #[test]
    fn longest_intact_partial_manifest_is_used() {
        let mut storage = Storage::of(&[1])
            .with_partial(2, &[1])
            .with_partial(2, &[1, 2]);
        let end = |storage: &Storage| storage.contents().all().transactions().clone();
        assert_eq!(end(&storage), gtids(1, 12));
        storage.remove("b.2.00000002.part");
        assert_eq!(end(&storage), gtids(1, 11));
        assert!(storage.contents().is_corrupt("b.2"));
        assert!(
            !storage
                .with_partial(2, &[1, 3])
                .contents()
                .is_corrupt("b.2")
        );
    }

    #[test]
    fn parts_are_deleted_once_nothing_needs_them() {
        let mut storage = Storage::of(&[1])
            .with_partial(2, &[1])
            .with_partial(2, &[2])
            .with_partial(2, &[2, 3]);
        storage.put("b.2.00000009.part", None);
        assert_eq!(
            texts(storage.contents().garbage()),
            ["b.2.00000001.part", "b.2.00000001.partial"]
        );
        storage.close(2);
        assert_eq!(storage.contents().garbage().len(), 7);
        storage.remove("b.2.zst");
        assert_eq!(storage.contents().garbage(), []);
    }
}
