//! Relates a node's binlog to the archive: which files are closed, and how far the archive lags.

use kingbus_api::states::SourceState;
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_log::state::index::ListedFile;

use super::{Contents, ObjectKind, ObjectName, RetainedStart};

/// The part of a node's status that archiving depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogState {
    pub is_leader: bool,
    pub term: u64,
    /// The first retained entry.
    pub first: Index,
    /// The start of the retained binlog.
    pub start: RetainedStart,
    /// The binlog file being written.
    pub current_file: String,
    pub executed: GtidSet,
    pub abandoned: GtidSet,
    /// Whether the source is connected.
    pub is_streaming: bool,
    /// The source's `VERSION()`.
    pub source_version: Option<String>,
    /// The number of the last transaction that the Raft log records as archived.
    pub archived: Option<u64>,
}

impl From<&Status> for LogState {
    fn from(status: &Status) -> LogState {
        let archive = status.consumers.iter().find(|known| known.name == ARCHIVE);
        LogState {
            is_leader: status.is_ready_leader(),
            term: status.term,
            first: Index(status.first),
            start: RetainedStart::from(status),
            current_file: status.binlog.file.clone(),
            executed: status.executed.clone(),
            abandoned: status.abandoned().gtids,
            is_streaming: status.source.state == SourceState::Streaming,
            source_version: status.source.version.clone(),
            archived: archive.map(|known| known.scn.number()),
        }
    }
}

impl LogState {
    /// Returns the node's transactions after the end of the archive.
    pub fn unarchived(&self, contents: &Contents) -> GtidSet {
        let mut newer = self.executed.minus(&self.start.purged);
        if let Some(last) = contents.all().files().last() {
            newer.subtract(&last.before.to_set());
            newer.subtract(&last.gtids);
        }
        newer
    }

    /// Whether a closed file that ends with the transaction `number` needs no upload. A cold manifest
    /// cannot be read, so it is trusted only if the Raft log records the file as archived.
    pub(super) fn is_archived(&self, contents: &Contents, file: &ListedFile, number: u64) -> bool {
        let name = &file.file.name;
        contents.intact(name).is_some() || contents.is_cold(name) && Some(number) <= self.archived
    }

    /// Returns the position to go back to if the Raft log records a file as archived that is now
    /// missing or corrupt. That pins the file until it has been uploaded again.
    pub fn rewind(&self, contents: &Contents, files: &[ListedFile]) -> Option<(Scn, Index)> {
        let (log, files) = self.skip_archived(contents, files);
        let mut closed = log.closed(files);
        let (file, _, number) =
            closed.find(|(one, _, number)| !self.is_archived(contents, one, *number))?;
        let before = number.saturating_sub(file.gtids.count());
        let scn = Scn::new(self.start.scn.generation(), before);
        (Some(number) <= self.archived).then_some((scn, file.file.first))
    }

    /// Returns the manifests that uploads may have added since a listing.
    pub fn awaited_manifests(&self, contents: &Contents, files: &[ListedFile]) -> Vec<ObjectName> {
        let (_, files) = self.skip_archived(contents, files);
        let names = files.iter().map(|listed| &listed.file.name);
        names
            .map(|name| ObjectName::new(name, ObjectKind::Manifest))
            .collect()
    }

    /// Leaves out the node's oldest files as far as the archive has them intact, except for the last with a
    /// transaction. Returns the remaining files, and the state of a node that has only those.
    pub(super) fn skip_archived<'a>(
        &self,
        contents: &Contents,
        files: &'a [ListedFile],
    ) -> (LogState, &'a [ListedFile]) {
        let mut log = self.clone();
        let Some((at, start)) = self.last_archived(contents, files) else {
            return (log, files);
        };
        log.start = start;
        (log, &files[at..])
    }

    /// The manifests form a chain. So if both ends match the node's files, so do the ones between them.
    fn last_archived(
        &self,
        contents: &Contents,
        files: &[ListedFile],
    ) -> Option<(usize, RetainedStart)> {
        let stored = contents.intact_from(&files.first()?.file.name);
        let closed = &stored[..stored.len().min(files.len() - 1)];
        let at = closed.iter().rposition(|file| !file.gtids.is_empty())?;
        let (last, listed) = (&stored[at], &files[at]);
        let mut purged = last.before.to_set();
        purged.union(&self.start.purged);
        let skipped = u64::try_from(purged.count_without(&self.start.purged)).ok()?;
        let number = self.start.scn.number().checked_add(skipped)?;
        let is_match = (&last.name, &last.gtids) == (&listed.file.name, &listed.gtids)
            && stored[0].scn_of(1).number() == self.start.scn.number()
            && last.scn_of(1).number() == number;
        is_match.then(|| {
            let scn = Scn::new(self.start.scn.generation(), number);
            let file = Some(last.name.clone());
            (at, RetainedStart { purged, scn, file })
        })
    }

    /// Returns the closed files among `files`, each with its successor and the number of the last
    /// transaction in or before it.
    pub(super) fn closed<'a>(
        &self,
        files: &'a [ListedFile],
    ) -> impl Iterator<Item = (&'a ListedFile, &'a ListedFile, u64)> + use<'a> {
        let mut number = self.start.scn.number().saturating_sub(1);
        files
            .iter()
            .zip(files.iter().skip(1))
            .map(move |(file, next)| {
                number = number.saturating_add(file.gtids.count());
                (file, next, number)
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, files, gtids, leader_from, manifest};
    use crate::{Manifest, ManifestRead};

    #[test]
    fn archived_files_are_skipped_up_to_the_first_problem() {
        let files = files(1..=6);
        let first = |storage: &Storage| {
            let (log, files) = leader_from(1).skip_archived(&storage.contents(), &files);
            assert_eq!(log.start, leader_from(files[0].file.ordinal).start);
            files[0].file.ordinal
        };
        assert_eq!(first(&Storage::of(&[1, 2, 3, 4, 5, 6])), 5);
        assert_eq!(first(&Storage::of(&[1, 2, 4, 5])), 2);
        assert_eq!(first(&Storage::of(&[2, 3])), 1);
        let mut storage = Storage::of(&[1, 2, 3, 4]);
        storage.remove("b.4.zst");
        assert_eq!(first(&storage), 3);
        storage.add(Manifest {
            gtids: gtids(21, 29),
            ..manifest(3)
        });
        assert_eq!(first(&storage), 1);
    }

    #[test]
    fn position_goes_back_to_a_lost_file_but_not_forward_to_a_new_one() {
        let log = LogState {
            archived: Some(30),
            ..leader_from(1)
        };
        let mut storage = Storage::of(&[1, 2, 3]);
        assert_eq!(log.rewind(&storage.contents(), &files(1..=5)), None);
        storage.put("b.2.json", Some(ManifestRead::Cold(String::new())));
        assert_eq!(log.rewind(&storage.contents(), &files(1..=5)), None);
        assert!(!leader_from(1).is_archived(&storage.contents(), &files(2..=2)[0], 20));
        storage.remove("b.2.zst");
        assert_eq!(
            log.rewind(&storage.contents(), &files(1..=5)),
            Some((Scn(10), Index(200)))
        );
    }
}
