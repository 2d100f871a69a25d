//! Plans one pass of the archiver: which files to upload, and whether the archive may be extended
//! by them.

use std::fmt;
use std::sync::Arc;

use kingbus_base::types::Index;
use kingbus_binlog::gtid::{GtidSet, Uuid};
use kingbus_binlog::scn::Scn;
use kingbus_log::state::index::ListedFile;

use super::{Contents, LogState, Manifest, Part};

/// Smaller parts are merged into the next upload, so that a file never has more than a few parts
/// plus one per this many bytes.
const MERGED_BYTES_MAX: u64 = 8 << 20;

/// One pass over the node's files, and the state at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    pub(super) log: LogState,
    /// The number of closed files and of corrupt ones in the latest listing of the storage.
    pub(super) listed: Option<(usize, usize)>,
    pub(super) includes_open_file: bool,
    pub(super) started_ms: u64,
}

/// The work for one closed file: upload it if necessary, then advance the archive's position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    pub file: &'a ListedFile,
    /// The transactions before the file.
    pub before: GtidSet,
    /// The last transaction in or before the file.
    pub last: LastScn,
    pub transfer: Option<Transfer>,
    /// Once the file is archived, entries before this one may be purged. `None` if the Raft log cannot
    /// record that yet.
    pub pin: Index,
}

/// Why a closed file is uploaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transfer {
    /// It has no manifest.
    New,
    /// One of its objects is lost or corrupt, so its manifest is replaced.
    Repair,
}

/// The SCN of a step's last transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastScn {
    /// The transaction is purged, so the first retained generation stands in for its own.
    Known(Scn),
    /// Only the number is certain. Search for it to get the generation.
    Search(Scn),
}

/// The upload of the open file's new transactions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OpenStep<'a> {
    pub file: &'a ListedFile,
    /// The transactions before the file.
    pub before: GtidSet,
    /// The number of the last of them.
    pub number_before: u64,
    /// What the archive already has of the file.
    pub base: Option<&'a Arc<Manifest>>,
}

/// Why the archive must not be extended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// It has these transactions, and the cluster does not.
    Diverged(GtidSet),
    /// This archived file and the cluster disagree about the order of transactions.
    Overlap(String),
    /// This cluster wrote it, and ours does not start where it ends.
    OtherCluster(Uuid),
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("it belongs to another history: ")?;
        match self {
            Conflict::Diverged(gtids) => write!(f, "this cluster does not have its GTIDs {gtids}"),
            Conflict::Overlap(file) => write!(f, "its {file} does not match this cluster's binlog"),
            Conflict::OtherCluster(uuid) => write!(
                f,
                "cluster {uuid} wrote it, and this cluster's binlog does not continue it"
            ),
        }?;
        f.write_str(
            ". Set archive.url to an empty location, or build the cluster with `kingbus import --archive`",
        )
    }
}

impl Round {
    /// Returns the entry to pin before the storage is contacted, if nothing is pinned yet. The
    /// binlog is then retained even if the storage never responds.
    pub fn initial_pin(&self) -> Option<Index> {
        let log = &self.log;
        (log.archived.is_none() && log.start.file.is_some()).then_some(log.first)
    }

    /// Returns the files that may need a step, and the round to plan those steps with. It is not the one for
    /// [`is_current`](Self::is_current).
    pub fn narrowed(&self, contents: &Contents, files: &[ListedFile]) -> (Round, Vec<ListedFile>) {
        let (log, files) = self.log.skip_archived(contents, files);
        (Round { log, ..*self }, files.to_vec())
    }

    /// Returns the steps for the node's `files`, in order. Stop at the first conflict or failure,
    /// so that the position never passes a file that is not archived.
    pub fn steps<'a>(
        &'a self,
        contents: &'a Contents,
        files: &'a [ListedFile],
    ) -> impl Iterator<Item = Result<Step<'a>, Conflict>> {
        let (first_scn, mut before) = (self.log.start.scn, self.log.start.purged.clone());
        self.log
            .closed(files)
            .filter_map(move |(file, next, number)| {
                let name = &file.file.name;
                // The pin would otherwise release binlog that has not been uploaded.
                assert!(
                    file.file.first < next.file.first,
                    "{name} is listed out of order"
                );
                if let Err(conflict) = check_namesake(contents, file) {
                    return Some(Err(conflict));
                }
                let transfer = match contents.has_manifest(name) && contents.is_corrupt(name) {
                    true => Some(Transfer::Repair),
                    false => {
                        (!self.log.is_archived(contents, file, number)).then_some(Transfer::New)
                    }
                };
                assert_transfer(contents, file, transfer);
                // In a run of files that are already archived, only the last moves the position.
                let ends_run =
                    contents.intact(&next.file.name).is_none() || files.last() == Some(next);
                let scn = Scn::new(first_scn.generation(), number);
                let step = (transfer.is_some() || ends_run).then(|| Step {
                    file,
                    before: before.clone(),
                    last: match number < first_scn.number() {
                        true => LastScn::Known(scn),
                        false => LastScn::Search(scn),
                    },
                    transfer,
                    pin: next.file.first,
                });
                before.union(&file.gtids);
                step.map(Ok)
            })
    }

    /// Returns the upload of the open file, if one is due. It follows the last of the
    /// [`steps`](Self::steps).
    pub fn open_step<'a>(
        &self,
        contents: &'a Contents,
        files: &'a [ListedFile],
    ) -> Result<Option<OpenStep<'a>>, Conflict> {
        let Some((file, closed)) = files.split_last().filter(|_| self.includes_open_file) else {
            return Ok(None);
        };
        check_namesake(contents, file)?;
        let base = contents.all().get(&file.file.name);
        if file.gtids.is_empty() || base.is_some_and(|base| base.gtids.contains_set(&file.gtids)) {
            return Ok(None);
        }
        assert!(
            closed.iter().all(|one| one.file.first <= file.file.first),
            "the open file is not the last"
        );
        let mut before = self.log.start.purged.clone();
        closed.iter().for_each(|one| before.union(&one.gtids));
        let last = self.log.closed(files).last().map(|(.., number)| number);
        Ok(Some(OpenStep {
            file,
            before,
            number_before: last.unwrap_or(self.log.start.scn.number().saturating_sub(1)),
            base,
        }))
    }

    /// Whether the remaining steps are still valid. If not, the next round starts over.
    ///
    /// Manifests count from the purged set. It also changes without a purge, when replication first starts.
    pub fn is_current(&self, now: &LogState) -> bool {
        now.is_leader && now.first == self.log.first && now.start.purged == self.log.start.purged
    }
}

impl OpenStep<'_> {
    /// Returns the parts of `base` that stay. The new part starts where they end.
    pub fn kept_parts(&self) -> &[Part] {
        let mut parts = self.base.map_or(&[][..], |base| &base.parts);
        let end = parts.last().map_or(0, |last| last.end);
        let mut new_bytes = self.file.bytes.saturating_sub(end);
        while let Some((last, earlier)) = parts.split_last()
            && last.bytes < MERGED_BYTES_MAX.min(2 * new_bytes)
        {
            (parts, new_bytes) = (earlier, new_bytes + last.bytes);
        }
        parts
    }
}

fn assert_transfer(contents: &Contents, file: &ListedFile, transfer: Option<Transfer>) {
    let name = &file.file.name;
    let stored = contents.intact(name);
    if transfer.is_some() {
        assert!(
            stored.is_none(),
            "an intact file is never overwritten: {name}"
        );
    } else {
        let is_complete = stored.is_some_and(|stored| stored.gtids.contains_set(&file.gtids));
        assert!(
            is_complete || contents.is_cold(name),
            "the pin passes a file only if its transactions are archived: {name}"
        );
    }
}

/// Fails if the archive has a closed file of the same name that lacks some of its transactions.
fn check_namesake(contents: &Contents, file: &ListedFile) -> Result<(), Conflict> {
    match contents.closed().get(&file.file.name) {
        Some(stored) if !stored.gtids.contains_set(&file.gtids) => {
            Err(Conflict::Overlap(stored.name.clone()))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that the archive holds this cluster's history. Call it before every write or delete, with
/// a state that is newer than the listing.
pub fn check_owner(contents: &Contents, cluster: Uuid, log: &LogState) -> Result<(), Conflict> {
    let foreign = contents.all().transactions().minus(&log.executed);
    if !foreign.is_empty() {
        return Err(Conflict::Diverged(foreign));
    }
    // Across a gap, equal GTIDs prove nothing: a restored server assigns them again.
    match contents.all().files().last() {
        Some(last)
            if last.cluster != cluster
                && log.start.starts_after(&last.name)
                && !log.start.missing_after(last).is_empty() =>
        {
            Err(Conflict::OtherCluster(last.cluster))
        }
        Some(_) | None => Ok(()),
    }
}

/// Checks that a new manifest continues the one before it, and that the one after it continues it.
pub fn check_chain(contents: &Contents, new: &Manifest) -> Result<(), Conflict> {
    let files = contents.closed().lineage();
    let (earlier, later) = files.split_at(files.partition_point(|file| file.order() < new.order()));
    let earlier = (earlier.iter())
        .rfind(|file| !file.gtids.is_empty())
        .filter(|file| !new.before.contains_set(&file.gtids));
    let later = (later.iter())
        .find(|file| file.name != new.name)
        .filter(|file| !file.before.contains_set(&new.gtids));
    match earlier.or(later) {
        Some(file) => Err(Conflict::Overlap(file.name.clone())),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, files, gtids, leader_from, manifest};

    fn round(log: LogState) -> Round {
        Round {
            log,
            listed: None,
            includes_open_file: true,
            started_ms: 0,
        }
    }

    /// Returns each step's transfer, and the entry that it pins.
    fn plan(storage: &Storage, last_file: u64) -> Vec<(Option<Transfer>, u64)> {
        let (round, contents) = (round(leader_from(1)), storage.contents());
        let files = files(1..=last_file);
        let steps = round.steps(&contents, &files).map(Result::unwrap);
        steps.map(|step| (step.transfer, step.pin.0)).collect()
    }

    #[test]
    fn position_skips_archived_files_but_never_a_missing_or_corrupt_one() {
        let (new, repair) = (Some(Transfer::New), Some(Transfer::Repair));
        assert_eq!(plan(&Storage::of(&[]), 3), [(new, 200), (new, 300)]);
        assert_eq!(plan(&Storage::of(&[]), 1), []);
        let mut storage = Storage::of(&[1, 2, 4]);
        assert_eq!(plan(&storage, 5), [(None, 300), (new, 400), (None, 500)]);
        storage.remove("b.2.zst");
        assert_eq!(plan(&storage, 3), [(None, 200), (repair, 300)]);
        // A deposed leader's successor may still be writing a file that is already archived.
        assert_eq!(plan(&Storage::of(&[1, 2, 3]), 3), [(None, 300)]);
    }

    #[test]
    fn steps_count_the_purged_transactions() {
        let (round, contents, files) = (round(leader_from(3)), Contents::default(), files(3..=5));
        let step = round.steps(&contents, &files).last().unwrap().unwrap();
        assert_eq!(
            (step.before, step.last),
            (gtids(1, 30), LastScn::Search(Scn(40)))
        );
        let open = round.open_step(&contents, &files).unwrap().unwrap();
        assert_eq!((open.before, open.number_before), (gtids(1, 40), 40));
    }

    #[test]
    fn open_file_is_uploaded_only_if_it_has_new_transactions() {
        let (round, mut files) = (round(leader_from(1)), files(1..=2));
        let contents = Storage::of(&[1]).with_partial(2, &[1, 2]).contents();
        let step = round.open_step(&contents, &files).unwrap().unwrap();
        assert_eq!(step.base.map(|base| base.parts.len()), Some(2));
        files[1].gtids = gtids(11, 12);
        assert_eq!(round.open_step(&contents, &files), Ok(None));
    }

    #[test]
    fn parts_stay_few_and_bytes_are_rarely_uploaded_again() {
        for (step_bytes, parts_max, amplification) in [(300, 12, 12), (10 << 20, 1_000, 1)] {
            let (mut base, mut file, mut uploaded) = (manifest(1), files(1..=1).remove(0), 0);
            for nth in 1..=1_000 {
                file.bytes = nth * step_bytes;
                let shared = Arc::new(base.clone());
                let step = OpenStep {
                    file: &file,
                    before: GtidSet::new(),
                    number_before: 0,
                    base: Some(&shared),
                };
                base.parts.truncate(step.kept_parts().len());
                let bytes = file.bytes - base.parts.last().map_or(0, |last| last.end);
                base.parts.push(Part {
                    bytes,
                    end: file.bytes,
                    ..Part::default()
                });
                uploaded += bytes;
                assert!(base.parts.len() <= parts_max);
            }
            assert!(uploaded <= amplification * file.bytes, "{uploaded}");
        }
    }

    #[test]
    fn archived_file_with_other_transactions_is_a_conflict() {
        let (round, mut files) = (round(leader_from(1)), files(1..=3));
        files[0].gtids = gtids(1, 11);
        assert_eq!(
            round.steps(&Storage::of(&[1]).contents(), &files).next(),
            Some(Err(Conflict::Overlap("b.1".to_owned())))
        );
    }

    #[test]
    fn another_cluster_may_continue_the_archive_only_without_a_gap() {
        let (own, other) = (Uuid::default(), Uuid([1; 16]));
        let contents = Storage::of(&[1]).with_partial(2, &[1, 2]).contents();
        assert_eq!(check_owner(&contents, own, &leader_from(5)), Ok(()));
        assert_eq!(check_owner(&contents, other, &leader_from(2)), Ok(()));
        assert_eq!(
            check_owner(&contents, other, &leader_from(5)),
            Err(Conflict::OtherCluster(own))
        );
        let restored = LogState {
            executed: gtids(1, 11),
            ..leader_from(1)
        };
        assert_eq!(
            check_owner(&contents, own, &restored),
            Err(Conflict::Diverged(gtids(12, 12)))
        );
    }

    #[test]
    fn manifest_must_fit_between_its_neighbours() {
        let contents = Storage::of(&[1, 3]).contents();
        let check = |before: GtidSet, gtids| {
            let new = Manifest {
                before: before.into(),
                gtids,
                ..manifest(2)
            };
            check_chain(&contents, &new)
        };
        let overlap = |name: &str| Err(Conflict::Overlap(name.to_owned()));
        assert_eq!(check(gtids(1, 10), gtids(11, 20)), Ok(()));
        assert_eq!(check(gtids(1, 9), gtids(10, 20)), overlap("b.1"));
        assert_eq!(check(gtids(1, 10), gtids(11, 21)), overlap("b.3"));
    }

    #[test]
    fn binlog_is_pinned_before_the_first_upload() {
        assert_eq!(round(leader_from(2)).initial_pin(), Some(Index(200)));
        let pinned = LogState {
            archived: Some(0),
            ..leader_from(2)
        };
        assert_eq!(round(pinned).initial_pin(), None);
    }

    #[test]
    fn new_start_of_the_binlog_or_lost_leadership_ends_a_round() {
        let round = round(leader_from(1));
        let mut started = leader_from(1);
        started.start.purged = gtids(1, 5);
        assert!(!round.is_current(&started));
        assert!(round.is_current(&leader_from(1)));
        assert!(!round.is_current(&leader_from(2)));
        assert!(!round.is_current(&LogState {
            is_leader: false,
            ..leader_from(1)
        }));
    }
}
