//! Lets one manifest stand for a thousand old files, so that a node neither reads nor keeps theirs.
//!
//! The files form *blocks* by their numbers. A summary's name has a fingerprint of the listed objects of its
//! block, so any full listing shows whether it is still true. One that is not is ignored and deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kingbus_base::fingerprint::Fingerprint;
use kingbus_binlog::gtid::GtidSet;
use kingbus_source::number;
use serde::{Deserialize, Serialize};

use super::{Contents, Manifest, Object, ObjectKind, ObjectName};

const BLOCK_FILES: u64 = if cfg!(test) { 4 } else { 1_000 };

/// A block with fewer files gets no summary.
const FILES_MIN: usize = if cfg!(test) { 2 } else { 100 };

/// Files expire one by one, so this many of the blocks that are due are read in full.
const EXPIRING_BLOCKS_MAX: usize = 10;

/// What the manifest of a block has in addition. Its other fields describe the files as if they were one,
/// with the name of the last.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    pub fingerprint: u32,
    pub objects: usize,
    /// When the oldest file was archived, in Unix seconds.
    pub archived_s: u64,
    /// The name and length of each file.
    pub files: Vec<(String, u64)>,
}

/// Which summaries may stand for their files.
#[derive(Clone, Debug, Default)]
pub struct SummaryPolicy {
    /// The node's oldest file. Each stored file is compared with its own manifest.
    pub first_stored: Option<String>,
    /// A file that was archived before this time is due to expire.
    pub expiry_s: u64,
}

/// The changes that bring an archive's summaries up to date.
#[derive(Debug, Default)]
pub struct SummaryChanges<'a> {
    /// Each with its files.
    pub new: Vec<(Manifest, &'a [Arc<Manifest>])>,
    pub outdated: Vec<ObjectName>,
}

/// The fingerprint and the number of each block's objects.
#[derive(Debug, Default)]
pub struct Blocks(BTreeMap<u64, (u32, usize)>);

pub(crate) fn block_of(file: &str) -> Option<u64> {
    Some(number(file)? / BLOCK_FILES)
}

/// Returns the part of their names that the objects of a summary share.
pub(crate) fn stem(block: u64) -> String {
    format!("summary.{block}")
}

impl Blocks {
    /// Takes a full listing.
    pub fn of<'a>(listed: impl Iterator<Item = (&'a ObjectName, &'a Object)>) -> Blocks {
        let mut blocks = Blocks::default();
        for (name, object) in listed.filter(|(name, _)| name.is_binlog()) {
            if let Some(block) = block_of(&name.file) {
                let (sum, count) = blocks.0.entry(block).or_default();
                let state = (name.to_string(), object.bytes, object.written_us);
                *sum = sum.wrapping_add(Fingerprint::of(&state) as u32);
                *count += 1;
            }
        }
        blocks
    }

    /// Whether an object is a summary that is still true. The newest block never has one, since the last
    /// file is always needed itself.
    pub fn is_summarized_by(&self, name: &ObjectName) -> bool {
        let ObjectKind::Summary(fingerprint) = name.kind else {
            return false;
        };
        let mut older = self.0.iter().rev().skip(1);
        older.any(|(block, (sum, _))| *sum == fingerprint && name.file == stem(*block))
    }
}

impl SummaryPolicy {
    /// Chooses among the true summaries. `corrupt` are the objects in which a download has found corruption.
    pub fn choose(
        &self,
        mut summaries: Vec<Arc<Manifest>>,
        corrupt: &BTreeSet<ObjectName>,
    ) -> Vec<Arc<Manifest>> {
        summaries.sort_by_key(|one| number(&one.name));
        let due = summaries.iter().take(EXPIRING_BLOCKS_MAX);
        let due = due.take_while(|one| self.is_due(one)).count();
        summaries.drain(..due);
        summaries.retain(|one| {
            let is_in_block = |name: &ObjectName| block_of(&name.file) == block_of(&one.name);
            self.is_purged(one) && !corrupt.iter().any(is_in_block)
        });
        summaries
    }

    fn is_purged(&self, summary: &Manifest) -> bool {
        let first = self.first_stored.as_deref();
        first.is_none_or(|first| number(&summary.name) < number(first))
    }

    fn is_due(&self, summary: &Manifest) -> bool {
        let due = |summary: &Arc<Summary>| summary.archived_s < self.expiry_s;
        summary.summary.as_ref().is_some_and(due)
    }
}

impl Contents {
    pub fn summary_changes(&self, policy: &SummaryPolicy) -> SummaryChanges<'_> {
        let blocks = Blocks::of(self.listed().iter());
        let mut changes = SummaryChanges::default();
        let mut current = BTreeSet::new();
        let files = self.closed().files();
        let mut closed = files.chunk_by(|one, next| block_of(&one.name) == block_of(&next.name));
        closed.next_back();
        for files in closed {
            if files[0].is_summary() {
                current.insert(files[0].object());
            } else if let Some(summary) = self.summary_of(files, &blocks) {
                current.insert(summary.object());
                // A block that is expiring would need a new one each time.
                if self.object(&summary.object()).is_none() && !policy.is_due(&summary) {
                    changes.new.push((summary, files));
                }
            }
        }
        changes.outdated.extend(
            self.listed()
                .keys()
                .filter(|name| match name.kind {
                    ObjectKind::Summary(id) | ObjectKind::Manifests(id) => {
                        !current.contains(&ObjectName::new(&name.file, ObjectKind::Summary(id)))
                    }
                    _ => false,
                })
                .cloned(),
        );
        changes
    }

    /// Returns `None` unless the block has nothing but intact files that continue each other.
    fn summary_of(&self, files: &[Arc<Manifest>], blocks: &Blocks) -> Option<Manifest> {
        let (first, last) = (files.first()?, files.last()?);
        let &(fingerprint, objects) = blocks.0.get(&block_of(&first.name)?)?;
        let named: usize = files.iter().map(|file| 1 + file.objects().count()).sum();
        let is_sound = files.len() >= FILES_MIN
            && named == objects
            && self.intact_from(&first.name).len() >= files.len()
            && files.iter().all(|file| file.cluster == first.cluster);
        if !is_sound {
            return None;
        }
        let mut gtids = GtidSet::new();
        files.iter().for_each(|file| gtids.union(&file.gtids));
        let timed = || files.iter().filter(|file| file.last_commit_us.is_some());
        let earliest = timed()
            .min_by_key(|file| file.first_commit_us)
            .unwrap_or(first);
        let latest = timed()
            .max_by_key(|file| file.last_commit_us)
            .unwrap_or(last);
        let summary = Summary {
            fingerprint,
            objects,
            archived_s: first.archived_s,
            files: Vec::from_iter(files.iter().map(|file| (file.name.clone(), file.bytes))),
        };
        Some(Manifest {
            format: last.format,
            cluster: last.cluster,
            name: last.name.clone(),
            bytes: files.iter().map(|file| file.bytes).sum(),
            scn: last.scn,
            first_commit: earliest.first_commit.clone(),
            first_commit_us: earliest.first_commit_us,
            last_commit: latest.last_commit.clone(),
            last_commit_us: latest.last_commit_us,
            before: first.before.clone(),
            gtids,
            summary: Some(Arc::new(summary)),
            ..Manifest::default()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, leader_from};
    use crate::listing_cache::tests::update_with;
    use crate::{Archiver, Cleanup, ListingCache};

    fn policy(first_stored: u64, expiry_s: u64) -> SummaryPolicy {
        SummaryPolicy {
            first_stored: Some(format!("b.{first_stored}")),
            expiry_s,
        }
    }

    fn summarized(files: u64) -> Storage {
        let mut storage = Storage::of(&Vec::from_iter(1..=files));
        storage.summarize(&storage.contents(), &policy(0, 0));
        storage
    }

    /// Returns the inventory of a node that has just started, and how many manifests it has read.
    fn started(storage: &Storage, policy: &SummaryPolicy) -> (String, usize) {
        let (contents, reads) = update_with(&mut ListingCache::default(), storage, policy);
        let names = contents.closed().files().iter().map(|file| {
            let mark = if file.is_summary() { "*" } else { "" };
            format!("{}{mark}", &file.name[2..])
        });
        (Vec::from_iter(names).join(" "), reads)
    }

    #[test]
    fn start_reads_only_the_manifests_of_stored_new_and_expiring_files() {
        let storage = summarized(13);
        assert_eq!(
            started(&storage, &policy(14, 0)),
            ("3* 7* 11* 12 13".into(), 2)
        );
        assert_eq!(started(&storage, &policy(11, 0)).0, "3* 7* 8 9 10 11 12 13");
        assert_eq!(
            started(&storage, &policy(14, 1_001)).0,
            "1 2 3 7* 11* 12 13"
        );
        assert_eq!(started(&summarized(401), &policy(402, 0)).1, 2);
    }

    #[test]
    fn summary_of_a_changed_block_is_ignored_and_deleted() {
        let changes: [fn(&mut Storage); 4] = [
            |storage| storage.remove("b.5.zst"),
            |storage| storage.object("b.5.zst").bytes = 7,
            |storage| storage.put("b.5.00000001.part", None),
            |storage| storage.unreadable.extend([Storage::name("b.5.zst")]),
        ];
        for change in changes {
            let (mut storage, policy) = (summarized(13), policy(14, 0));
            change(&mut storage);
            assert_eq!(started(&storage, &policy).0, "3* 4 5 6 7 11* 12 13");
            let (contents, _) = update_with(&mut ListingCache::default(), &storage, &policy);
            let SummaryChanges { new, outdated } = contents.summary_changes(&policy);
            assert!(new.is_empty());
            assert_eq!(
                Vec::from_iter(outdated.iter().map(|name| &*name.file)),
                ["summary.1"; 2]
            );
        }
    }

    #[test]
    fn expiry_stops_at_a_summary() {
        let mut storage = summarized(13);
        storage.set_clock_s(100_000);
        storage.close(14);
        let (contents, _) = update_with(&mut ListingCache::default(), &storage, &policy(14, 1_001));
        let age = (Some(1), 100_000);
        let names =
            Archiver::default().deletions(Cleanup::Expired, &contents, &leader_from(14), age, 0);
        assert_eq!(names.last(), Some(&Storage::name("b.3.json")));
    }
}
