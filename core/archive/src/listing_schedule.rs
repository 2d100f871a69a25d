//! Decides how much of the storage a node lists. A full listing takes one request for 1,000 objects, so a
//! large archive gets one only now and then, and whenever a partial one shows something unexpected.

use kingbus_base::fingerprint::Fingerprint;
use kingbus_source::number;

use super::{Contents, LogState, ObjectName};

/// The objects in one response. An archive of up to this many is always listed in full.
const PAGE_OBJECTS: usize = 1_000;

/// Each page delays the next full listing by this much, so that their average cost is constant.
const PAGE_INTERVAL_MS: u64 = 10_000;
const INTERVAL_MS_MAX: u64 = 86_400_000;

/// Looking for one file is taken to cost as much as listing this many objects.
const LOOKUP_OBJECTS: usize = 100;

/// The names of everything but binlog start with these.
const OTHER_PREFIXES: [&str; 3] = ["backup-", "drill-", "stream."];

/// What a listing has to be current about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Interest {
    All,
    /// The backups, drills and settings, and the oldest and the newest binlog.
    Recent,
    /// The same, and all binlog from this file on.
    Since(String),
    /// The files that these objects belong to.
    Files(Vec<ObjectName>),
}

/// What to ask the storage for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extent {
    /// The objects whose names start with one of these.
    Prefixes(Vec<String>),
    Files(Vec<ObjectName>),
}

/// Times are monotonic.
#[derive(Debug, Default)]
pub struct ListingSchedule {
    /// When the next full listing is due.
    due_ms: u64,
    /// The term of the last listing, if this node was the leader.
    leader_term: Option<u64>,
    /// The fingerprint of the first file and the problems that it showed.
    shown: u64,
    /// The closed files at the last listing of any kind.
    files: usize,
}

impl Extent {
    pub fn all() -> Extent {
        Extent::Prefixes(vec![String::new()])
    }
}

impl ListingSchedule {
    /// Returns what to list, given the latest contents.
    pub fn extent(
        &self,
        mut interest: Interest,
        contents: &Contents,
        log: &LogState,
        now_ms: u64,
    ) -> Extent {
        if now_ms >= self.due_ms {
            return Extent::all();
        }
        // Only a leader writes binlog, and only that of the files which it stores.
        if log.is_leader && self.leader_term != Some(log.term) {
            interest = match (interest, log.start.file.clone()) {
                (Interest::Recent | Interest::Files(_), Some(first)) => Interest::Since(first),
                (Interest::All | Interest::Since(_), _) | (_, None) => Interest::All,
            };
        }
        let files = contents.closed().files();
        let summary = contents.closed().last_summary();
        let is_summarized =
            |name: &str| summary.is_some_and(|last| number(name) <= number(&last.name));
        if log.start.file.as_deref().is_some_and(is_summarized) {
            return Extent::all();
        }
        let (first, from) = match (interest, files.first().zip(files.last())) {
            (Interest::Files(names), _) if names.len() * LOOKUP_OBJECTS <= contents.objects() => {
                return Extent::Files(names);
            }
            (Interest::Recent, Some((first, last))) => (first, last.name.clone()),
            (Interest::Since(name), Some((first, _))) if !is_summarized(&name) => (first, name),
            (Interest::All | Interest::Since(_) | Interest::Files(_), _) | (_, None) => {
                return Extent::all();
            }
        };
        let pairs = from.chars().zip(log.current_file.chars());
        let newest =
            String::from_iter(pairs.map_while(|(one, other)| (one == other).then_some(one)));
        // The files in between need not share it, since a number can gain a digit and a source has its own
        // base name.
        let mut later = files
            .iter()
            .rev()
            .take_while(|file| number(&file.name) >= number(&from));
        if from.len() != log.current_file.len() || later.any(|file| !file.name.starts_with(&newest))
        {
            return Extent::all();
        }
        let mut prefixes = vec![newest, format!("{}.", first.name)];
        prefixes.extend(OTHER_PREFIXES.map(str::to_owned));
        Extent::Prefixes(prefixes)
    }

    /// Records a partial listing. Returns whether its result has to be confirmed by a full one.
    pub fn is_unexpected(&mut self, contents: &Contents, log: &LogState) -> bool {
        self.leader_term = log.is_leader.then_some(log.term);
        let files = contents.closed().files().len();
        files < std::mem::replace(&mut self.files, files) || self.shown != shown(contents, log)
    }

    /// Records a full listing.
    pub fn listed_all(&mut self, contents: &Contents, log: &LogState, now_ms: u64) {
        *self = ListingSchedule {
            due_ms: now_ms + interval_ms(contents),
            leader_term: log.is_leader.then_some(log.term),
            shown: shown(contents, log),
            files: contents.closed().files().len(),
        };
    }
}

/// Returns the time between full listings.
pub(crate) fn interval_ms(contents: &Contents) -> u64 {
    let further_pages = contents.objects().saturating_sub(1) / PAGE_OBJECTS;
    INTERVAL_MS_MAX.min(further_pages as u64 * PAGE_INTERVAL_MS)
}

fn shown(contents: &Contents, log: &LogState) -> u64 {
    let first = contents.closed().files().first().map(|file| &file.name);
    Fingerprint::of(&(first, contents.problems(Some(&log.start))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{Storage, leader_from};

    fn listed(files: u64) -> (Storage, ListingSchedule, LogState) {
        let storage = Storage::of(&Vec::from_iter(1..=files));
        let log = LogState {
            current_file: format!("b.{}", files + 1),
            ..leader_from(files)
        };
        let mut schedule = ListingSchedule::default();
        schedule.listed_all(&storage.contents(), &log, 0);
        (storage, schedule, log)
    }

    #[test]
    fn large_archive_is_listed_in_full_only_when_due() {
        let (storage, schedule, mut log) = listed(1_234);
        let contents = storage.contents();
        let extent =
            |interest, log: &LogState, now_ms| schedule.extent(interest, &contents, log, now_ms);
        let names = |count| vec![Storage::name("b.1235.json"); count];
        assert_eq!(
            extent(Interest::Files(names(3)), &log, 19_999),
            Extent::Files(names(3))
        );
        let prefixes = ["b.123", "b.1.", "backup-", "drill-", "stream."].map(str::to_owned);
        assert_eq!(
            extent(Interest::Recent, &log, 0),
            Extent::Prefixes(prefixes.into())
        );
        let since = |name: &str| extent(Interest::Since(name.to_owned()), &log, 0);
        assert!(matches!(since("b.1180"), Extent::Prefixes(all) if all[0] == "b.1"));
        assert_eq!(since("b.123"), Extent::all());
        assert_eq!(extent(Interest::Files(names(25)), &log, 0), Extent::all());
        assert_eq!(extent(Interest::Recent, &log, 20_000), Extent::all());
        log.term += 1;
        log.start.file = Some("b.1201".to_owned());
        let of_new_leader = extent(Interest::Files(names(3)), &log, 0);
        assert!(matches!(of_new_leader, Extent::Prefixes(all) if all[0] == "b.12"));

        let (small, schedule, log) = listed(500);
        assert_eq!(
            schedule.extent(Interest::Recent, &small.contents(), &log, 0),
            Extent::all()
        );
    }

    #[test]
    fn expiry_gap_or_loss_is_confirmed_by_a_full_listing() {
        let (.., log) = listed(5);
        let is_unexpected = |change: fn(&mut Storage), log: &LogState| {
            let (mut storage, mut schedule, _) = listed(5);
            change(&mut storage);
            schedule.is_unexpected(&storage.contents(), log)
        };
        assert!(!is_unexpected(|storage| storage.close(6), &log));
        assert!(is_unexpected(|storage| storage.close(7), &log));
        assert!(is_unexpected(|storage| storage.remove("b.1.json"), &log));
        assert!(is_unexpected(|storage| storage.remove("b.5.zst"), &log));
        assert!(is_unexpected(|storage| storage.remove("b.5.json"), &log));
        assert!(is_unexpected(|_| {}, &leader_from(8)));
    }
}
