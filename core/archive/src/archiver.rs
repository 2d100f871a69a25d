//! Decides what the archiver uploads, how far a purge may proceed, and which archived files expire.
//!
//! The archiver works in rounds, on the leader only. Progress is derived from the storage's
//! contents, so a new leader resumes where the last one stopped. The position of the consumer
//! [`ARCHIVE`] in the Raft log pins everything that is not archived yet.

use std::sync::Arc;

use kingbus_api::states::NodeRole;
use kingbus_api::status::Status;
use kingbus_base::types::Index;
use kingbus_binlog::gtid::GtidSet;
use kingbus_binlog::scn::Scn;
use kingbus_log::state::consumers::ARCHIVE;
use kingbus_log::state::index::ListedFile;

use super::{Inventory, Manifest, RetainedStart};

/// Delay after a failed round. It doubles up to the limit while an upload keeps failing, since each
/// attempt transfers the file again.
const RETRY_MS_MIN: u64 = 2_000;
const RETRY_MS_MAX: u64 = 60_000;

/// Delay after the storage refuses a delete, as it does under an object lock.
const DELETE_RETRY_MS: u64 = 3_600_000;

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
    /// The number of the last transaction that the Raft log records as archived.
    pub archived: Option<u64>,
}

impl From<&Status> for LogState {
    fn from(status: &Status) -> LogState {
        let archive = status.consumers.iter().find(|known| known.name == ARCHIVE);
        LogState {
            is_leader: status.role == NodeRole::Leader,
            term: status.term,
            first: Index(status.first),
            start: RetainedStart::from(status),
            current_file: status.binlog.file.clone(),
            archived: archive.map(|known| known.scn.number()),
        }
    }
}

impl LogState {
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

/// The archiver's state between rounds.
#[derive(Debug, Default)]
pub struct Archiver {
    /// The last round, if it completed.
    completed: Option<Round>,
    /// Upload attempts since the last success.
    attempts: u32,
    /// No delete is attempted before this time.
    deletes_from_ms: u64,
}

/// One pass over the closed files, and the state at its start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Round {
    log: LogState,
    /// The number of files in the latest listing of the storage.
    listed: Option<usize>,
}

/// The work for one closed file: upload it if necessary, then advance the archive's position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Step<'a> {
    pub file: &'a ListedFile,
    /// The transactions before the file.
    pub before: GtidSet,
    /// The last transaction in or before the file.
    pub last: LastScn,
    /// Whether the storage lacks the file.
    pub needs_upload: bool,
    /// Once the file is archived, entries before this one may be purged.
    pub pin: Index,
}

/// The SCN of a step's last transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastScn {
    /// The transaction is purged, so the first retained generation stands in for its own.
    Known(Scn),
    /// Only the number is certain. Search for it to get the generation.
    Search(Scn),
}

/// The storage holds a file of this name with other transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Conflict<'a>(pub &'a str);

impl Archiver {
    /// Starts a round, unless this node is not the leader or nothing has changed since the last
    /// completed one.
    pub fn begin(
        &mut self,
        log: LogState,
        listing: Option<&Inventory>,
        is_reconfigured: bool,
    ) -> Option<Round> {
        let listed = listing.map(|inventory| inventory.files().len());
        let round = Round { log, listed };
        let is_repeat = !is_reconfigured && self.completed.as_ref() == Some(&round);
        if !round.log.is_leader || is_repeat {
            return None;
        }
        self.completed = None;
        Some(round)
    }

    /// Records that a round ended without an error.
    pub fn complete(&mut self, round: Round) {
        self.completed = Some(round);
    }

    /// Records the start of an upload.
    pub fn upload_started(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Records that a file was uploaded and read back.
    pub fn upload_succeeded(&mut self) {
        self.attempts = 0;
    }

    /// Returns the delay after a failed round.
    pub fn retry_ms(&self) -> u64 {
        let factor = 2_u64.saturating_pow(self.attempts.saturating_sub(1));
        RETRY_MS_MIN.saturating_mul(factor).min(RETRY_MS_MAX)
    }

    /// Returns the newest file to delete now, together with all files before it. `keep_s` of `None`
    /// keeps files forever. `now_ms` is monotonic.
    pub fn expired<'a>(
        &self,
        round: &Round,
        inventory: &'a Inventory,
        keep_s: Option<u64>,
        unix_s: u64,
        now_ms: u64,
    ) -> Option<&'a Arc<Manifest>> {
        let expired = inventory.expired(&round.log.start, unix_s, keep_s?);
        expired.last().filter(|_| self.deletes_from_ms <= now_ms)
    }

    /// Records that the storage refused a delete.
    pub fn delete_failed(&mut self, now_ms: u64) {
        self.deletes_from_ms = now_ms + DELETE_RETRY_MS;
    }
}

impl Round {
    /// Returns the entry to pin before the storage is contacted, if nothing is pinned yet. The
    /// binlog is then retained even if the storage never responds.
    pub fn initial_pin(&self) -> Option<Index> {
        let log = &self.log;
        (log.archived.is_none() && log.start.file.is_some()).then_some(log.first)
    }

    /// Returns the steps for the node's `files`, in order. Stop at the first conflict or failure,
    /// so that the position never passes a file that is not archived.
    pub fn steps<'a>(
        &'a self,
        inventory: &'a Inventory,
        files: &'a [ListedFile],
    ) -> impl Iterator<Item = Result<Step<'a>, Conflict<'a>>> {
        let (first_scn, mut before) = (self.log.start.scn, self.log.start.purged.clone());
        self.log
            .closed(files)
            .filter_map(move |(file, next, number)| {
                let stored = inventory.get(&file.file.name);
                if stored.is_some_and(|stored| !stored.gtids.contains_set(&file.gtids)) {
                    return Some(Err(Conflict(&file.file.name)));
                }
                // In a run of files that are already archived, only the last moves the position.
                let ends_run =
                    inventory.get(&next.file.name).is_none() || files.last() == Some(next);
                let scn = Scn::new(first_scn.generation(), number);
                let step = (stored.is_none() || ends_run).then(|| Step {
                    file,
                    before: before.clone(),
                    last: match number < first_scn.number() {
                        true => LastScn::Known(scn),
                        false => LastScn::Search(scn),
                    },
                    needs_upload: stored.is_none(),
                    pin: next.file.first,
                });
                before.union(&file.gtids);
                step.map(Ok)
            })
    }

    /// Whether the remaining steps are still valid. If not, the next round starts over.
    pub fn is_current(&self, now: &LogState) -> bool {
        now.is_leader && now.first == self.log.first
    }
}

#[cfg(test)]
pub(super) mod tests {
    use kingbus_base::types::{SegmentId, Span};
    use kingbus_log::state::index::BinlogFile;

    use super::*;

    fn gtids(first: u64, last: u64) -> GtidSet {
        format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{first}-{last}")
            .parse()
            .expect("a set")
    }

    /// File `n` has transactions `10n - 9` to `10n`, and starts at entry `100n`.
    pub(crate) fn files(numbers: std::ops::RangeInclusive<u64>) -> Vec<ListedFile> {
        let file = |n| ListedFile {
            commit_times: None,
            file: BinlogFile {
                ordinal: n,
                name: format!("b.{n}"),
                raise: 0,
                first: Index(100 * n),
                span: Span {
                    segment: SegmentId(1),
                    offset: 0,
                    len: 0,
                },
                events_from: 0,
                format_len: 0,
                header_len: 0,
                mark: Default::default(),
                checksum: true,
                log_bytes: 0,
            },
            bytes: 1_000,
            gtids: gtids(10 * n - 9, 10 * n),
            last_commit_us: Some(n),
        };
        numbers.map(file).collect()
    }

    /// File `n` was archived at second `1000n`.
    pub(crate) fn inventory(numbers: &[u64]) -> Inventory {
        let manifest = |&n: &u64| Manifest {
            name: format!("b.{n}"),
            gtids: gtids(10 * n - 9, 10 * n),
            archived_s: 1_000 * n,
            ..Manifest::default()
        };
        Inventory::new(numbers.iter().map(manifest).map(Arc::new).collect())
    }

    /// A leader that has purged the files before `n`.
    pub(crate) fn leader_from(n: u64) -> LogState {
        LogState {
            is_leader: true,
            term: 1,
            first: Index(100 * n),
            start: RetainedStart {
                purged: if n == 1 {
                    GtidSet::new()
                } else {
                    gtids(1, 10 * n - 10)
                },
                scn: Scn(10 * n - 9),
                file: Some(format!("b.{n}")),
            },
            current_file: "b.9".to_owned(),
            archived: None,
        }
    }

    fn round(log: LogState) -> Round {
        Archiver::default()
            .begin(log, None, false)
            .expect("a round")
    }

    /// Returns whether each step uploads, and the entry that it pins.
    fn plan(stored: &[u64], last_file: u64) -> Vec<(bool, u64)> {
        let (round, inventory, files) = (
            round(leader_from(1)),
            inventory(stored),
            files(1..=last_file),
        );
        let steps = round
            .steps(&inventory, &files)
            .map(|step| step.expect("no conflict"));
        steps.map(|step| (step.needs_upload, step.pin.0)).collect()
    }

    #[test]
    fn closed_files_are_uploaded_and_the_open_one_is_not() {
        assert_eq!(plan(&[], 3), [(true, 200), (true, 300)]);
        assert_eq!(plan(&[], 1), []);
    }

    #[test]
    fn position_skips_archived_files_but_never_a_missing_one() {
        assert_eq!(
            plan(&[1, 2, 4], 5),
            [(false, 300), (true, 400), (false, 500)]
        );
        // A deposed leader's successor may still be writing a file that is already archived.
        assert_eq!(plan(&[1, 2, 3], 3), [(false, 300)]);
    }

    #[test]
    fn step_counts_the_purged_transactions() {
        let (round, inventory, files) = (round(leader_from(3)), inventory(&[]), files(3..=5));
        let step = round
            .steps(&inventory, &files)
            .last()
            .expect("a step")
            .expect("no conflict");
        assert_eq!(
            (step.before, step.last),
            (gtids(1, 30), LastScn::Search(Scn(40)))
        );
    }

    #[test]
    fn archived_file_with_other_transactions_is_a_conflict() {
        let (round, inventory, mut files) = (round(leader_from(1)), inventory(&[1]), files(1..=3));
        files[0].gtids = gtids(1, 11);
        assert_eq!(
            round.steps(&inventory, &files).next(),
            Some(Err(Conflict("b.1")))
        );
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
    fn round_repeats_only_after_a_failure_or_a_change() {
        let (mut archiver, log) = (Archiver::default(), leader_from(1));
        let follower = LogState {
            is_leader: false,
            ..log.clone()
        };
        assert_eq!(archiver.begin(follower, None, true), None);
        archiver.begin(log.clone(), None, false).expect("the first");
        let round = archiver.begin(log.clone(), None, false).expect("a retry");
        let rotated = LogState {
            current_file: "b.10".to_owned(),
            ..log.clone()
        };
        for (log, listing, is_reconfigured, begins) in [
            (&log, None, false, false),
            (&rotated, None, false, true),
            (&log, Some(&inventory(&[1])), false, true),
            (&log, None, true, true),
        ] {
            archiver.complete(round.clone());
            assert_eq!(
                archiver
                    .begin(log.clone(), listing, is_reconfigured)
                    .is_some(),
                begins
            );
        }
    }

    #[test]
    fn purge_or_lost_leadership_ends_a_round() {
        let round = round(leader_from(1));
        assert!(round.is_current(&leader_from(1)));
        assert!(!round.is_current(&leader_from(2)));
        assert!(!round.is_current(&LogState {
            is_leader: false,
            ..leader_from(1)
        }));
    }

    #[test]
    fn retry_delay_grows_only_while_uploads_fail() {
        let mut archiver = Archiver::default();
        assert_eq!(archiver.retry_ms(), 2_000);
        let delays: Vec<u64> = (0..100)
            .map(|_| {
                archiver.upload_started();
                archiver.retry_ms()
            })
            .collect();
        assert_eq!(delays[..6], [2_000, 4_000, 8_000, 16_000, 32_000, 60_000]);
        assert_eq!(delays[99], 60_000);
        archiver.upload_succeeded();
        assert_eq!(archiver.retry_ms(), 2_000);
    }

    #[test]
    fn only_old_purged_files_expire_and_a_refused_delete_waits_an_hour() {
        let (mut archiver, round, inventory) = (
            Archiver::default(),
            round(leader_from(3)),
            inventory(&[1, 2, 3, 4]),
        );
        let expired = |archiver: &Archiver, keep_s, now_ms| {
            archiver
                .expired(&round, &inventory, keep_s, 4_000, now_ms)
                .map(|file| &*file.name)
        };
        assert_eq!(expired(&archiver, None, 0), None);
        assert_eq!(expired(&archiver, Some(2_500), 0), Some("b.1"));
        assert_eq!(expired(&archiver, Some(1), 0), Some("b.2"));
        archiver.delete_failed(5);
        assert_eq!(expired(&archiver, Some(1), DELETE_RETRY_MS), None);
        assert_eq!(
            expired(&archiver, Some(1), DELETE_RETRY_MS + 5),
            Some("b.2")
        );
    }
}
