//! Decides when the archiver runs a [`Round`], when it retries, and what it deletes.
//!
//! The archiver runs on the leader only. Progress is derived from the storage's contents, so a new
//! leader resumes where the last one stopped. The position of the consumer `archive` in the Raft log
//! pins everything that is not archived yet.

use kingbus_base::backoff::Backoff;

use super::{Contents, LogState, ObjectKind, ObjectName, Recovery, Round, listing_schedule};

/// Delay after a failed round. It doubles up to the limit while an upload keeps failing, since each
/// attempt transfers the file again.
const RETRY: Backoff = Backoff::new(2_000, 60_000);

/// Delay after the storage refuses a delete, as it does under an object lock.
const DELETE_RETRY_MS: u64 = 3_600_000;

/// One part in this many of `archive.upload_interval` is left for the upload itself.
const INTERVAL_PARTS: u64 = 5;

/// After this many failed attempts, a file is uploaded even if the schema history cannot be read.
const ATTEMPTS_WITH_SCHEMAS: u32 = 3;

/// The archiver's state between rounds. Times are monotonic.
#[derive(Debug, Default)]
pub struct Archiver {
    /// The last round, if it completed.
    completed: Option<Round>,
    /// When the open file was last uploaded, and the number of executed GTIDs at that time.
    flushed: Option<(u64, u64)>,
    /// Upload attempts since the last success.
    attempts: u32,
    /// For each [`Cleanup`], the time before which it is not attempted.
    deletes_from_ms: [u64; 2],
}

/// A reason to delete objects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// The backups and files are older than `archive.keep_for`.
    Expired,
    /// A later upload has replaced the objects, or theirs has never finished.
    Superseded,
}

impl Cleanup {
    /// Whether these deletions may be made only after a full listing, which shows the usable backups.
    pub fn depends_on_backups(self, names: &[ObjectName]) -> bool {
        names
            .iter()
            .any(|name| self == Cleanup::Expired || !name.is_binlog())
    }
}

impl Archiver {
    /// Starts a round, unless this node is not the leader, or nothing has changed since the last
    /// completed one and the open file is not due.
    pub fn begin(
        &mut self,
        log: LogState,
        listing: Option<&Contents>,
        is_reconfigured: bool,
        interval_ms: u64,
        now_ms: u64,
    ) -> Option<Round> {
        if !log.is_leader || is_reconfigured {
            (self.completed, self.flushed) = (None, None);
        }
        let is_due = self.flushed.is_none_or(|(_, executed)| {
            // Without a source, nothing more will arrive that is worth waiting for.
            let is_final = !log.is_streaming && executed != log.executed.count();
            let is_corrupt = listing.is_some_and(|one| one.is_corrupt(&log.current_file));
            is_final || is_corrupt || self.due_ms(interval_ms) <= now_ms
        });
        let round = Round {
            includes_open_file: is_due
                && listing.is_none_or(|contents| !log.unarchived(contents).is_empty()),
            listed: listing.map(|one| (one.closed().file_count(), one.corruption().count())),
            started_ms: now_ms,
            log,
        };
        let is_repeat = self.completed.as_ref().is_some_and(|last| {
            let (then, now) = (&last.log, &round.log);
            (then.term, then.first, then.archived) == (now.term, now.first, now.archived)
                && (&then.current_file, last.listed) == (&now.current_file, round.listed)
        });
        if !round.log.is_leader || is_repeat && !round.includes_open_file {
            return None;
        }
        self.completed = None;
        Some(round)
    }

    /// Records that a round ran to its end.
    pub fn complete(&mut self, round: Round) {
        assert!(round.log.is_leader, "only the leader runs a round");
        if round.includes_open_file {
            self.flushed = Some((round.started_ms, round.log.executed.count()));
        }
        self.completed = Some(round);
    }

    /// Returns when to call [`begin`](Self::begin) again, if no event comes first.
    pub fn wake_ms(&self, interval_ms: u64, now_ms: u64) -> u64 {
        match self.due_ms(interval_ms) {
            due_ms if due_ms > now_ms => due_ms,
            _ => now_ms + interval_ms / INTERVAL_PARTS,
        }
    }

    fn due_ms(&self, interval_ms: u64) -> u64 {
        let wait_ms = interval_ms - interval_ms / INTERVAL_PARTS;
        self.flushed.map_or(0, |(at_ms, _)| at_ms + wait_ms)
    }

    /// Records the start of an upload.
    pub fn upload_started(&mut self) {
        self.attempts = self.attempts.saturating_add(1);
    }

    /// Records that a file was uploaded and read back.
    pub fn upload_succeeded(&mut self) {
        self.attempts = 0;
    }

    /// Whether the current upload fails if the schema history cannot be read.
    pub fn requires_schemas(&self) -> bool {
        self.attempts <= ATTEMPTS_WITH_SCHEMAS
    }

    /// Returns the delay after a failed round.
    pub fn retry_ms(&self) -> u64 {
        RETRY.delay_ms(self.attempts)
    }

    /// Returns the objects to delete now. Delete them in order, and stop at the first failure.
    /// `keep_s` of `None` keeps files forever.
    pub fn deletions(
        &self,
        cleanup: Cleanup,
        contents: &Contents,
        log: &LogState,
        (keep_s, unix_s): (Option<u64>, u64),
        now_ms: u64,
    ) -> Vec<ObjectName> {
        let recovery = Recovery::new(contents, Some(log));
        let names = match (cleanup, keep_s) {
            _ if now_ms < self.deletes_from_ms[cleanup as usize] => Vec::new(),
            (Cleanup::Superseded, _) => {
                [contents.garbage(), recovery.garbage(keep_s, unix_s)].concat()
            }
            (Cleanup::Expired, None) => Vec::new(),
            (Cleanup::Expired, Some(keep_s))
                if recovery.backup_to_check(keep_s, unix_s).is_some() =>
            {
                Vec::new()
            }
            (Cleanup::Expired, Some(keep_s)) => {
                // A backup goes before its binlog, so that a failure leaves none that looks usable.
                let backups = recovery.expired_backups(keep_s, unix_s).into_iter();
                let mut names =
                    Vec::from_iter(backups.flat_map(|name| contents.objects_of_backup(name)));
                let files = recovery.expired_files(keep_s, unix_s);
                if let Some((from, to)) = files.first().zip(files.last()) {
                    names.extend(contents.objects_through(from, to));
                }
                names
            }
        };
        for name in &names {
            assert_deletable(name, cleanup, contents, log);
        }
        names
    }

    /// Records that everything that was due has expired. All nodes then list the whole archive, so the next
    /// expiry waits as long as such a listing does.
    pub fn expired(&mut self, contents: &Contents, now_ms: u64) {
        let interval_ms = listing_schedule::interval_ms(contents);
        self.deletes_from_ms[Cleanup::Expired as usize] = now_ms + interval_ms;
    }

    /// Records that the storage refused a delete.
    pub fn delete_failed(&mut self, cleanup: Cleanup, now_ms: u64) {
        self.deletes_from_ms[cleanup as usize] = now_ms + DELETE_RETRY_MS;
    }
}

fn assert_deletable(name: &ObjectName, cleanup: Cleanup, contents: &Contents, log: &LogState) {
    assert!(
        contents.object(name).is_some(),
        "only a listed object is deleted: {name}"
    );
    match cleanup {
        Cleanup::Expired => assert!(
            !name.is_binlog() || log.start.starts_after(&name.file),
            "a file that the nodes still have does not expire: {name}"
        ),
        Cleanup::Superseded => {
            assert!(
                !matches!(
                    name.kind,
                    ObjectKind::Manifest | ObjectKind::Plain | ObjectKind::Encrypted
                ) && contents.backups().get(&name.file).is_none(),
                "a closed file or a finished backup is never superseded: {name}"
            );
            let manifest = contents.all().get(&name.file);
            let is_in_use = manifest.is_some_and(|manifest| manifest.refers_to(name));
            assert!(
                !is_in_use,
                "a file's current manifest and its objects are kept: {name}"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, gtids, leader_from};

    const INTERVAL_MS: u64 = 300_000;

    /// Returns an archiver that has completed a round at time 0.
    fn after_a_round(contents: &Contents) -> Archiver {
        let mut archiver = Archiver::default();
        let round = archiver.begin(leader_from(1), Some(contents), false, INTERVAL_MS, 0);
        archiver.complete(round.expect("the first round"));
        archiver
    }

    #[test]
    fn round_repeats_only_after_a_failure_or_a_change() {
        let (log, mut storage) = (leader_from(1), Storage::of(&[1]));
        let contents = storage.contents();
        storage.remove("b.1.zst");
        let (mut rotated, mut follower) = (log.clone(), log.clone());
        (rotated.current_file, follower.is_leader) = ("b.10".to_owned(), false);
        for (log, listing, is_reconfigured, begins) in [
            (&log, &contents, false, false),
            (&rotated, &contents, false, true),
            (&log, &Storage::of(&[1, 2]).contents(), false, true),
            (&log, &storage.contents(), false, true),
            (&log, &contents, true, true),
            (&follower, &contents, true, false),
        ] {
            let mut archiver = after_a_round(&contents);
            let mut begin =
                |changed| archiver.begin(log.clone(), Some(listing), changed, INTERVAL_MS, 1);
            assert_eq!(begin(is_reconfigured).is_some(), begins);
            assert_eq!(begin(false).is_some(), begins, "it has not completed");
        }
    }

    #[test]
    fn open_file_is_due_within_the_interval_and_at_once_without_a_source() {
        let contents = Storage::of(&[1, 2, 3, 4, 5, 6, 7, 8, 9]).contents();
        let is_due = |last, is_streaming, now_ms| {
            let log = LogState {
                executed: gtids(1, last),
                is_streaming,
                ..leader_from(1)
            };
            let mut archiver = after_a_round(&contents);
            archiver.flushed = Some((0, 90));
            let round = archiver.begin(log, Some(&contents), false, INTERVAL_MS, now_ms);
            round.is_some_and(|round| round.includes_open_file)
        };
        assert!(!is_due(91, true, 239_999) && is_due(91, true, 240_000));
        assert!(is_due(91, false, 1));
        assert!(!is_due(90, false, INTERVAL_MS), "nothing is new");
        let archiver = after_a_round(&Contents::default());
        assert_eq!(archiver.wake_ms(INTERVAL_MS, 5), 240_000);
        assert_eq!(archiver.wake_ms(INTERVAL_MS, 240_000), 300_000);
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
        assert!(!archiver.requires_schemas());
        archiver.upload_succeeded();
        assert_eq!(archiver.retry_ms(), 2_000);
        assert!(archiver.requires_schemas());
    }

    #[test]
    fn only_old_purged_files_expire_and_a_refused_delete_waits_an_hour() {
        let (mut archiver, log) = (Archiver::default(), leader_from(3));
        let contents = Storage::of(&[1, 2, 3, 4]).contents();
        let last = |archiver: &Archiver, keep_s, now_ms| {
            let all =
                archiver.deletions(Cleanup::Expired, &contents, &log, (keep_s, 4_000), now_ms);
            all.last().map(ToString::to_string).unwrap_or_default()
        };
        assert_eq!(last(&archiver, None, 0), "");
        assert_eq!(last(&archiver, Some(2_500), 0), "b.1.json");
        archiver.delete_failed(Cleanup::Superseded, 0);
        assert_eq!(last(&archiver, Some(1), 0), "b.2.json");
        archiver.delete_failed(Cleanup::Expired, 5);
        assert_eq!(last(&archiver, Some(1), DELETE_RETRY_MS), "");
        assert_eq!(last(&archiver, Some(1), DELETE_RETRY_MS + 5), "b.2.json");
    }
}
