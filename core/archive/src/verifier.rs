//! Decides which archived files the leader reads again while it still has them: those that are about
//! to be purged, and those that changed after their manifest was written.

use std::collections::BTreeMap;
use std::sync::Arc;

use kingbus_base::types::Index;
use kingbus_log::state::index::ListedFile;
use kingbus_source::number;

use super::{Contents, Manifest, Object};

/// A verification stays valid this long if the object does not change, so that a large purge can
/// take several attempts.
const VALID_MS: u64 = 6 * 3_600_000;

/// Remembers which files have been read. Times are monotonic.
#[derive(Debug, Default)]
pub struct Verifier(BTreeMap<String, (Vec<Object>, u64)>);

impl Verifier {
    /// Returns the files to read, in order. `before` is the first entry that a pending purge keeps.
    pub fn due(
        &mut self,
        contents: &Contents,
        files: &[ListedFile],
        before: Option<Index>,
        now_ms: u64,
    ) -> Vec<Arc<Manifest>> {
        self.0.retain(|name, (objects, at_ms)| {
            let now = contents
                .all()
                .get(name)
                .map(|file| objects_of(contents, file));
            now.as_ref() == Some(objects) && now_ms < *at_ms + VALID_MS
        });
        let (purged, kept) =
            files.split_at(files.partition_point(|one| Some(one.file.first) < before));
        let is_kept = |name: &&str| {
            let at = kept.binary_search_by_key(&number(name), |one| number(&one.file.name));
            at.is_ok_and(|at| kept[at].file.name == *name)
        };
        let purged = purged.iter().map(|listed| &*listed.file.name);
        let due = purged
            .chain(contents.modified().filter(is_kept))
            .filter(|name| !contents.is_corrupt(name) && !self.0.contains_key(*name))
            .filter_map(|name| contents.all().get(name).cloned());
        due.collect()
    }

    /// Records that a file matched its manifest.
    pub fn passed(&mut self, contents: &Contents, file: &Manifest, now_ms: u64) {
        let objects = objects_of(contents, file);
        self.0.insert(file.name.clone(), (objects, now_ms));
    }

    /// Returns the first file before the entry `before` that must not be purged.
    pub fn unverified<'a>(
        &self,
        contents: &Contents,
        files: &'a [ListedFile],
        before: Index,
    ) -> Option<&'a str> {
        let mut purged = files.iter().take_while(|listed| listed.file.first < before);
        let found = purged.find(|listed| {
            let file = contents.intact(&listed.file.name);
            !contents.is_cold(&listed.file.name)
                && !file.is_some_and(|file| {
                    self.0.contains_key(&file.name) && file.gtids.contains_set(&listed.gtids)
                })
        });
        found.map(|listed| &*listed.file.name)
    }
}

fn objects_of(contents: &Contents, file: &Manifest) -> Vec<Object> {
    let objects = file
        .objects()
        .filter_map(|(name, _)| contents.object(&name));
    objects.cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, files};

    fn read_all(one: &mut Verifier, storage: &Storage, before: Option<u64>, now_ms: u64) -> String {
        let contents = storage.contents();
        let due = one.due(&contents, &files(1..=4), before.map(Index), now_ms);
        due.iter()
            .for_each(|file| one.passed(&contents, file, now_ms));
        due.iter().map(|file| &*file.name).collect()
    }

    #[test]
    fn file_is_read_before_a_purge_and_again_after_a_change() {
        let (mut verifier, mut storage) = (Verifier::default(), Storage::of(&[1, 2, 3]));
        assert_eq!(read_all(&mut verifier, &storage, None, 0), "");
        assert_eq!(read_all(&mut verifier, &storage, Some(300), 0), "b.1b.2");
        assert_eq!(read_all(&mut verifier, &storage, Some(300), 1), "");
        storage.put("b.2.zst", None);
        assert_eq!(read_all(&mut verifier, &storage, None, 1), "b.2");
        assert_eq!(
            read_all(&mut verifier, &storage, Some(300), VALID_MS),
            "b.1"
        );
    }

    #[test]
    fn purge_stops_at_a_file_that_is_unread_or_lost() {
        let (mut verifier, mut storage) = (Verifier::default(), Storage::of(&[1, 2, 3]));
        read_all(&mut verifier, &storage, Some(300), 0);
        let files = files(1..=4);
        let unverified =
            |storage: &Storage, before| verifier.unverified(&storage.contents(), &files, before);
        assert_eq!(unverified(&storage, Index(300)), None);
        assert_eq!(unverified(&storage, Index(400)), Some("b.3"));
        storage.remove("b.1.zst");
        assert_eq!(unverified(&storage, Index(300)), Some("b.1"));
    }
}
