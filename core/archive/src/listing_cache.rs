//! Remembers an archive's objects and manifests between listings, so that a change among the newest files is
//! evaluated without the older ones.
//!
//! ```text
//! files:  1 ... 99,900 | 99,901 ... 100,000
//!         settled      | evaluated after each listing
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_binlog::gtid::GtidSet;
use kingbus_source::number;

use super::summary::block_of;
use super::{Contents, Manifest, ManifestRead, Object, ObjectKind, ObjectName, Objects};

/// This many of the newest files are not settled, and at most twice as many.
const RECENT_FILES: usize = if cfg!(test) { 2 } else { 32 };

#[derive(Debug, Default)]
pub struct ListingCache {
    objects: Objects,
    reads: BTreeMap<ObjectName, ManifestRead>,
    /// The objects that mark corruption.
    markers: BTreeSet<ObjectName>,
    /// The files whose objects have changed since the last evaluation.
    changed: BTreeSet<String>,
    /// The evaluation of the files with numbers below `boundary`, given the `unreadable` objects.
    settled: Contents,
    boundary: Option<u64>,
    unreadable: BTreeSet<ObjectName>,
    /// The reads that it does not include.
    recent: BTreeSet<ObjectName>,
    /// When the newest object was written.
    written_us: u64,
    common_gtids: Arc<GtidSet>,
    /// By block. Each is among the `reads` in place of its files, whose objects are left out.
    summaries: BTreeMap<u64, Arc<Manifest>>,
}

impl ListingCache {
    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    /// Returns the known objects whose names start with a prefix.
    pub fn starting_with<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a ObjectName> {
        let stem = prefix.trim_end_matches('.');
        let objects = self
            .objects
            .range(ObjectName::new(stem, ObjectKind::Manifest)..);
        objects
            .map_while(move |(name, _)| name.file.starts_with(stem).then_some(name))
            .filter(move |name| name.file.starts_with(prefix) || name.file == stem)
    }

    /// Takes a full listing, and the summaries that stand for some of its files.
    pub fn replace_all(
        &mut self,
        mut listed: Vec<(ObjectName, Object)>,
        summaries: Vec<Arc<Manifest>>,
    ) {
        let by_block = summaries
            .into_iter()
            .filter_map(|one| Some((block_of(&one.name)?, one)));
        let wanted = BTreeMap::from_iter(by_block);
        let key = |summary: &Manifest| ObjectName::new(&summary.name, ObjectKind::Manifest);
        let is_dropped = |block: &u64, old: &mut Arc<Manifest>| {
            wanted
                .get(block)
                .is_none_or(|new| new.object() != old.object())
        };
        for (_, old) in Vec::from_iter(self.summaries.extract_if(.., is_dropped)) {
            self.forget_read(&key(&old));
        }
        listed.retain(|(name, _)| !is_summarized(name, &wanted));
        self.replace(&[String::new()], listed);
        for (block, summary) in wanted {
            if !self.summaries.contains_key(&block) {
                self.forget_read(&key(&summary));
                self.set_read(key(&summary), ManifestRead::Valid(summary.clone()));
                self.summaries.insert(block, summary);
            }
        }
    }

    /// Takes a listing of all objects with these prefixes.
    pub fn replace(&mut self, prefixes: &[String], mut listed: Vec<(ObjectName, Object)>) {
        listed.sort_unstable_by(|(one, _), (other, _)| one.cmp(other));
        let known = prefixes
            .iter()
            .flat_map(|prefix| self.starting_with(prefix));
        let gone = known.filter(|name| listed.binary_search_by(|(one, _)| one.cmp(name)).is_err());
        for name in Vec::from_iter(gone.cloned()) {
            self.set(name, None);
        }
        if prefixes.iter().any(String::is_empty) {
            self.written_us = 0;
        }
        for (name, object) in listed {
            self.set(name, Some(object));
        }
    }

    /// Records the state of one object.
    pub fn set(&mut self, name: ObjectName, object: Option<Object>) {
        self.written_us = self
            .written_us
            .max(object.as_ref().map_or(0, |one| one.written_us));
        if self.objects.get(&name) == object.as_ref() || is_summarized(&name, &self.summaries) {
            return;
        }
        self.forget_read(&name);
        if matches!(name.kind, ObjectKind::Corrupt(_)) {
            self.markers.insert(name.clone());
        }
        match object {
            Some(object) => self.objects.insert_mut(name, object),
            None => drop(self.objects.remove_mut(&name)),
        }
    }

    /// Has a manifest read again.
    pub fn forget_read(&mut self, name: &ObjectName) {
        if is_summarized(name, &self.summaries) {
            return;
        }
        if name.is_binlog() && number(&name.file) < self.boundary {
            self.unsettle();
        }
        self.reads.remove(name);
        self.recent.remove(name);
        self.changed.insert(name.file.clone());
    }

    /// Returns the manifests that have to be read, in the order of their names.
    pub fn unread(&self) -> Vec<(ObjectName, Object)> {
        let objects = self.changed.iter().flat_map(|file| self.objects_of(file));
        let unread = objects.filter(|(name, _)| {
            Contents::must_read(name, &self.objects) && !self.reads.contains_key(name)
        });
        unread
            .map(|(name, object)| (name.clone(), object.clone()))
            .collect()
    }

    pub fn set_read(&mut self, name: ObjectName, mut read: ManifestRead) {
        if let ManifestRead::Valid(file) = &mut read {
            let file = Arc::make_mut(file);
            file.before.share(&mut self.common_gtids);
            // A clone has no spare capacity.
            file.gtids = file.gtids.clone();
        }
        self.recent.insert(name.clone());
        self.reads.insert(name, read);
    }

    /// Returns the objects that the manifests of changed files name, and that are not known to exist.
    pub fn unknown(&self) -> Vec<ObjectName> {
        let objects = self.changed.iter().flat_map(|file| self.objects_of(file));
        let named = objects.filter_map(|(name, _)| match self.reads.get(name) {
            Some(ManifestRead::Valid(file)) => Some(file.objects()),
            _ => None,
        });
        let names = named.flatten().map(|(name, _)| name);
        names
            .filter(|name| !self.objects.contains_key(name))
            .collect()
    }

    /// Returns the data of binlog files that any reader has found corrupt, unless it has been replaced since.
    fn marked(&mut self) -> Vec<ObjectName> {
        let objects = &self.objects;
        self.markers.retain(|marker| objects.contains_key(marker));
        let data = self.markers.iter().flat_map(|marker| {
            let is_older = |name: &ObjectName| {
                objects
                    .get(name)
                    .is_some_and(|data| data.written_us <= objects[marker].written_us)
            };
            let names = [ObjectKind::Plain, ObjectKind::Encrypted]
                .map(|kind| ObjectName::new(&marker.file, kind));
            names.into_iter().filter(is_older)
        });
        data.collect()
    }

    /// Returns what [`Contents::new`] would, if it were also given the objects that are marked as corrupt.
    pub fn contents(&mut self, mut unreadable: BTreeSet<ObjectName>) -> Contents {
        unreadable.extend(self.marked());
        if self.unreadable != unreadable {
            self.unreadable = unreadable;
            self.unsettle();
        }
        self.changed.clear();
        for name in self
            .recent
            .extract_if(.., |name| !Contents::must_read(name, &self.objects))
        {
            self.reads.remove(&name);
        }
        self.settle();
        let mut contents = self.settled.clone();
        let reads = self.recent.iter().map(|name| (name, &self.reads[name]));
        contents.extend(self.objects.clone(), reads, &self.unreadable);
        contents.finish(self.written_us)
    }

    /// Moves the boundary, but never past an open file, which a later one may turn out to cover.
    fn settle(&mut self) {
        let binlog = self.recent.iter().filter(|name| name.is_binlog());
        let mut numbers = Vec::from_iter(binlog.clone().map(|name| number(&name.file)));
        if numbers.len() <= 2 * RECENT_FILES {
            return;
        }
        numbers.sort_unstable();
        let open = binlog.filter(|name| {
            name.kind != ObjectKind::Manifest && matches!(self.reads[name], ManifestRead::Valid(_))
        });
        let boundary = open
            .map(|name| number(&name.file))
            .fold(numbers[numbers.len() - RECENT_FILES], Option::min);
        let is_old = |name: &ObjectName| name.is_binlog() && number(&name.file) < boundary;
        let old = Vec::from_iter(self.recent.extract_if(.., is_old));
        let reads = old.iter().map(|name| (name, &self.reads[name]));
        self.settled
            .extend(self.objects.clone(), reads, &self.unreadable);
        self.boundary = boundary;
    }

    fn unsettle(&mut self) {
        if self.boundary.take().is_some() {
            self.settled = Contents::default();
            self.recent = self.reads.keys().cloned().collect();
        }
    }

    fn objects_of<'a>(
        &'a self,
        file: &'a str,
    ) -> impl Iterator<Item = (&'a ObjectName, &'a Object)> {
        let objects = self
            .objects
            .range(ObjectName::new(file, ObjectKind::Manifest)..);
        objects.take_while(move |(name, _)| name.file == file)
    }
}

fn is_summarized(name: &ObjectName, summaries: &BTreeMap<u64, Arc<Manifest>>) -> bool {
    name.is_binlog() && block_of(&name.file).is_some_and(|block| summaries.contains_key(&block))
}

#[cfg(test)]
pub(crate) mod tests {
    use kingbus_base::fingerprint::Fingerprint;

    use super::*;
    use crate::fixtures::{Storage, gtids, leader_from, manifest};
    use crate::{Blocks, Inventory, SummaryPolicy};

    fn update(cache: &mut ListingCache, storage: &Storage) -> (Contents, usize) {
        update_with(cache, storage, &SummaryPolicy::default())
    }

    /// Returns the contents and the number of the files' manifests that were read.
    pub(crate) fn update_with(
        cache: &mut ListingCache,
        storage: &Storage,
        policy: &SummaryPolicy,
    ) -> (Contents, usize) {
        let listed = storage.listing();
        let blocks = Blocks::of(listed.iter().map(|(name, object)| (name, object)));
        let names = listed
            .iter()
            .filter(|(name, _)| blocks.is_summarized_by(name));
        let summaries = Vec::from_iter(names.map(|(name, _)| match storage.read(name) {
            ManifestRead::Valid(summary) => summary,
            other => panic!("{other:?}"),
        }));
        cache.replace_all(listed, policy.choose(summaries, &storage.unreadable));
        let unread = cache.unread();
        for (name, _) in &unread {
            cache.set_read(name.clone(), storage.read(name));
        }
        (cache.contents(storage.unreadable.clone()), unread.len())
    }

    fn describe(contents: &Contents) -> String {
        let start = leader_from(9).start;
        let files = |inventory: &Inventory| {
            let all = inventory.files().iter().flat_map(|one| one.files());
            format!("{:?} {}", Vec::from_iter(all), inventory.file_count())
        };
        format!(
            "{:?}",
            (
                (files(contents.all()), files(contents.closed())),
                (contents.objects(), contents.all().transactions()),
                (contents.problems(Some(&start)), contents.recoverable()),
                (contents.garbage(), contents.closed().extend_start(&start)),
                BTreeSet::from_iter(contents.modified().filter(|name| !start.starts_after(name))),
            )
        )
    }

    #[test]
    fn any_changes_give_the_contents_of_a_fresh_listing() {
        let mut summaries = 0;
        for seed in 0..400_u64 {
            let (mut storage, mut cache) = (Storage::default(), ListingCache::default());
            let mut last = 0;
            for step in 0..40_u32 {
                let draw = |below: u64| Fingerprint::of(&(seed, step, below)) % below;
                let mut names = storage.listing();
                names.retain(|(name, _)| name.is_binlog());
                let any = names
                    .get(draw(names.len() as u64 + 1) as usize)
                    .map(|(name, _)| name.to_string());
                match (draw(24), any) {
                    (0, Some(name)) => storage.remove(&name),
                    (1, Some(name)) => storage.put(&name, None),
                    (2, Some(name)) => drop(storage.unreadable.insert(Storage::name(&name))),
                    (3, _) => storage.close(1 + draw(last + 1)),
                    (4, _) => last += 1,
                    (5, _) => storage.add(Manifest {
                        before: gtids(1, 3).into(),
                        ..manifest(last + 1)
                    }),
                    (6..=9, _) => storage = storage.with_partial(last + 1, &[step]),
                    _ => {
                        last += 1;
                        storage.close(last);
                    }
                }
                let policy = SummaryPolicy {
                    first_stored: Some("b.9".to_owned()),
                    expiry_s: if draw(8) == 0 { 2_000 } else { 0 },
                };
                let (cached, _) = update_with(&mut cache, &storage, &policy);
                let fresh = storage.contents();
                assert_eq!(describe(&cached), describe(&fresh), "{seed} {step}");
                let mut own = cached.all().files().iter().filter(|one| !one.is_summary());
                assert!(own.all(|one| fresh.all().get(&one.name) == Some(one)));
                summaries += usize::from(cached.closed().last_summary().is_some());
                if seed % 2 == 0 {
                    storage.summarize(&cached, &policy);
                }
            }
        }
        assert!(summaries > 500, "{summaries}");
    }

    #[test]
    fn new_file_is_evaluated_without_the_old_ones() {
        let (mut storage, mut cache) = (Storage::default(), ListingCache::default());
        for n in 1..=120 {
            storage.close(n);
            let (contents, reads) = update(&mut cache, &storage);
            assert_eq!((contents.closed().files().len(), reads), (n as usize, 1));
            assert!(cache.recent.len() <= 2 * RECENT_FILES);
        }
        assert_eq!(cache.starting_with("b.11.").count(), 2);
        assert_eq!(cache.starting_with("b.11").count(), 22);
    }
}
