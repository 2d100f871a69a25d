//! Tests the search by time against a scan of all transactions, with commit times in any order.

use kingbus_archive::TimeSearch;
use kingbus_log::state::commit_times::CommitTimes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::Shape;
use super::archived::Both;
use super::found::COMMITTED_US;

/// Returns binlog files whose transactions have these commit times.
fn files_with(times: &[Vec<u64>]) -> Vec<Vec<u8>> {
    let shapes = times
        .iter()
        .flat_map(|file| [Shape::Small(file.len() as _), Shape::File]);
    let both = Both::of(&shapes.collect::<Vec<_>>());
    let mut gno = 0;
    let files = times.iter().zip(&both.manifests).map(|(times, file)| {
        let mut bytes = both.bytes(&file.name);
        for us in times {
            gno += 1;
            let usual = &(COMMITTED_US + gno).to_le_bytes()[..7];
            let at = bytes
                .windows(7)
                .position(|bytes| bytes == usual)
                .expect("its GTID event");
            bytes[at..at + 7].copy_from_slice(&us.to_le_bytes()[..7]);
        }
        bytes
    });
    files.collect()
}

proptest! {
    #[test]
    fn search_finds_both_ends_of_an_overlap(times in vec(vec(1u64..12, 1..4), 1..5), us in 1u64..13) {
        let summary = |file: &Vec<u64>| {
            file.iter().map(|us| CommitTimes::of(*us)).fold(CommitTimes::EMPTY, CommitTimes::then)
        };
        let all = times.concat();
        let gno = |at: usize| at as u64 + 1;
        let first = all.iter().position(|time| *time >= us).map(gno);
        let last = all.iter().rposition(|time| *time < us).map(gno);
        let last = last.filter(|last| first.is_some_and(|first| first < *last));
        let Some(mut search) = TimeSearch::new(us, &times.iter().map(summary).collect::<Vec<_>>()) else {
            prop_assert_eq!(last, None, "a binary search would be wrong");
            return Ok(());
        };
        let (files, mut scanned) = (files_with(&times), 0);
        while let Some(file) = search.next_file() {
            search.take(&files[file]).expect("a file");
            scanned += 1;
        }
        prop_assert!(scanned <= 2);
        prop_assert_eq!(search.first_later().map(|found| found.gtid.gno), first);
        prop_assert_eq!(search.last_earlier().map(|found| found.gtid.gno), last);
    }
}
