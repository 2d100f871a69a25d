//! Tests that a transaction lookup returns the position in the source's files.

use kingbus_api::search::SearchKey;
use kingbus_binlog::event::{Header, kind};
use kingbus_binlog::gtid::{Gtid, Tsid};
use kingbus_binlog::scn::Scn;
use proptest::prelude::*;

use super::store::Store;
use super::{Files, Shape, binlog, shape, stored};

/// The commit time that transaction 0 would have.
pub(crate) const COMMITTED_US: u64 = 1_795_200_000_000_000;

/// Returns the file, position and length of each transaction, in order.
pub(crate) fn transactions(files: &Files) -> Vec<(String, u64, u64)> {
    let mut all = Vec::new();
    for (name, bytes) in &files.0 {
        let (mut at, mut begins) = (0, 0);
        while let Some(head) = Header::parse(&bytes[at..]) {
            if head.kind == kind::GTID {
                begins = at;
            }
            at += head.len as usize;
            if head.kind == kind::XID {
                all.push((name.clone(), begins as u64 + 4, (at - begins) as u64));
            }
        }
    }
    all
}

fn gtid(gno: u64) -> SearchKey {
    SearchKey::Gtid(Gtid {
        tsid: Tsid::untagged(binlog::UUID),
        gno,
    })
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    #[test]
    fn transaction_is_found_by_its_gtid_and_by_its_time(
        shapes in prop::collection::vec(shape(), 1..8),
        given_up in 0usize..3,
        busy in any::<bool>(),
        checkpoints in 1usize..9,
        picks in prop::collection::vec(0.0..1.0, 12),
    ) {
        let (files, store) = stored(&shapes, given_up, busy);
        let all = transactions(&files);
        prop_assume!(!all.is_empty());
        for pick in picks {
            let place = (all.len() as f64 * pick) as usize;
            let gno = place as u64 + 1;
            for search_key in [gtid(gno), SearchKey::Time(COMMITTED_US + gno), SearchKey::Scn(Scn(gno))] {
                let found = store.find(search_key, checkpoints);
                let found = found.unwrap_or_else(|text| panic!("{search_key:?}: {text}"));
                let (file, position, bytes) = &all[place];
                prop_assert_eq!(gtid(found.gtid.gno), gtid(gno));
                prop_assert_eq!((&found.file, found.position, found.bytes), (file, *position, *bytes));
                prop_assert_eq!(found.committed_us, COMMITTED_US + gno);
                prop_assert_eq!((found.scn, found.before.count()), (Scn(gno), gno - 1));
                prop_assert_eq!(found.is_first, gno == 1 && matches!(search_key, SearchKey::Time(_)));
            }
        }
    }
}

#[test]
fn what_is_not_there_is_said() {
    let (_, store) = stored(&[Shape::Small(3)], 0, false);
    let refused = |search_key| store.find(search_key, 2).expect_err("not there");
    assert!(refused(gtid(4)).contains("has not been received"));
    let later = refused(SearchKey::Time(COMMITTED_US + 4));
    assert!(later.contains("at or after that time"), "{later}");
    let first = store.find(SearchKey::Time(0), 2).expect("the first one");
    assert!(first.is_first && first.gtid.gno == 1);
    assert!(refused(SearchKey::Scn(Scn(4))).contains("the newest is 3"));
    assert!(refused(SearchKey::Scn(Scn(0))).contains("the oldest stored SCN is 1"));
}

/// Builds a busy store of 300 transactions with these commit times.
fn committed(us: fn(u64) -> Option<u64>) -> Store {
    let mut binlog = binlog::Binlog::new(true);
    binlog.committed_us = us;
    for _ in 0..300 {
        binlog.transaction(&[60]);
    }
    Store::of(&binlog, 0, true)
}

#[test]
fn without_commit_times_the_seconds_of_the_events_count() {
    let store = committed(|_| None);
    let found = store
        .find(SearchKey::Time(COMMITTED_US), 3)
        .expect("all are of that second");
    assert_eq!((found.gtid.gno, found.committed_us), (1, COMMITTED_US));
    assert!(store.find(SearchKey::Time(COMMITTED_US + 1), 3).is_err());
}

#[test]
fn where_commit_times_overlap_a_later_transaction_is_found_with_its_number() {
    let store = committed(|gno| Some(COMMITTED_US + (gno ^ 7)));
    for us in (0..280).map(|us| COMMITTED_US + us) {
        let found = store
            .find(SearchKey::Time(us), 3)
            .expect("later ones are there");
        let gno = found.gtid.gno;
        assert!((us..us + 32).contains(&found.committed_us), "{found:?}");
        assert_eq!((found.scn, found.before.count()), (Scn(gno), gno - 1));
    }
}
