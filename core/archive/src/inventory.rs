//! Lists the files of an archive and works out how far they extend the nodes' binlog into the past.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use kingbus_api::search::SearchKey;
use kingbus_api::status::Status;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use kingbus_source::number;

use super::Manifest;

/// The manifests, in the order of the log. Some may be [summaries](super::Summary).
#[derive(Clone, Debug, Default)]
pub struct Inventory {
    files: Vec<Arc<Manifest>>,
    /// The index of each file that does not continue those before it.
    forks: Vec<(usize, Fork)>,
    /// The transactions in the files since the last fork.
    transactions: GtidSet,
    /// The runs of files without a gap or a fork: the index of the first, and the transactions of all.
    runs: Vec<(usize, GtidSet)>,
    /// The index of each cluster's last file.
    last_of_cluster: BTreeMap<Uuid, usize>,
    bytes: u64,
    file_count: usize,
    summarized_objects: usize,
    last_summary: Option<usize>,
}

/// The start of a second history, which older versions did not always refuse.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fork {
    /// Its first file.
    pub file: String,
    /// The transactions of the earlier files that do not precede it.
    pub abandoned: GtidSet,
}

impl fmt::Display for Fork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "The archive has two histories: {} does not continue the earlier files, which contain {}. \
             Do not apply both; move the files of one history elsewhere.",
            self.file, self.abandoned
        )
    }
}

/// The start of the binlog that the nodes still have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RetainedStart {
    /// The transactions before it.
    pub purged: GtidSet,
    /// The SCN of its first transaction.
    pub scn: Scn,
    /// Its first file.
    pub file: Option<String>,
}

impl From<&Status> for RetainedStart {
    fn from(status: &Status) -> RetainedStart {
        RetainedStart {
            purged: status.purged.clone(),
            scn: status.first_scn,
            file: status.first_file.clone(),
        }
    }
}

impl RetainedStart {
    /// Whether a file of this name is older. Stored file names always increase.
    pub fn starts_after(&self, name: &str) -> bool {
        number(name) < self.file.as_deref().and_then(number)
    }

    pub(super) fn missing_after(&self, file: &Manifest) -> GtidSet {
        file.missing_until(&self.purged, self.scn.number().saturating_sub(1))
    }
}

/// Transactions that neither the archive nor the nodes have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The file before them.
    pub after: String,
    /// The transactions.
    pub missing: GtidSet,
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "The archive has a gap after {}. Missing GTIDs: {}",
            self.after, self.missing
        )
    }
}

impl Inventory {
    /// Creates an inventory from manifests in any order.
    pub fn new(files: Vec<Arc<Manifest>>) -> Inventory {
        let mut inventory = Inventory::default();
        inventory.extend(files);
        inventory
    }

    /// Adds files that follow all the others, in any order.
    pub(super) fn extend(&mut self, mut files: Vec<Arc<Manifest>>) {
        files.sort_by_cached_key(|file| (number(&file.name), file.name.clone()));
        for file in files {
            let (at, last) = (self.files.len(), self.files.last());
            assert!(last.is_none_or(|last| last.order() <= file.order()));
            let is_fork = !file.before.contains_set(&self.transactions);
            if is_fork {
                let abandoned = std::mem::take(&mut self.transactions).minus(&file.before.to_set());
                let file = file.first_name().to_owned();
                self.forks.push((at, Fork { file, abandoned }));
            }
            let continues =
                !is_fork && last.is_some_and(|last| last.missing_before(&file).is_empty());
            match self.runs.last_mut().filter(|_| continues) {
                Some((_, gtids)) => gtids.union(&file.gtids),
                None => self.runs.push((at, file.gtids.clone())),
            }
            self.transactions.union(&file.gtids);
            self.last_of_cluster.insert(file.cluster, at);
            self.bytes = self.bytes.saturating_add(file.bytes);
            self.file_count += file.file_count();
            if let Some(summary) = &file.summary {
                self.summarized_objects += summary.objects;
                self.last_summary = Some(at);
            }
            self.files.push(file);
        }
    }

    pub fn files(&self) -> &[Arc<Manifest>] {
        &self.files
    }

    /// Returns an inventory that has these files in place of their summary.
    pub fn expanded(&self, summary: &Manifest, mut files: Vec<Arc<Manifest>>) -> Inventory {
        let others = self.files.iter().filter(|one| one.name != summary.name);
        files.extend(others.cloned());
        Inventory::new(files)
    }

    /// Returns the number of files, including those in summaries.
    pub fn file_count(&self) -> usize {
        self.file_count
    }

    /// Returns what follows the oldest `count` files, each with how many of those it stands for.
    pub fn after_files(&self, mut count: usize) -> Vec<(&Arc<Manifest>, usize)> {
        let mut rest = Vec::new();
        for entry in &self.files {
            let skipped = count.min(entry.file_count());
            count -= skipped;
            rest.extend((skipped < entry.file_count()).then_some((entry, skipped)));
        }
        rest
    }

    pub(super) fn summarized_objects(&self) -> usize {
        self.summarized_objects
    }

    pub(super) fn last_summary(&self) -> Option<&Arc<Manifest>> {
        Some(&self.files[self.last_summary?])
    }

    /// Returns the size of all files.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Looks up a file by name, unless it is in a summary.
    pub fn get(&self, name: &str) -> Option<&Arc<Manifest>> {
        self.find(name).filter(|file| !file.is_summary())
    }

    /// Returns the manifest of a file, or the summary that has it.
    pub fn find(&self, name: &str) -> Option<&Arc<Manifest>> {
        let order = (number(name), name);
        let at = self.files.partition_point(|file| file.order() < order);
        self.files.get(at).filter(|file| file.has_file(name))
    }

    pub(super) fn position(&self, name: &str) -> Option<usize> {
        let order = (number(name), name);
        self.files
            .binary_search_by(|file| file.order().cmp(&order))
            .ok()
    }

    /// Returns the files around this one that have no gap or fork between them, and their transactions.
    pub(super) fn run_at(&self, at: usize) -> (Range<usize>, &GtidSet) {
        let next = self.runs.partition_point(|(first, _)| *first <= at);
        let end = self
            .runs
            .get(next)
            .map_or(self.files.len(), |(first, _)| *first);
        let (first, gtids) = &self.runs[next - 1];
        (*first..end, gtids)
    }

    /// Returns the files on either side of each gap or fork.
    pub(super) fn breaks(&self) -> impl Iterator<Item = (&Arc<Manifest>, &Arc<Manifest>)> {
        let later = self.runs.iter().skip(1);
        later.map(|(first, _)| (&self.files[first - 1], &self.files[*first]))
    }

    /// Returns the last file of each cluster that has written any.
    pub(super) fn last_of_each_cluster(&self) -> impl Iterator<Item = &Arc<Manifest>> {
        self.last_of_cluster.values().map(|at| &self.files[*at])
    }

    pub fn forks(&self) -> impl Iterator<Item = &Fork> {
        self.forks.iter().map(|(_, fork)| fork)
    }

    /// Returns the files of the newest history.
    pub fn lineage(&self) -> &[Arc<Manifest>] {
        self.lineage_before(self.files.len())
    }

    /// Returns the transactions in the files of the newest history.
    pub fn transactions(&self) -> &GtidSet {
        &self.transactions
    }

    fn lineage_before(&self, end: usize) -> &[Arc<Manifest>] {
        let fork = self.forks.iter().rfind(|(at, _)| *at < end);
        &self.files[fork.map_or(0, |(at, _)| *at)..end]
    }

    /// Returns the files that the nodes have purged, without those of a different history.
    pub fn before(&self, oldest: &RetainedStart) -> &[Arc<Manifest>] {
        let files = self.lineage_before(self.purged_count(oldest));
        let last = files.iter().rfind(|file| !file.gtids.is_empty());
        match last.is_none_or(|last| oldest.purged.contains_set(&last.gtids)) {
            true => files,
            false => &[],
        }
    }

    /// Returns the suffix of the purged files that reaches the nodes' binlog without a gap.
    pub fn contiguous_tail(&self, oldest: &RetainedStart) -> &[Arc<Manifest>] {
        let files = self.before(oldest);
        if files
            .last()
            .is_none_or(|last| !oldest.missing_after(last).is_empty())
        {
            return &[];
        }
        let end = self.purged_count(oldest);
        &self.files[self.run_at(end - 1).0.start..end]
    }

    fn purged_count(&self, oldest: &RetainedStart) -> usize {
        (self.files).partition_point(|file| oldest.starts_after(&file.name))
    }

    /// Returns the start of the binlog that the archive and the nodes have together.
    pub fn extend_start(&self, oldest: &RetainedStart) -> RetainedStart {
        let (files, mut wide) = (self.contiguous_tail(oldest), oldest.clone());
        if let Some((first, last)) = files.first().zip(files.last()) {
            let (_, of_run) = self.run_at(self.purged_count(oldest) - 1);
            wide.purged
                .subtract(&of_run.intersection(&last.before.to_set()));
            wide.purged.subtract(&last.gtids);
            (wide.scn, wide.file) = (first.scn_of(1), Some(first.first_name().to_owned()));
        }
        wide
    }

    /// Returns the gaps between files, and between the last file and the nodes' binlog.
    pub fn gaps(&self, oldest: Option<&RetainedStart>) -> Vec<Gap> {
        let between = self
            .breaks()
            .map(|(file, next)| (file, file.missing_before(next)));
        let last = self
            .files
            .last()
            .zip(oldest)
            .filter(|(last, oldest)| oldest.starts_after(&last.name));
        let all = between.chain(last.map(|(last, oldest)| (last, oldest.missing_after(last))));
        let gaps = all.filter(|(_, missing)| !missing.is_empty());
        gaps.map(|(file, missing)| Gap {
            after: file.name.clone(),
            missing,
        })
        .collect()
    }

    /// Returns the file that contains a transaction, and whether the transaction before that file
    /// is also archived.
    pub fn locate(
        &self,
        search_key: SearchKey,
        oldest: &RetainedStart,
    ) -> Option<(&Arc<Manifest>, bool)> {
        let files = self.before(oldest);
        let at = files.iter().position(|file| match search_key {
            SearchKey::Gtid(gtid) => file.gtids.contains(&gtid),
            SearchKey::Time(us) => file.last_commit_us >= Some(us),
            SearchKey::Scn(scn) => {
                (file.scn_of(1).number()..=file.scn.number()).contains(&scn.number())
            }
        })?;
        let earlier = files[..at].iter().rfind(|file| !file.gtids.is_empty());
        Some((
            &files[at],
            earlier.is_some_and(|file| file.missing_before(&files[at]).is_empty()),
        ))
    }

    /// Returns the oldest files that were archived more than `keep_s` ago by two clocks: this
    /// node's, and the storage's as of the last upload. Files that the nodes still have are kept,
    /// since they would be archived again. So are summaries.
    pub fn expired(&self, oldest: &RetainedStart, now_s: u64, keep_s: u64) -> &[Arc<Manifest>] {
        let now_s = self
            .files
            .last()
            .map_or(0, |last| last.archived_s.min(now_s));
        let files = self.before(oldest);
        let old = files.iter().take_while(|file| {
            !file.is_summary() && file.archived_s.saturating_add(keep_s) < now_s
        });
        &files[..old.count()]
    }
}
